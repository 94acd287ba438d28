/** A signed-in user's wallet and API access. */

import { base64url, fromUtf8, hex, randomId, utf8 } from "./bytes.js";
import { decrypt, encrypt, hmac, sha256, signEd25519 } from "./crypto.js";
import { stored } from "./database.js";
import { fetchNetwork, isUnreachable, request } from "./node.js";
import { Problem, unreachable } from "./problems.js";
import { loadPart, skipped } from "./i18n.js";
import { isHashOf, owned } from "./ownership.js";
/** @import {Action} from "./actions.js" */
/** @import {Bytes} from "./bytes.js" */
/** @import {Recipient} from "./hpke.js" */
/** @import {Network} from "./node.js" */
/** @import {Extras} from "./transactions.js" */
/** @import {Wallet} from "./wallet.js" */

/** @typedef {{save(wallet: Wallet): Promise<void>, entry?: {file: Bytes}}} WalletStore */
/**
 * @typedef {RequestInit & {offline?: boolean}} Options With `offline`, a device that keeps the
 *   wallet also keeps the answer, encrypted, and uses it while the node cannot be reached.
 */
/** @typedef {{id: string, owner: string, name: string, role: string, former: boolean, acting: string | null}} Member */

/** The names of the products in all responses so far, by GTIN. @type {Record<string, string>} */
export const productNames = {};

/** The prefix of the items in a tab's storage that signing out leaves there. */
export const SCANNED_GOODS = "scanned goods ";

export class Session {
  /** @type {Promise<string> | null} */
  #token = null;
  #clockAheadMs = 0;
  #blockMs = 0;
  /** @type {Member[]} */
  members = [];
  /** Members and former members. @type {Member[]} */
  organizations = [];
  /** True for staff who signed in with their organization's identity provider. */
  isLeased = false;
  /** Whether an answer has come from this device's copy, which may be old. */
  hasUsedCopy = false;
  /** Encrypts this tab's storage if the wallet does not outlast a reload. @type {Bytes | null} */
  storageKey = null;

  /**
   * @param {Network} network @param {Wallet} wallet
   * @param {WalletStore | null} store Where this device keeps the wallet, if it does.
   * @param {Bytes} [file] The wallet file that was opened, if the device does not keep it.
   */
  constructor(network, wallet, store = null, file) {
    this.network = network;
    this.wallet = wallet;
    this.store = store;
    this.file = file;
  }

  /** The encrypted wallet that the user unlocked. Demo users and leased keys have none. */
  get locked() {
    return this.store?.entry ?? (this.file && { file: this.file });
  }

  /** Signs in. Throws a `Problem` if the network does not accept the wallet. */
  async start() {
    const [{ organizations }] = await Promise.all([
      this.get("/v1/organizations", { offline: true }),
      this.wallet.organization && loadPart("staff"),
    ]);
    this.organizations = organizations;
    this.members = this.organizations.filter(({ former }) => !former);
    return this;
  }

  /** Signs out. Reloading the document clears all keys and plaintext from memory. */
  async end() {
    // Goods that were scanned must outlast an automatic logoff, and name no patient.
    for (const item of Object.keys(sessionStorage))
      if (!item.startsWith(SCANNED_GOODS)) sessionStorage.removeItem(item);
    history.replaceState(null, "", "#/");
    location.reload();
  }

  /** Returns an organization by its ID or owner ID. @param {string | null} id */
  member(id) {
    return this.organizations.find((each) => each.id === id || each.owner === id);
  }

  /**
   * Returns `id`, or its successor if it is a former member, or null if there is none.
   * @param {string} id @returns {string | null}
   */
  actingFor(id) {
    const member = this.member(id);
    return member?.former ? member.acting : id;
  }

  /**
   * Returns a note's unique recipients, with successors in place of former members.
   * @param {string[]} ids
   */
  recipients(ids) {
    const readers = new Set(ids.flatMap((id) => this.actingFor(id) ?? []));
    return Promise.all([...readers].map((id) => this.recipient(id)));
  }

  /** @param {string} id An organization's ID or owner ID. */
  nameOf(id) {
    return this.member(id)?.name ?? id;
  }

  /** Returns the node's time, because a phone's clock can be wrong. */
  clockMs() {
    return Date.now() + this.#clockAheadMs;
  }

