/** Byte arrays and their text encodings in the API. */

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** Decodes UTF-8. Throws on invalid input. @param {Uint8Array} bytes */
export const fromUtf8 = (bytes) => new TextDecoder("utf-8", { fatal: true }).decode(bytes);

/** @param {Uint8Array} bytes */
export const hex = (bytes) =>
  Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Decodes lowercase hex. Throws on invalid input. @param {string} text */
export function fromHex(text) {
  if (text.length % 2 || /[^0-9a-f]/.test(text)) throw new SyntaxError("not hex");
  const bytes = new Uint8Array(text.length / 2);
  for (let at = 0; at < bytes.length; at++)
    bytes[at] = parseInt(text.slice(2 * at, 2 * at + 2), 16);
  return bytes;
}

/** Encodes bytes as unpadded base64url. @param {Uint8Array} bytes */
export function base64url(bytes) {
  const encoded = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  return encoded.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** @param {string} text */
export function fromBase64url(text) {
  const decoded = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
  const bytes = new Uint8Array(decoded.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = decoded.charCodeAt(at);
  return bytes;
}

/** @param {ArrayLike<number>[]} parts */
export function concat(...parts) {
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    whole.set(part, offset);
    offset += part.length;
  }
  return whole;
}

/**
 * Compares public values. The comparison is not constant-time.
 * @param {Uint8Array} a @param {Uint8Array} b
 */
export const equal = (a, b) => a.length === b.length && a.every((byte, index) => byte === b[index]);

/**
 * Encodes `value` as a big-endian integer of `size` bytes.
 * @param {number} value @param {number} size
 */
export const bigEndian = (value, size) => fromHex(value.toString(16).padStart(2 * size, "0"));

/** @param {Uint8Array} bytes */
export const fromBigEndian = (bytes) => bytes.reduce((value, byte) => value * 256 + byte, 0);

/** @param {number} size */
export const random = (size) => crypto.getRandomValues(new Uint8Array(size));

/** Returns 16 random bytes in hex, for use in an ID. */
export const randomId = () => hex(random(16));
