/** Wrappers around WebCrypto that take and return bytes. */

import { concat, fromBase64url, fromHex, random, utf8 } from "./bytes.js";
import { Problem } from "./problems.js";
/** @import {Bytes} from "./bytes.js" */

/** The suite number with which Ed25519 public keys and signatures start, as in `chain/keys.py`. */
const ED25519 = 1;
const NONCE_BYTES = 12;
/** WebCrypto imports private keys as PKCS #8: this prefix, then the 32 bytes (RFC 8410 §7). */
const PKCS8 = {
  Ed25519: "302e020100300506032b657004220420",
  X25519: "302e020100300506032b656e04220420",
};

/** @param {Bytes} bytes */
export const sha256 = async (bytes) => new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));

/** HMAC-SHA256. @param {Bytes} secret @param {Bytes} message */
export async function hmac(secret, message) {
  const key = await crypto.subtle.importKey(
    "raw",
    secret,
    { name: "HMAC", hash: "SHA-256" },
    false,
    ["sign"],
  );
  return new Uint8Array(await crypto.subtle.sign("HMAC", key, message));
}

/**
 * AES-256-GCM. Decryption throws if anything was changed.
 * @param {"encrypt" | "decrypt"} direction
 * @param {Bytes} secret @param {Bytes} iv @param {Bytes} data @param {Bytes} additionalData
 */
export async function aesGcm(direction, secret, iv, data, additionalData = new Uint8Array()) {
  const key = await crypto.subtle.importKey("raw", secret, "AES-GCM", false, [direction]);
  return new Uint8Array(
    await crypto.subtle[direction]({ name: "AES-GCM", iv, additionalData }, key, data),
  );
}

/**
 * Returns a random nonce followed by the AES-256-GCM encryption of `plain`.
 * @param {Bytes} secret @param {Bytes} plain @param {Bytes} context
 */
export async function encrypt(secret, plain, context) {
  const nonce = random(NONCE_BYTES);
  return concat(nonce, await aesGcm("encrypt", secret, nonce, plain, context));
}

/**
 * Decrypts the output of `encrypt`. Throws if it was modified.
 * @param {Bytes} secret @param {Bytes} sealed @param {Bytes} context
 */
export const decrypt = (secret, sealed, context) =>
  aesGcm("decrypt", secret, sealed.subarray(0, NONCE_BYTES), sealed.subarray(NONCE_BYTES), context);

/** @param {keyof typeof PKCS8} curve @param {Uint8Array} secret */
const privateKey = (curve, secret) =>
  crypto.subtle.importKey("pkcs8", concat(fromHex(PKCS8[curve]), secret), curve, true, [
    curve === "X25519" ? "deriveBits" : "sign",
  ]);

/** @param {keyof typeof PKCS8} curve @param {Uint8Array} secret */
export async function publicKey(curve, secret) {
  const { x } = await crypto.subtle.exportKey("jwk", await privateKey(curve, secret));
  return fromBase64url(String(x));
}

/** Returns the X25519 shared secret. @param {Uint8Array} secret @param {Bytes} theirs */
export async function x25519(secret, theirs) {
  const peer = await crypto.subtle.importKey("raw", theirs, "X25519", true, []);
  const ours = await privateKey("X25519", secret);
  return new Uint8Array(
    await crypto.subtle.deriveBits({ name: "X25519", public: peer }, ours, 256),
  );
}

/** Returns the public signing key, with its suite number. @param {Bytes} seed */
export const signingKey = async (seed) => concat([ED25519], await publicKey("Ed25519", seed));

/** Returns a signature, with its suite number. @param {Bytes} seed @param {Bytes} message */
export const sign = async (seed, message) => concat([ED25519], await signEd25519(seed, message));

/** Returns a signature as RFC 8032 encodes it. @param {Bytes} seed @param {Bytes} message */
export const signEd25519 = async (seed, message) =>
  new Uint8Array(await crypto.subtle.sign("Ed25519", await privateKey("Ed25519", seed), message));

/**
 * Verifies a signature. Throws a `Problem` if it or the key is of an unknown suite.
 * @param {Bytes} signer @param {Bytes} signature @param {Bytes} message
 */
export async function verify(signer, signature, message) {
  if (signer[0] !== ED25519 || signature[0] !== ED25519) throw new Problem("proof.unknown_suite");
  const key = await crypto.subtle.importKey("raw", signer.subarray(1), "Ed25519", false, [
    "verify",
  ]);
  return crypto.subtle.verify("Ed25519", key, signature.subarray(1), message);
}

/**
 * The bytes that a signature on the ledger covers, as in `chain/keys.py`.
 * @param {string} genesisHash @param {string} domain @param {Uint8Array} canonical
 */
export const payload = (genesisHash, domain, canonical) =>
  concat(utf8("medlock/1"), fromHex(genesisHash), utf8(domain), [0], canonical);
