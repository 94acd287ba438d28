/**
 * Ledger actions, between the documents of the API and canonical bytes. The node provides their
 * schema, so a new action needs nothing here.
 */

import { base64url, fromBase64url, fromHex, hex } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { request } from "./node.js";

/** @typedef {{type: string} & Record<string, any>} Action */

/** @type {any} */
let known;
const schemaOfActions = async () => (known ??= await (await request("/app/actions.json")).json());

/** A field that may be null can be left out. @param {Action} action */
export const encodeAction = async (action) =>
  encode(toFields(await schemaOfActions(), action, action.type));

/** Throws if it is no action. @param {Uint8Array} raw @returns {Promise<Action>} */
export const decodeAction = async (raw) => toDocument(await schemaOfActions(), decode(raw));

/** The member of a union that describes `value`. @param {any} schema @param {any} value @param {unknown} tag */
function chosen(schema, value, tag) {
  return (schema.anyOf ?? [schema]).find(
    (/** @type {any} */ each) =>
      (each.type === "null") === (value === null) && (each.properties?.type?.const ?? tag) === tag,
  );
}

/** @param {any} schema */
const isHex = (schema) => schema.pattern?.startsWith("^[0-9a-f]{");

/**
 * A document of the schema `union` in the form that `encode` takes.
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
