/** The code on a patient's emergency card, as in `client/wallets/wallet.py`. */

import { concat, fromBase64url, fromHex, hex, utf8 } from "./bytes.js";
import { sha256 } from "./crypto.js";
/** @import {EncryptionKey} from "./hpke.js" */

/** @param {string} patient @param {EncryptionKey} key */
export async function cardCode(patient, key) {
  const named = concat(
    utf8("medlock card"),
    fromHex(patient),
    [key.suite],
    fromBase64url(key.public),
  );
  return `medlock:${patient}:${hex((await sha256(named)).subarray(0, 16))}`.toUpperCase();
}

/**
 * Parses a scanned or typed card code into its pseudonym and canonical form, or returns null. Any
 * character can replace the colons, because handheld scanners use their own keyboard layout.
 * @param {string} text
 */
export function readCardCode(text) {
  const found = text
    .replace(/\s/g, "")
    .toLowerCase()
    .match(/^medlock.([0-9a-f]{32}).([0-9a-f]{32})$/);
  return found && { patient: found[1], code: `medlock:${found[1]}:${found[2]}`.toUpperCase() };
}
