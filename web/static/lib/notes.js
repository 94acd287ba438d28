/** Encrypted free-text notes, as in `client/crypto/note.py`. */

import { bigEndian, concat, fromBigEndian, fromHex, fromUtf8, random, utf8 } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { decrypt, encrypt } from "./crypto.js";
import { openOurs, sealToEach } from "./hpke.js";
import { attachmentHash } from "./ownership.js";
import { Problem } from "./problems.js";
import { keyring } from "./wallet.js";
/** @import {Bytes} from "./bytes.js" */
/** @import {Recipient} from "./hpke.js" */
/** @import {Session} from "./session.js" */

const NOTE_BYTES_MAX = 16000;
const LENGTH_BYTES = 4;

/** Returns a note's padded size, as in `client/crypto/content.py`. @param {number} size */
export const paddedSize = (size) => Math.max(2 ** (size - 1).toString(2).length, 2048);

/** Strips the length prefix and the zeros. @param {Bytes} plain @param {number} prefixBytes */
export function unpad(plain, prefixBytes) {
  const end = prefixBytes + fromBigEndian(plain.subarray(0, prefixBytes));
  if (plain.length < end || plain.subarray(end).some(Boolean))
    throw new SyntaxError("wrong padding");
  return plain.subarray(prefixBytes, end);
}

/** @param {Session} session @param {string} patient */
const contextOf = (session, patient) => [
  "medlock note",
  session.network.chain_id,
  fromHex(patient),
];

/**
 * Encrypts a note about `patient`. Returns the attachment and its hash.
 * @param {Session} session @param {string} noteText @param {string} patient
 * @param {Recipient[]} recipients
 */
export async function sealNote(session, noteText, patient, recipients) {
  const text = utf8(noteText);
  if (!text.length || text.length > NOTE_BYTES_MAX) throw new Problem("note.size");
  const plain = new Uint8Array(paddedSize(LENGTH_BYTES + text.length));
  plain.set(concat(bigEndian(text.length, LENGTH_BYTES), text));
  const context = contextOf(session, patient);
  const secret = random(32);
  const seals = await sealToEach(secret, recipients, (recipient) => encode([context, recipient]));
  const raw = encode([1, seals, await encrypt(secret, plain, encode(context))]);
  return { raw, hash: await attachmentHash(raw, session.wallet.principal) };
}

/**
 * Returns the text of the note with this hash. Throws a `Problem` if it cannot be decrypted.
 * @param {Session} session @param {string} hash @param {string} patient
 */
export async function openNote(session, hash, patient) {
  const raw = await session.attachment(hash, `patient=${patient}`);
  const context = contextOf(session, patient);
  try {
    const [, seals, text] = decode(raw);
    const secret = await openOurs(seals, await keyring(session.wallet), (recipient) =>
      encode([context, recipient]),
    );
    return fromUtf8(unpad(await decrypt(secret, text, encode(context)), LENGTH_BYTES));
  } catch (cause) {
    throw cause instanceof Problem ? cause : new Problem("sealing.does_not_open", { cause });
  }
}
