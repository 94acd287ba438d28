/** The code on a recovery sheet, as in `client/wallets/recovery_sheet.py`. */

import { base32, fromBase32 } from "./base32.js";
import { concat, equal, fromHex, hex } from "./bytes.js";
import { sha256 } from "./crypto.js";
import { Problem } from "./problems.js";
import { newWallet } from "./wallet.js";
/** @import {Bytes} from "./bytes.js" */
/** @import {Wallet} from "./wallet.js" */

const KINDS = ["patient", "proxy"];
const HEAD_BYTES = 1 + 16 + 32;
const KEY_BYTES = 1 + 32;
const CHECK_BYTES = 3;

/** @param {Bytes} raw */
const checksum = async (raw) => (await sha256(raw)).subarray(0, CHECK_BYTES);

/** @param {Wallet} wallet @param {number} keysMax The number of newest keys to include. */
export async function sheetCode({ kind, principal, signingSeed, encryptionKeys }, keysMax) {
  const keys = encryptionKeys.slice(0, keysMax).flatMap(({ suite, secret }) => [[suite], secret]);
  const raw = concat([KINDS.indexOf(kind)], fromHex(principal), signingSeed, ...keys);
  return base32(concat(raw, await checksum(raw)));
}

/**
 * Restores a wallet from a recovery code. Throws a `Problem` if the code is mistyped.
 * @param {string} code @returns {Promise<Wallet>}
 */
export async function walletOfSheet(code) {
  const all = fromBase32(code) ?? new Uint8Array();
  const raw = all.slice(0, -CHECK_BYTES);
  const length = (raw.length - HEAD_BYTES) / KEY_BYTES;
  const isWhole = Number.isInteger(length) && length > 0 && raw[0] in KINDS;
  if (!isWhole || !equal(all.slice(-CHECK_BYTES), await checksum(raw)))
    throw new Problem("sheet.mistyped");
  return {
    ...newWallet(KINDS[raw[0]], null, hex(raw.slice(1, 17))),
    signingSeed: raw.slice(17, HEAD_BYTES),
    encryptionKeys: Array.from({ length }, (_, index) => {
      const at = HEAD_BYTES + index * KEY_BYTES;
      return { suite: raw[at], secret: raw.slice(at + 1, at + KEY_BYTES) };
    }),
  };
}
