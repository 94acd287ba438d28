/** Replaces keys so that no interruption loses one, as in `client/wallets/key_replacement.py`. */

import { hex, random } from "./bytes.js";
import { publicKey } from "./crypto.js";
import { encryptionKey } from "./hpke.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { newPrivateKey } from "./wallet.js";
/** @import {EncryptionKey} from "./hpke.js" */
/** @import {Wallet} from "./wallet.js" */

/** @typedef {{id: string, kind: string, signing_key: string, encryption_key: EncryptionKey}} Card */

const PRIVATE_KEYS_MAX = 64;

/** The public part of a wallet. @param {Wallet} wallet @returns {Promise<Card>} */
export const cardOf = async ({ principal, kind, signingSeed, encryptionKeys }) => ({
  id: principal,
  kind,
  signing_key: hex(await publicKey("Ed25519", signingSeed)),
  encryption_key: await encryptionKey(encryptionKeys[0]),
});

/**
 * The action that gives a principal the keys on a card, and ends the old ones.
 * @param {{id: string, signing_key: string, encryption_key: EncryptionKey | null}} card
 */
export const rotation = ({ id, signing_key, encryption_key }) => ({
  type: "key.rotate",
  principal: id,
  signing_key,
  encryption_key,
  overlap_ms: 0,
});

/** `wallet` with new keys; it still opens what was sealed to the old ones. @param {Wallet} wallet */
export function withNewKeys(wallet) {
  if (wallet.encryptionKeys.length >= PRIVATE_KEYS_MAX) throw new Problem("wallet.full");
  const encryptionKeys = [newPrivateKey(), ...wallet.encryptionKeys];
  return { ...wallet, signingSeed: random(32), encryptionKeys };
}

/**
 * Has the ledger accept the keys of `next`, which the caller has stored, and goes on with them.
 * @param {Session} session @param {Wallet} next
 */
export async function switchTo(session, next) {
  await session.submit([rotation(await cardOf(next))], { cosigners: [next] });
  session.wallet = next;
}

/** Replaces the keys of a wallet that this device keeps. @param {Session} session */
export async function replaceKeptKeys(session) {
  const { store } = session;
  if (!store) throw new TypeError("this device does not keep the wallet");
  // If an earlier attempt took effect unnoticed, this request puts its keys to use.
  await session.get("/v1/time");
  const { wallet } = session;
  const next = withNewKeys(wallet);
  session.wallet = {
    ...wallet,
    encryptionKeys: [...wallet.encryptionKeys, next.encryptionKeys[0]],
    pendingSeeds: [...wallet.pendingSeeds, next.signingSeed],
  };
  await store.save(session.wallet);
  await switchTo(session, next);
  await store.save(next);
}

/** Puts pending keys to use if the ledger has accepted them; true if so. @param {Session} session */
export async function settle(session) {
  const { wallet, network, store } = session;
  for (const signingSeed of wallet.pendingSeeds) {
    const trial = new Session(network, { ...wallet, signingSeed, pendingSeeds: [] });
    const found = await trial.get(`/v1/principals/${wallet.principal}`).catch((error) => {
      if (error.code !== "auth.not_verified") throw error;
    });
    if (!found) continue;
    const encryptionKeys = [];
    for (const key of wallet.encryptionKeys) {
      const isCurrent = (await encryptionKey(key)).public === found.principal.encryption_key.public;
      if (isCurrent) encryptionKeys.unshift(key);
      else encryptionKeys.push(key);
    }
    const pendingSeeds = wallet.pendingSeeds.filter((seed) => seed !== signingSeed);
    session.wallet = { ...wallet, signingSeed, encryptionKeys, pendingSeeds };
    await store?.save(session.wallet);
    return true;
  }
  return false;
}
