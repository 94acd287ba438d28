/** Wallet files, in the same format as `client/wallets/encrypted_file.py`. */

import { xchacha20poly1305 } from "@noble/ciphers/chacha.js";
import "hash-wasm"; // this build is not a module, and defines the global `hashwasm`
import { random } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { Problem } from "./problems.js";
import { decodeWallet, encodeWallet } from "./wallet.js";
/** @import {Bytes} from "./bytes.js" */
/** @import {Wallet} from "./wallet.js" */

/** @typedef {[passes: number, memoryBytes: number, salt: Bytes]} Derivation */
/** @typedef {{derivation: Derivation, secret: Bytes}} FileKey A key derived from a passphrase. */

const MAGIC = "medlock-wallet";
export const PASSPHRASE_LENGTH_MIN = 12;

/**
 * Derives a new file key, at a cost that phones can afford (RFC 9106 §4).
 * @param {string} passphrase
 */
export const newFileKey = (passphrase) => derive(passphrase, [3, 64 << 20, random(16)]);

/** Returns the encrypted bytes of a wallet file. @param {Wallet} wallet @param {FileKey} key */
export function lock(wallet, { derivation, secret }) {
  const nonce = random(24);
  const header = encode([MAGIC, "argon2id", ...derivation, "xchacha20-poly1305", nonce]);
  return encode([header, xchacha20poly1305(secret, nonce, header).encrypt(encodeWallet(wallet))]);
}

/**
 * Decrypts a wallet file. Throws a `Problem` if it is invalid or the secret is wrong.
 * @param {Uint8Array} file @param {string | Bytes} secret The passphrase, or the derived key.
 */
export async function unlock(file, secret) {
  const { header, ciphertext, derivation, nonce } = parse(file);
  const key =
    typeof secret === "string" ? await derive(secret, derivation) : { derivation, secret };
  try {
    return {
      key,
      wallet: decodeWallet(xchacha20poly1305(key.secret, nonce, header).decrypt(ciphertext)),
    };
  } catch (cause) {
    throw cause instanceof Problem ? cause : new Problem("wallet.does_not_open", { cause });
  }
}

/** @param {Uint8Array} file */
function parse(file) {
  try {
    const [header, ciphertext] = decode(file);
    const [magic, , passes, memoryBytes, salt, , nonce] = decode(header);
    // Without these limits, a crafted file could keep the device busy indefinitely.
    if (!(magic === MAGIC && passes <= 16 && memoryBytes <= 1 << 30))
      throw new RangeError("header");
    return {
      header,
      ciphertext,
      nonce,
      derivation: /** @type {Derivation} */ ([passes, memoryBytes, salt]),
    };
  } catch (cause) {
    throw new Problem("wallet.malformed", { cause });
  }
}

/** @param {string} password @param {Derivation} derivation @returns {Promise<FileKey>} */
async function derive(password, derivation) {
  const [iterations, memoryBytes, salt] = derivation;
  const secret = await Reflect.get(globalThis, "hashwasm").argon2id({
    password,
    salt,
    iterations,
    memorySize: memoryBytes / 1024,
    parallelism: 1,
    hashLength: 32,
    outputType: "binary",
  });
  return { derivation, secret };
}
