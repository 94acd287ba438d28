/** Canonical MessagePack, as in `chain/codec.py`: a record is the array of its fields. */

import { Decoder } from "@msgpack/msgpack/dist.esm/Decoder";
import { Encoder } from "@msgpack/msgpack/dist.esm/Encoder";
import { concat, equal } from "./bytes.js";

const FORMAT_VERSION = 1;
const encoder = new Encoder();
const decoder = new Decoder();

/** Encodes a value without the format version prefix. @param {unknown} value */
export const pack = (value) => encoder.encode(value);

/** @param {unknown} value */
export const encode = (value) => concat([FORMAT_VERSION], pack(value));

/**
 * Decodes bytes without checking their form. Integers above 2⁵³ are rounded.
 * @param {Uint8Array} raw @returns {any}
 */
export const decodeLoosely = (raw) => decoder.decode(raw.subarray(1));

/**
 * Decodes bytes. Throws unless they are in canonical form.
 * @param {Uint8Array} raw @returns {any}
 */
export function decode(raw) {
  const value = decodeLoosely(raw);
  if (!equal(encode(value), raw)) throw new SyntaxError("not canonical");
  return value;
}

/**
 * Returns a record's fields without the trailing ones that have their default values.
 * @param {unknown[]} fields
 * @param {unknown[]} defaults Those of the last fields, with undefined for a required field.
 */
export function trimmed(fields, defaults) {
  const first = fields.length - defaults.length;
  const last = fields.findLastIndex((field, index) => !isDefault(field, defaults[index - first]));
  return fields.slice(0, last + 1);
}

/** @param {unknown} field @param {unknown} fallback The default, or undefined if there is none. */
export const isDefault = (field, fallback) =>
  fallback !== undefined && equal(pack(field), pack(fallback));
