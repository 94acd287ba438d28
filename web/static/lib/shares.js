/** Combines the key custodians' shares of a category key, as in `client/crypto/shares.py`. */

import { concat, hex, utf8 } from "./bytes.js";
import { sha256 } from "./crypto.js";
import { Problem } from "./problems.js";

/**
 * Returns the category key. Throws a `Problem` if a share is missing or wrong.
 * @param {{custodian: string, sealed: string, commitment: string}[]} shares
 * @param {(hash: string) => Promise<Uint8Array>} unsealed Decrypts an attachment.
 */
export async function combine(shares, unsealed) {
  if (shares.length < 2) throw new Problem("key.not_sealed_to_us");
  const [first, second] = await Promise.all(
    shares.map(async ({ custodian, sealed, commitment }) => {
      const share = await unsealed(sealed);
      if (hex(await sha256(concat(utf8("medlock key share"), share))) === commitment) return share;
      const detail = `${custodian} sent a wrong key share`;
      throw new Problem("key.not_granted", { document: { detail } });
    }),
  );
  return first.map((byte, index) => byte ^ second[index]);
}
