/** Owner tags in IDs and attachment hashes, as in `chain/ownership.py`. All values are in hex. */

import { concat, fromHex, hex, utf8 } from "./bytes.js";
import { sha256 } from "./crypto.js";
/** @import {Bytes} from "./bytes.js" */

/** @param {string} name @param {string} tag */
const withTag = (name, tag) => name.slice(0, -32) + tag + name.slice(-20);

/** Returns `name` with the tag of `owner`. @param {string} name @param {string} owner */
export async function owned(name, owner) {
  const digest = await sha256(concat(utf8("medlock owner"), fromHex(owner + withTag(name, ""))));
  return withTag(name, hex(digest.subarray(0, 6)));
}

/** @param {Bytes} content @param {string} owner */
export const attachmentHash = async (content, owner) => owned(hex(await sha256(content)), owner);

/** @param {string} hash @param {Bytes} content */
export const isHashOf = async (hash, content) =>
  withTag(hash, "") === withTag(hex(await sha256(content)), "");
