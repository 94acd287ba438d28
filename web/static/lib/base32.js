/** Unpadded Base32 (RFC 4648), for codes that people read aloud or type. */

const ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/** @param {Uint8Array} bytes */
export function base32(bytes) {
  const bits = Array.from(bytes, (byte) => byte.toString(2).padStart(8, "0")).join("");
  return (bits.match(/.{1,5}/g) ?? [])
    .map((five) => ALPHABET[parseInt(five.padEnd(5, "0"), 2)])
    .join("");
}

/**
 * Decodes Base32, tolerating spaces, lowercase and look-alike digits. Returns null if invalid.
 * @param {string} text
 */
export function fromBase32(text) {
  const plain = text
    .toUpperCase()
    .replace(/[\s-]/g, "")
    .replace(/[018]/g, (digit) => "OIB"["018".indexOf(digit)]);
  if (/[^A-Z2-7]/.test(plain)) return null;
  const bits = Array.from(plain, (each) =>
    ALPHABET.indexOf(each).toString(2).padStart(5, "0"),
  ).join("");
  return Uint8Array.from(bits.match(/.{8}/g) ?? [], (eight) => parseInt(eight, 2));
}

/** Splits `text` into groups of four characters. @param {string} text @param {string} separator */
export const grouped = (text, separator) => (text.match(/.{1,4}/g) ?? []).join(separator);
