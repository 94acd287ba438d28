/**
 * Converts ledger actions between JSON and canonical bytes. The schema is generated, so a new
 * action needs no change here.
 */

import { base64url, equal, fromBase64url, fromHex, hex } from "./bytes.js";
import { decode, encode, isDefault, trimmed } from "./codec.js";
import { ownSchema } from "./node.js";

/** @typedef {{type: string} & Record<string, any>} Action */

/** @type {any} */
let known;
const schemaOfActions = async () => (known ??= await ownSchema("actions"));

/**
 * Encodes an action. Fields that are nullable or have a default can be omitted.
 * @param {Action} action
 */
export const encodeAction = async (action) =>
  encode(toFields(await schemaOfActions(), action, action.type));

/**
 * Decodes an action. Throws if the bytes are not the canonical form of a known action.
 * @param {Uint8Array} raw @returns {Promise<Action>}
 */
export async function decodeAction(raw) {
  const action = toDocument(await schemaOfActions(), decode(raw));
  if (!equal(await encodeAction(action), raw))
    throw new SyntaxError("the action has an explicit default or an unknown trailing field");
  return action;
}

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
  if (schema.properties) return recordFields(schema, value, place);
  if (schema.items) return Array.from(value, (item) => toFields(schema.items, item, place));
  if (schema.contentEncoding) return fromBase64url(value);
  return isHex(schema) ? fromHex(value) : value;
}

/** @param {any} schema @param {any} value @param {string} place */
function recordFields(schema, value, place) {
  const unknown = Object.keys(value).find((name) => !Object.hasOwn(schema.properties, name));
  if (unknown !== undefined) throw new TypeError(`${place} has no field ${unknown}`);
  const fields = Object.entries(schema.properties).map(([name, field]) => {
    const { [name]: given = field.default ?? null } = value;
    const fallback = "default" in field ? toFields(field, field.default, place) : undefined;
    return { name, value: toFields(field, given, `${place}.${name}`), fallback };
  });
  if (!schema["x-encoded-by-name"])
    return trimmed(
      fields.map((each) => each.value),
      fields.map((each) => each.fallback),
    );
  const changed = fields.filter((each) => !isDefault(each.value, each.fallback));
  changed.sort((a, b) => (a.name < b.name ? -1 : 1));
  return Object.fromEntries(changed.map((each) => [each.name, each.value]));
}

/** @param {any} union @param {any} value @returns {any} */
function toDocument(union, value) {
  const schema = chosen(union, value, value?.[0]);
  if (schema.properties) {
    return Object.fromEntries(
      Object.entries(schema.properties).map(([name, field], index) => [
        name,
        index < value.length ? toDocument(field, value[index]) : structuredClone(field.default),
      ]),
    );
  }
  if (schema.items) return Array.from(value, (item) => toDocument(schema.items, item));
  if (schema.contentEncoding) return base64url(value);
  return isHex(schema) ? hex(value) : value;
}
