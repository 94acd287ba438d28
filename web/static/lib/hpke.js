/**
 * Seals a key to one principal: HPKE (RFC 9180) in base mode, as in `client/crypto/sealing.py`.
 * `@hpke/core` with X-Wing opens the same seals, but needs 63 modules in place of 7, and takes
 * three times as long to load and to open a key. Every page of a record waits for both.
 */

import { sha3_256, shake256 } from "@noble/hashes/sha3.js";
import { ml_kem768 } from "@noble/post-quantum/ml-kem.js";
import {
  base64url,
  bigEndian,
  concat,
  fromBase64url,
  fromHex,
  hex,
  random,
  utf8,
} from "./bytes.js";
import { aesGcm, hmac, publicKey, x25519 } from "./crypto.js";
import { Problem } from "./problems.js";
/** @import {Bytes} from "./bytes.js" */
/** @import {PrivateKey} from "./wallet.js" */

/** @typedef {{suite: number, public: string}} EncryptionKey The API's format. */
/** @typedef {{id: string, key: EncryptionKey | null}} Recipient A patient may have no key yet. */
/** @typedef {[recipient: Bytes, suite: number, sealed: Bytes]} Seal */

const SUITE = 2;
const POINT_BYTES = 32;
const ML_KEM_CIPHERTEXT_BYTES = 1088;
const X_WING_LABEL = fromHex("5c2e2f2f5e5c");
const X_WING_ID = [0x64, 0x7a];
const HKDF_SHA256_AES_256_GCM = [0, 1, 0, 2];
const EMPTY = new Uint8Array();
/** HKDF's equivalent of an empty salt. WebCrypto rejects an empty key. */
const NO_SALT = new Uint8Array(32);

/** @param {PrivateKey} key @returns {Promise<EncryptionKey>} */
export async function encryptionKey(key) {
  const { mlKem, scalar } = expanded(key);
  const raw = concat(mlKem.publicKey, await publicKey("X25519", scalar));
  return { suite: key.suite, public: base64url(raw) };
}

/**
 * Encrypts to a public key and returns `enc ‖ ct` (RFC 9180).
 * @param {Bytes} plain @param {EncryptionKey} to @param {Bytes} info
 */
export async function seal(plain, to, info) {
  checkSuite(to.suite);
  const raw = fromBase64url(to.public);
  const theirs = raw.subarray(-POINT_BYTES);
  const mlKem = ml_kem768.encapsulate(raw.subarray(0, -POINT_BYTES));
  const scalar = random(POINT_BYTES);
  const point = await publicKey("X25519", scalar);
  const [key, nonce] = await schedule(
    mlKem.sharedSecret,
    await x25519(scalar, theirs),
    concat(point, theirs),
    info,
  );
  return concat(mlKem.cipherText, point, await aesGcm("encrypt", key, nonce, plain));
}

/**
 * Decrypts the output of `seal`. Throws if the key does not match.
 * @param {Bytes} sealed @param {PrivateKey} ours @param {Bytes} info
 */
export async function open(sealed, ours, info) {
  const { mlKem, scalar } = expanded(ours);
  const start = ML_KEM_CIPHERTEXT_BYTES;
  const point = sealed.subarray(start, start + POINT_BYTES);
  const [key, nonce] = await schedule(
    ml_kem768.decapsulate(sealed.subarray(0, start), mlKem.secretKey),
    await x25519(scalar, point),
    concat(point, await publicKey("X25519", scalar)),
    info,
  );
  return aesGcm("decrypt", key, nonce, sealed.subarray(start + POINT_BYTES));
}

/**
 * Seals `secret` to each recipient, in the order of their IDs.
 * @param {Bytes} secret @param {Recipient[]} recipients @param {(recipient: Bytes) => Bytes} info
 * @returns {Promise<Seal[]>}
 */
export function sealToEach(secret, recipients, info) {
  const distinct = [...new Map(recipients.flatMap(({ id, key }) => (key ? [[id, key]] : [])))];
  return Promise.all(
    distinct
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(async ([id, key]) => [
        fromHex(id),
        key.suite,
        await seal(secret, key, info(fromHex(id))),
      ]),
  );
}

/**
 * Returns the secret from the first seal that `keyring` opens. Throws a `Problem` if none opens.
 * @param {Seal[]} seals @param {[string, PrivateKey][]} keyring
 * @param {(recipient: Bytes) => Bytes} info
 */
export async function openOurs(seals, keyring, info) {
  let problem = new Problem("key.not_sealed_to_us");
  for (const [id, key] of keyring) {
    const ours = seals.find(([recipient, suite]) => hex(recipient) === id && suite === key.suite);
    try {
      if (ours) return await open(ours[2], key, info(ours[0]));
    } catch (cause) {
      problem = new Problem("sealing.does_not_open", { cause }); // an older key may still match
    }
  }
  throw problem;
}

/** @param {number} suite */
function checkSuite(suite) {
  if (suite !== SUITE) throw new Problem("key.unknown_suite");
}

/** @param {PrivateKey} key */
function expanded({ suite, secret }) {
  checkSuite(suite);
  const parts = shake256(secret, { dkLen: 96 });
  return { mlKem: ml_kem768.keygen(parts.subarray(0, 64)), scalar: parts.subarray(64) };
}

/**
 * Derives the key and nonce for a single message (RFC 9180 §5.1).
 * @param {Uint8Array} mlKemSecret @param {Bytes} curveSecret
 * @param {Bytes} points The sender's, then the recipient's.
 * @param {Bytes} info
 */
async function schedule(mlKemSecret, curveSecret, points, info) {
  const shared = concat(sha3_256(concat(mlKemSecret, curveSecret, points, X_WING_LABEL)));
  const { extract, expand } = labeled(concat(utf8("HPKE"), X_WING_ID, HKDF_SHA256_AES_256_GCM));
  const context = concat(
    [0],
    await extract(NO_SALT, "psk_id_hash", EMPTY),
    await extract(NO_SALT, "info_hash", info),
  );
  const secret = await extract(shared, "secret", EMPTY);
  return Promise.all([
    expand(secret, "key", context, 32),
    expand(secret, "base_nonce", context, 12),
  ]);
}

/** LabeledExtract, and LabeledExpand to at most 32 bytes (RFC 9180, 4). @param {Bytes} suiteId */
function labeled(suiteId) {
  const prefix = concat(utf8("HPKE-v1"), suiteId);
  return {
    /** @param {Bytes} salt @param {string} label @param {Bytes} input */
    extract: (salt, label, input) => hmac(salt, concat(prefix, utf8(label), input)),
    /** @param {Bytes} key @param {string} label @param {Bytes} info @param {number} size */
    expand: async (key, label, info, size) =>
      (await hmac(key, concat(bigEndian(size, 2), prefix, utf8(label), info, [1]))).slice(0, size),
  };
}
