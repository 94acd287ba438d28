/** Replaces keys so that no interruption loses one, as in `client/wallets/key_replacement.py`. */

import { hex, random } from "./bytes.js";
import { signingKey } from "./crypto.js";
import { encryptionKey } from "./hpke.js";
import { Problem } from "./problems.js";
import { newPrivateKey } from "./wallet.js";
/** @import {EncryptionKey} from "./hpke.js" */
/** @import {Session} from "./session.js" */
/** @import {Wallet} from "./wallet.js" */

/** @typedef {{id: string, kind: string, signing_key: string, encryption_key: EncryptionKey}} Card */

const PRIVATE_KEYS_MAX = 64;

/** Returns the public part of a wallet. @param {Wallet} wallet @returns {Promise<Card>} */
export const cardOf = async ({ principal, kind, signingSeed, encryptionKeys }) => ({
  id: principal,
  kind,
  signing_key: hex(await signingKey(signingSeed)),
  encryption_key: await encryptionKey(encryptionKeys[0]),
});

/**
 * Returns the action that replaces a principal's keys with those on a card.
 * @param {{id: string, signing_key: string, encryption_key: EncryptionKey | null}} card
 */
export const rotation = ({ id, signing_key, encryption_key }) => ({
  type: "key.rotate",
  principal: id,
  signing_key,
  encryption_key,
  overlap_ms: 0,
});

/**
 * Returns `wallet` with new keys. It keeps the old encryption keys for earlier data.
 * @param {Wallet} wallet
 */
export function withNewKeys(wallet) {
  if (wallet.encryptionKeys.length >= PRIVATE_KEYS_MAX) throw new Problem("wallet.full");
  const encryptionKeys = [newPrivateKey(), ...wallet.encryptionKeys];
  return { ...wallet, signingSeed: random(32), encryptionKeys };
}

/**
 * Registers the keys of `next`, which the caller has saved, and switches the session to them.
 * @param {Session} session @param {Wallet} next
 */
export async function switchTo(session, next) {
  await session.submit([rotation(await cardOf(next))], { cosigners: [next] });
  session.wallet = next;
}

/** Replaces the keys of a wallet saved on this device. @param {Session} session */
export async function replaceKeptKeys(session) {
  const { store } = session;
  if (!store) throw new TypeError("this device does not keep the wallet");
  // If an earlier attempt succeeded unnoticed, this request switches to its keys.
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

/**
 * Returns `wallet` with the pending keys that the ledger has accepted, or null if there are none.
 * @param {Wallet} wallet @param {(trial: Wallet) => Session} signIn
 */
export async function settle(wallet, signIn) {
  for (const signingSeed of wallet.pendingSeeds) {
    const trial = signIn({ ...wallet, signingSeed, pendingSeeds: [] });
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
    return { ...wallet, signingSeed, encryptionKeys, pendingSeeds };
  }
  return null;
}
