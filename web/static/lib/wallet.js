/** A wallet: the keys of one principal, as in `client/wallets/wallet.py`. */

import { fromHex, hex, random, randomId, utf8 } from "./bytes.js";
import { decode, encode, trimmed } from "./codec.js";
import { sha256 } from "./crypto.js";
import { Problem } from "./problems.js";
/** @import {Bytes} from "./bytes.js" */

/** @typedef {{suite: number, secret: Bytes}} PrivateKey */
/**
 * @typedef {object} Wallet The keys in use come first.
 * @property {string | null} organization Null for patients and proxies.
 * @property {string} principal In hex.
 * @property {string} kind
 * @property {Bytes} signingSeed
 * @property {PrivateKey[]} encryptionKeys
 * @property {PrivateKey[]} organizationKeys
 * @property {unknown[]} categoryKeys Only commands use them.
 * @property {Bytes[]} pendingSeeds Signing keys that wait for the ledger to accept them.
 */

/** Returns a new hybrid ML-KEM-768 and X25519 private key. @returns {PrivateKey} */
export const newPrivateKey = () => ({ suite: 2, secret: random(32) });

/** @param {string} kind @param {string | null} organization @returns {Wallet} */
export const newWallet = (kind, organization = null, principal = randomId()) => ({
  organization,
  principal,
  kind,
  signingSeed: random(32),
  encryptionKeys: [newPrivateKey()],
  organizationKeys: [],
  categoryKeys: [],
  pendingSeeds: [],
});

/**
 * Returns the owner ID that identifies an organization in records and seals.
 * @param {string} member
 */
export const ownerId = async (member) =>
  hex((await sha256(utf8(`organization${member}`))).subarray(0, 16));

/**
 * Returns the wallet's recipient IDs, each with its decryption keys.
 * @param {Wallet} wallet @returns {Promise<[string, PrivateKey][]>}
 */
export async function keyring({ principal, organization, encryptionKeys, organizationKeys }) {
  const owner = organization ? await ownerId(organization) : principal;
  return [...encryptionKeys, ...organizationKeys].map((key) => [
    encryptionKeys.includes(key) ? principal : owner,
    key,
  ]);
}

/** Serializes a wallet without encrypting it. @param {Wallet} wallet */
export function encodeWallet(wallet) {
  const keys = [wallet.encryptionKeys, wallet.organizationKeys].map((list) =>
    list.map(({ suite, secret }) => [suite, secret]),
  );
  const fields = [
    wallet.organization,
    fromHex(wallet.principal),
    wallet.kind,
    wallet.signingSeed,
    ...keys,
    wallet.categoryKeys,
    wallet.pendingSeeds,
  ];
  return encode(trimmed(fields, [[], [], []]));
}

/**
 * Parses an unencrypted wallet. Throws a `Problem` if it is invalid.
 * @param {Uint8Array} plain @returns {Wallet}
 */
export function decodeWallet(plain) {
  /** @param {[number, Bytes][]} list */
  const keys = (list) => list.map(([suite, secret]) => ({ suite, secret }));
  try {
    const [organization, id, kind, signingSeed, own, ...optional] = decode(plain);
    const [shared = [], categoryKeys = [], pendingSeeds = [], ...unknown] = optional;
    if (unknown.length || optional.at(-1)?.length === 0)
      throw new SyntaxError("the wallet has an explicit default or an unknown trailing field");
    return {
      organization,
      principal: hex(id),
      kind,
      signingSeed,
      encryptionKeys: keys(own),
      organizationKeys: keys(shared),
      categoryKeys,
      pendingSeeds,
    };
  } catch (cause) {
    throw new Problem("wallet.malformed", { cause });
  }
}
