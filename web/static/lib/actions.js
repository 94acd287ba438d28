/**
 * Converts ledger actions between JSON and canonical bytes. The schema is generated, so a new
 * action needs no change here.
 */

import { base64url, fromBase64url, fromHex, hex } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { ownSchema } from "./node.js";

/** @typedef {{type: string} & Record<string, any>} Action */

/** @type {any} */
let known;
const schemaOfActions = async () => (known ??= await ownSchema("actions"));

/** Encodes an action. Nullable fields can be omitted. @param {Action} action */
export const encodeAction = async (action) =>
  encode(toFields(await schemaOfActions(), action, action.type));

/**
 * Decodes an action. Throws if the bytes are not a known action.
 * @param {Uint8Array} raw @returns {Promise<Action>}
 */
export const decodeAction = async (raw) => toDocument(await schemaOfActions(), decode(raw));

/**
 * Returns the member of a union schema that matches `value`.
 * @param {any} schema @param {any} value @param {unknown} tag
 */
function chosen(schema, value, tag) {
  return (schema.anyOf ?? [schema]).find(
    (/** @type {any} */ each) =>
      (each.type === "null") === (value === null) && (each.properties?.type?.const ?? tag) === tag,
  );
}

/** @param {any} schema */
const isHex = (schema) => schema.pattern?.startsWith("^[0-9a-f]{");

/**
 * Converts JSON that matches the schema `union` to the form that `encode` takes.
 * @param {any} union @param {any} value @param {string} place @returns {any}
 */
export function toFields(union, value, place) {
  const schema = chosen(union, value, value?.type);
  if (!schema) throw new TypeError(`${place} is missing or of an unknown type`);
  if (schema.properties) {
    const unknown = Object.keys(value).find((name) => !(name in schema.properties));
    if (unknown) throw new TypeError(`${place} has no field ${unknown}`);
    return Object.entries(schema.properties).map(([name, field]) =>
      toFields(field, value[name] ?? null, `${place}.${name}`),
    );
  }
  if (schema.items) return Array.from(value, (item) => toFields(schema.items, item, place));
  if (schema.contentEncoding) return fromBase64url(value);
  return isHex(schema) ? fromHex(value) : value;
}

/** @param {any} union @param {any} value @returns {any} */
function toDocument(union, value) {
  const schema = chosen(union, value, value?.[0]);
  if (schema.properties) {
    return Object.fromEntries(
      Object.entries(schema.properties).map(([name, field], index) => [
        name,
        toDocument(field, value[index]),
      ]),
    );
  }
  if (schema.items) return Array.from(value, (item) => toDocument(schema.items, item));
  if (schema.contentEncoding) return base64url(value);
  return isHex(schema) ? hex(value) : value;
}
