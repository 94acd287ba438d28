/**
 * Wallets saved on this device, each as a passphrase-protected wallet file. A passkey with the PRF
 * extension (WebAuthn 3 §10.1.4) can also unlock the file's key.
 */

import { equal, random, utf8 } from "./bytes.js";
import { decrypt, encrypt } from "./crypto.js";
import { clearCache, stored } from "./database.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { lock, newFileKey, unlock } from "./wallet-file.js";
/** @import {Bytes} from "./bytes.js" */
/** @import {Network} from "./node.js" */
/** @import {FileKey} from "./wallet-file.js" */
/** @import {Wallet} from "./wallet.js" */

/**
 * @typedef {object} Invited The invitation for which keys were created. It holds nothing secret.
 * @property {string} code
 * @property {string} purpose
 * @property {import("./cosigning.js").Card} card
 * @property {string} [change] The identity change that gives a patient these keys.
 */
/**
 * @typedef {object} Entry
 * @property {string} id The principal, unless the wallet is pending.
 * @property {string} principal
 * @property {string} kind
 * @property {number} sinceMs
 * @property {Bytes} file
 * @property {Invited} [invited]
 * @property {boolean} [hasSheet] Whether the user has a recovery sheet for the current keys.
 * @property {{id: ArrayBuffer, wrapped: Bytes}} [passkey]
 */

const PURPOSE = utf8("medlock wallet");

/** @returns {Promise<Entry[]>} */
export const keptWallets = () => stored("wallets", (store) => store.getAll());

/** Returns whether the node has not yet accepted this wallet's keys. @param {Entry} entry */
export const isPending = ({ id, principal }) => id !== principal;

/** @param {Entry} entry */
export const remove = ({ id }) => stored("wallets", (store) => store.delete(id));

/** Removes a principal's wallets and data from this device. @param {string} principal */
export async function forget(principal) {
  await clearCache(principal);
  for (const entry of await keptWallets()) {
    if (entry.principal === principal) await remove(entry);
  }
}

/** An unlocked wallet of this device. */
export class KeptWallet {
  #key;

  /** @param {Entry} entry @param {Wallet} wallet @param {FileKey} key */
  constructor(entry, wallet, key) {
    this.entry = entry;
    this.wallet = wallet;
    this.#key = key;
  }

  /**
   * Saves `wallet` on this device. A pending wallet is saved next to the current one, which the
   * owner needs in order to object and which stays valid if the recovery fails.
   * @param {Wallet} wallet @param {string} passphrase @param {Invited} [invited]
   */
  static async create(wallet, passphrase, invited) {
    const key = await newFileKey(passphrase);
    const { principal, kind } = wallet;
    const kept = new KeptWallet(
      {
        id: invited?.change ? invited.card.signing_key : principal,
        invited,
        principal,
        kind,
        sinceMs: Date.now(),
        file: lock(wallet, key),
      },
      wallet,
      key,
    );
    await stored("wallets", (store) => store.put(kept.entry));
    navigator.storage?.persist?.(); // `StorageWarning` tells the user if the browser refuses
    return kept;
  }

  /** @param {Entry} entry @param {string} [passphrase] If omitted, uses the passkey. */
  static async unlock(entry, passphrase) {
    const { file, passkey } = entry;
    const secret =
      passkey && !passphrase
        ? await decrypt(await passkeySecret(passkey.id), passkey.wrapped, PURPOSE)
        : String(passphrase);
    const { wallet, key } = await unlock(file, secret);
    return new KeptWallet(entry, wallet, key);
  }

  /**
   * Signs in. If the node accepts a pending wallet, it replaces the previous one.
   * @param {Network} network
   */
  async startSession(network) {
    const session = new Session(network, this.wallet, this);
    if (!isPending(this.entry)) return session.start();
    await session.start().catch((cause) => {
      const isEarly = cause instanceof Problem && cause.code === "auth.not_verified";
      throw isEarly ? new Problem("recovery.not_due", { cause }) : cause;
    });
    await this.#update({ id: this.entry.principal });
    return session;
  }

  /** Replaces the wallet, durably. @param {Wallet} wallet */
  async save(wallet) {
    await this.#update({ file: lock(wallet, this.#key), hasSheet: false });
    this.wallet = wallet;
  }

  noteSheet() {
    return this.#update({ hasSheet: true });
  }

  /** @param {string} name The passkey's display name. */
  async addPasskey(name) {
    const { rawId: id } = await credential(
      navigator.credentials.create({
        publicKey: {
          rp: { name: "Medlock" },
          user: { id: random(16), name, displayName: name },
          challenge: random(32),
          pubKeyCredParams: [-8, -7, -257].map((alg) => ({ type: "public-key", alg })),
          authenticatorSelection: { userVerification: "required", residentKey: "preferred" },
          extensions: { prf: {} },
        },
      }),
    );
    await this.#update({
      passkey: { id, wrapped: await encrypt(await passkeySecret(id), this.#key.secret, PURPOSE) },
    });
  }

  /** @param {Partial<Entry>} changes */
  async #update(changes) {
    const entry = { ...this.entry, ...changes };
    // Another tab may have replaced the keys, and the stored file is their only copy.
    await navigator.locks.request("wallets", async () => {
      const present = await stored("wallets", (store) => store.get(this.entry.id));
      if (!present || !equal(present.file, this.entry.file)) throw new Problem("wallet.changed");
      await stored("wallets", (store) => {
        store.delete(this.entry.id);
        return store.put(entry);
      });
    });
    this.entry = entry;
  }
}

/** @param {ArrayBuffer} id */
async function passkeySecret(id) {
  const passkey = await credential(
    navigator.credentials.get({
      publicKey: {
        challenge: random(32),
        allowCredentials: [{ type: "public-key", id }],
        userVerification: "required",
        extensions: { prf: { eval: { first: PURPOSE } } },
      },
    }),
  );
  const secret = passkey.getClientExtensionResults().prf?.results?.first;
  if (!secret) throw new Problem("passkey.unsupported");
  return new Uint8Array(/** @type {ArrayBuffer} */ (secret));
}

/** @param {Promise<Credential | null>} asked */
async function credential(asked) {
  try {
    return /** @type {PublicKeyCredential} */ (await asked);
  } catch (cause) {
    throw new Problem("passkey.failed", { cause });
  }
}
