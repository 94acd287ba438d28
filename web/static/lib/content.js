/** Opens the content of one record version, as in `client/crypto/content.py`. */

import { blake2b } from "@noble/hashes/blake2.js";
import { bigEndian, concat, fromHex, hex, utf8 } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { aesGcm, decrypt } from "./crypto.js";
import { unpad } from "./notes.js";
import { Problem } from "./problems.js";
/** @import {Bytes} from "./bytes.js" */

/** @typedef {{owner: string, category: string, author: string, epoch: number}} CategoryName */
/**
 * @typedef {CategoryName & {chainId: string, record: string, version: number, commitment: string}} ContentId
 *   What the chain says about a content. It opens as nothing else.
 */
/** @typedef {{kind: string, date: string, code: string, title: string}} Label See `client/crypto/label.py`. */

const HEADER_BYTES = 193;
const DEK_BYTES = 32;
const LENGTH_BYTES = 8;
const SEALED_CHUNK_BYTES = 65536 + 16;
const REFERENCE = concat(utf8("medlock refers"), [0, 0]);

/**
 * Decrypts a record's label and its care plan reference. Throws a `Problem` on any mismatch.
 * @param {Bytes} sealed The attachment, or its header.
 * @param {ContentId} id @param {Bytes} categoryKey
 * @returns {Promise<{label: Label, reference: string}>}
 */
export async function openHeader(sealed, id, categoryKey) {
  const { key, label } = await unwrap(sealed, id, categoryKey).catch(refuse);
  const text = new TextDecoder().decode(label).replaceAll("\0", "");
  const [kind, date = "", code = "", title = ""] = text.split("\n");
  return { label: { kind, date, code, title }, reference: keyedHash(id, key, REFERENCE) };
}

/**
 * Decrypts a record's content. Throws a `Problem` on any mismatch.
 * @param {Bytes} attachment @param {ContentId} id @param {Bytes} categoryKey
 */
export async function openContent(attachment, id, categoryKey) {
  const { key, bound } = await unwrap(attachment, id, categoryKey).catch(refuse);
  const chunks = [];
  for (let start = HEADER_BYTES; start < attachment.length; start += SEALED_CHUNK_BYTES) {
    const end = start + SEALED_CHUNK_BYTES;
    const nonce = concat(bigEndian(chunks.length, 11), [Number(end >= attachment.length)]);
    chunks.push(
      await aesGcm("decrypt", key, nonce, attachment.subarray(start, end), bound).catch(refuse),
    );
  }
  try {
    return unpad(concat(...chunks), LENGTH_BYTES);
  } catch (cause) {
    return refuse(cause);
  }
}

/** @param {Bytes} sealed @param {ContentId} id @param {Bytes} categoryKey */
async function unwrap(sealed, id, categoryKey) {
  const [owner, record, category, author] = [id.owner, id.record, id.category, id.author].map(
    fromHex,
  );
  const context = encode([id.chainId, owner, record, id.version, category, id.epoch, author]);
  const header = sealed.subarray(0, HEADER_BYTES);
  const [suite, wrapped, ...more] = decode(header);
  if (suite !== 1 || more.length) throw new SyntaxError("not a header");
  const plain = await decrypt(categoryKey, wrapped, context);
  const key = plain.subarray(0, DEK_BYTES);
  if (keyedHash(id, key) !== id.commitment) throw new Error("the chain commits to another key");
  return { key, label: plain.subarray(DEK_BYTES), bound: concat(context, header) };
}

/** @param {ContentId} id @param {Bytes} key @param {Bytes} [personalization] */
const keyedHash = ({ record, version }, key, personalization) =>
  hex(blake2b(concat(fromHex(record), bigEndian(version, 8)), { key, personalization, dkLen: 32 }));

/** @param {unknown} cause @returns {never} */
function refuse(cause) {
  throw new Problem("content.does_not_open", { cause });
}