  /** Returns the time of the next block. */
  nowMs() {
    return Math.max(this.clockMs() + skipped.ms, this.#blockMs);
  }

  /**
   * Returns the node's response, renewing an expired token. Throws a `Problem` on an error.
   * @param {string} path @param {RequestInit} options @returns {Promise<Response>}
   */
  async request(path, options = {}, mayRenew = true) {
    const token = (this.#token ??= this.#newToken());
    const drop = () => this.#token === token && (this.#token = null);
    token.catch(drop);
    const headers = { ...options.headers, Authorization: `Bearer ${await token}` };
    try {
      return await request(path, { ...options, headers });
    } catch (error) {
      if (!(mayRenew && error instanceof Problem && error.status === 401)) throw error;
      drop();
      return this.request(path, options, false);
    }
  }

  /** @param {string} path @param {Options} options @returns {Promise<Bytes>} */
  async bytes(path, { offline, ...options } = {}) {
    const fetched = async () => {
      const body = await (await this.request(path, options)).arrayBuffer().catch((cause) => {
        throw new Problem("node.unreachable", { cause }); // The node stopped while it responded.
      });
      return new Uint8Array(body);
    };
    return offline && this.store ? this.#kept(path, fetched) : fetched();
  }

  /** Fetches and parses JSON. @param {string} path @param {Options} [options] */
  async get(path, options) {
    const found = JSON.parse(fromUtf8(await this.bytes(path, options)));
    Object.assign(productNames, found?.product_names);
    return found;
  }

  /**
   * Returns the items of all pages of a list, which each page has in `field`.
   * @param {string} path @param {Options} [options] @returns {Promise<any[]>}
   */
  async list(path, options, field = "items") {
    return (await this.pages(path, options)).flatMap((page) => page[field]);
  }

  /** Fetches every page of a list. @param {string} path @param {Options} [options] */
  async pages(path, options) {
    let page = await this.get(path, options);
    const pages = [page];
    while (page.next) {
      page = await this.get(
        `${path}${path.includes("?") ? "&" : "?"}after=${encodeURIComponent(page.next)}`,
        options,
      );
      pages.push(page);
    }
    return pages;
  }

  /** Posts JSON and returns the parsed response. @param {string} path @param {unknown} document */
  post(path, document, headers = {}) {
    return this.get(path, {
      method: "POST",
      headers: { "Content-Type": "application/json", ...headers },
      body: JSON.stringify(document),
    });
  }

  /**
   * Fetches an attachment and verifies its hash. The query `of` names what it belongs to.
   * @param {string} hash @param {string} of @param {Options} [options]
   */
  async attachment(hash, of, options) {
    const raw = await this.bytes(`/v1/attachments/${hash}?${of}`, options);
    if (!(await isHashOf(hash, raw))) throw new Problem("content.tampered");
    return raw;
  }

  /** Returns `prefix` followed by a new ID that only this principal can introduce. */
  newId(prefix = "") {
    return owned(prefix + randomId(), this.wallet.principal);
  }

  /**
   * Returns an organization or principal with its current encryption key.
   * @param {string} id @returns {Promise<Recipient>}
   */
  async recipient(id) {
    // Fetch the key again, because it may have been stolen and replaced since sign-in.
    const member = this.member(id);
    if (member) {
      /** @type {{members: any[]}} */
      const { members } = await this.get("/v1/members");
      return {
        id: member.owner,
        key: members.find((each) => each.id === member.id).encryption_key,
      };
    }
    return { id, key: (await this.get(`/v1/principals/${id}`)).principal.encryption_key };
  }

  /**
   * Signs `actions` as one transaction and returns the response once it is committed. Throws a
   * `Problem` if the ledger rejects it.
   * @param {Action[]} actions @param {Extras} extras @returns {Promise<any>}
   */
  async submit(actions, extras = {}) {
    const { submit } = await import("./transactions.js").catch(unreachable);
    return submit(this, actions, extras);
  }

  /** Writes a FHIR resource exactly once. @param {string} path @param {unknown} resource */
  async write(path, resource, headers = {}, method = "POST") {
    const { write } = await import("./writes.js").catch(unreachable);
    return write(this, path, { method, headers, body: JSON.stringify(resource) });
  }

  async #newToken() {
    try {
      return await this.#askToken();
    } catch (error) {
      const isRefused = error instanceof Problem && error.code === "auth.not_verified";
      if (!isRefused || !this.wallet.pendingSeeds.length) throw error;
      // A key replacement was interrupted and may have taken effect.
      const { settle } = await import("./key-replacement.js");
      const settled = await settle(this.wallet, (trial) => new Session(this.network, trial));
      if (!settled) throw error;
      this.wallet = settled;
      await this.store?.save(settled);
      return this.#askToken();
    }
  }

  async #askToken() {
    const { clock_ms, block_ms, advanced_ms = 0, token_endpoint } = await fetchNetwork();
    skipped.ms = advanced_ms;
    this.#blockMs = block_ms;
    this.#clockAheadMs = clock_ms - Date.now();
    const { principal, signingSeed } = this.wallet;
    const iat = clock_ms / 1000;
    const claims = {
      iss: principal,
      sub: principal,
      aud: token_endpoint,
      iat,
      exp: iat + 120,
      jti: randomId(),
    };
    const signed = [{ alg: "EdDSA", typ: "JWT" }, claims]
      .map((part) => base64url(utf8(JSON.stringify(part))))
      .join(".");
    const body = new URLSearchParams({
      grant_type: "client_credentials",
      client_assertion_type: "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
      client_assertion: `${signed}.${base64url(await signEd25519(signingSeed, utf8(signed)))}`,
    });
    return (await (await request("/auth/token", { method: "POST", body })).json()).access_token;
  }

  /** @param {string} path @param {() => Promise<Bytes>} fetched */
  async #kept(path, fetched) {
    // Lists reveal who treats the patient, so hide the cached path as well as the content.
    const secret = await hmac(this.wallet.signingSeed, utf8(`medlock kept answer ${path}`));
    const key = [this.wallet.principal, hex(await sha256(secret))];
    try {
      const answer = await fetched();
      const sealed = await encrypt(secret, answer, utf8(path));
      // Full storage must not prevent reading while online.
      await stored("answers", (store) => store.put(sealed, key)).catch(reportError);
      return answer;
    } catch (error) {
      if (error instanceof Problem && error.status === 404)
        await stored("answers", (store) => store.delete(key));
      const sealed = isUnreachable(error) && (await stored("answers", (store) => store.get(key)));
      if (!sealed) throw error;
      this.hasUsedCopy = true;
      return decrypt(secret, sealed, utf8(path));
    }
  }
}
