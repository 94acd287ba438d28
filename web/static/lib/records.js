/**
 * Decrypts records on this device, as in `client/reading.py`. The node is trusted to list the
 * current entries, and all content is verified against them.
 */

import { concat, fromBase64url, fromHex, hex, utf8 } from "./bytes.js";
import { decode, encode } from "./codec.js";
import { openContent, openHeader } from "./content.js";
import { sha256 } from "./crypto.js";
import { openOurs } from "./hpke.js";
import { isHashOf } from "./ownership.js";
import { Problem, unreachable } from "./problems.js";
import { keyring, ownerId } from "./wallet.js";
/** @import {CategoryName, ContentId} from "./content.js" */
/** @import {Options, Session} from "./session.js" */

/**
 * @typedef {{id: string, record: any, writer: any, erased: boolean, header: string | null, attachment: string | null, isRestricted?: boolean}} Listed
 *   An entry of the API's list of records. The patient's pages add `isRestricted`.
 */

const KEY_GRANT_MS = 15_000;
const POLL_MS = 500;
const LOG_AGAIN_MS = 60_000;

/** @param {unknown} error */
export const isLocked = (error) =>
  error instanceof Problem &&
  ["key.not_sealed_to_us", "sealing.does_not_open"].includes(error.code);

/** Derives the ID of a patient's category, as in `ledger/ids.py`. @param {string} name */
const derivedCategory = (name) => async (/** @type {string} */ patient) =>
  hex((await sha256(concat(utf8(name), fromHex(patient)))).subarray(0, 16));
export const emergencySummary = derivedCategory("emergency summary");
export const restrictedCategory = derivedCategory("restricted records");

/**
 * Returns the function that binds a seal to its category key and recipient.
 * @param {Session} session @param {CategoryName} name
 */
export function keyContext(session, { owner, category, author, epoch }) {
  const named = [...[owner, category, author].map(fromHex), epoch];
  return (/** @type {Uint8Array} */ recipient) =>
    encode(["medlock category key", session.network.chain_id, named, recipient]);
}

/**
 * Returns a category key from its epoch's seals or from a key grant to this reader. Throws a
 * `Problem` if the wallet opens neither.
 * @param {Session} session @param {CategoryName} name @param {Options} [options]
 */
export async function openCategoryKey(session, name, options) {
  const { owner, category, author, epoch } = name;
  const keys = await keyring(session.wallet);
  /** @param {string} hash */
  async function unsealed(hash) {
    const of = `key=${owner}${category}${author}${epoch.toString(16).padStart(8, "0")}`;
    const raw = await session.attachment(hash, of, options);
    try {
      return await openOurs(decode(raw)[0], keys, keyContext(session, name));
    } catch (cause) {
      throw cause instanceof Problem ? cause : new Problem("sealing.does_not_open", { cause });
    }
  }
  const base = `/v1/patients/${owner}`;
  const { entry } = await session.get(
    `${base}/categories/${category}/${author}?epoch=${epoch}`,
    options,
  );
  try {
    return await unsealed(entry.seals);
  } catch (error) {
    const grants = await session.list(`${base}/key-grants?category=${category}`, options);
    const ours = grants.find(
      (each) =>
        each.author === author && each.epoch === epoch && keys.some(([id]) => id === each.reader),
    );
    if (!ours) throw error;
    if (ours.grant.sealed) return unsealed(ours.grant.sealed);
    return (await import("./shares.js").catch(unreachable)).combine(ours.grant.shares, unsealed);
  }
}

/**
 * Decrypts one patient's records for the patient or a proxy. A patient's device caches the data for
 * offline use. A proxy's access is logged before anything is decrypted, and so is a patient's first
 * access to a linked ID.
 */
export class RecordReader {
  /** @type {Map<string, Promise<any>>} */
  #started = new Map();
  /** Set for a linked ID. @type {import("../patient/links.js").Link | undefined} */
  link;
  /** The IDs of the records that `list` has returned. @type {Set<string>} */
  listed = new Set();

  /** @param {Session} session @param {string} patient @param {"patient" | "proxy"} basis */
  constructor(session, patient, basis) {
    this.basis = basis;
    this.session = session;
    this.patient = patient;
    this.isSelf = patient === session.wallet.principal;
    this.options = { offline: basis === "patient" };
  }

  /**
   * Keeps only the emergency summary of a linked ID readable offline, because links can be undone.
   * @param {{category: string}} content @returns {Promise<Options>}
   */
  async #optionsFor({ category }) {
    return this.isSelf || category === (await emergencySummary(this.patient)) ? this.options : {};
  }

  /** @param {string[]} categories Empty means all. @returns {Promise<Listed[]>} */
  async list(categories) {
    // Each page that a proxy opens is a new read, which must be logged.
    if (this.basis === "proxy") this.#started.clear();
    const path = `/v1/patients/${this.patient}/records?content=inline&limit=200`;
    const linked = new Map(this.link?.categories.map((it) => [it.own, it.linked]));
    const paths = categories.length
      ? categories.map((id) => `${path}&category=${linked.get(id) ?? id}`)
      : [path];
    const found = (
      await Promise.all([...new Set(paths)].map((each) => this.session.list(each, this.options)))
    ).flat();
    for (const { id } of found) this.listed.add(id);
    return found;
  }

  /** Returns the decrypted header of a listed record. @param {Listed} listed */
  async header(listed) {
    const id = await this.#contentId(listed);
    const key = await this.#key(id);
    const sealed = listed.header ? fromBase64url(listed.header) : await this.#attachment(listed);
    return openHeader(sealed, id, key);
  }

  /** Returns the decrypted content of a listed record. @param {Listed} listed */
  async content(listed) {
    const id = await this.#contentId(listed);
    const key = await this.#key(id);
    return openContent(await this.#attachment(listed), id, key);
  }

  /** @param {Listed} listed */
  async #attachment({ id, attachment, record: { content, version } }) {
    const of = `record=${id}&version=${version}`;
    if (!attachment)
      return this.session.attachment(content.ciphertext, of, await this.#optionsFor(content));
    const raw = fromBase64url(attachment);
    if (!(await isHashOf(content.ciphertext, raw))) throw new Problem("content.tampered");
    return raw;
  }

  /** @param {Listed} listed @returns {Promise<ContentId>} */
  async #contentId({ id, record: { organization, version, content } }) {
    return {
      chainId: this.session.network.chain_id,
      owner: this.patient,
      record: id,
      version,
      category: content.category,
      epoch: content.epoch,
      author: organization
        ? await this.#once(organization, () => ownerId(organization))
        : this.patient,
      commitment: content.key_commitment,
    };
  }

  /** @param {CategoryName} name */
  #key(name) {
    return this.#once([name.category, name.author, name.epoch].join(), () =>
      this.isSelf ? this.#own(name) : this.#granted(name),
    );
  }

  /**
   * Returns the patient's category key. After a key change, the author must reseal it first.
   * @param {CategoryName} name
   */
  async #own(name) {
    try {
      return await openCategoryKey(this.session, name, this.options);
    } catch (error) {
      if (!isLocked(error) || name.author === this.patient) throw error;
      const path = `/v1/patients/${this.patient}/identity`;
      const { keys_changed_ms } = await this.#once(path, () => this.session.get(path));
      if (!keys_changed_ms) throw error;
      const isRecent = this.session.nowMs() < keys_changed_ms + KEY_GRANT_MS;
      const key = isRecent && (await this.#awaited(name));
      if (!key) throw new Problem("key.not_resealed", { cause: error });
      return key;
    }
  }

  /** Logs the access, which makes the author's node grant the key. @param {CategoryName} name */
  async #granted(name) {
    const { link } = this;
    if (link && name.author === link.id) throw new Problem("link.other_card");
    if (link?.others_ms && name.author !== (await ownerId(link.organization)))
      throw new Problem("link.waiting");
    const known = this.basis === "patient" && (await this.#ifSealed(name));
    if (known) return known;
    await this.session.submit([
      {
        type: "access.log",
        access: await this.session.newId(this.patient),
        actor: this.session.wallet.principal,
        category: name.category,
        author: name.author,
        records: [],
        purpose: "PATRQT",
        basis: this.basis,
      },
    ]);
    const key = await this.#awaited(name);
    if (!key) throw new Problem("key.not_granted");
    return key;
  }

  /** Returns the key, or null if it is not sealed to this reader. @param {CategoryName} name */
  async #ifSealed(name) {
    return openCategoryKey(this.session, name, await this.#optionsFor(name)).catch((error) => {
      if (!isLocked(error)) throw error;
      return null;
    });
  }

  /** Waits for the key grant. Returns null on a timeout. @param {CategoryName} name */
  async #awaited(name) {
    const endMs = Date.now() + KEY_GRANT_MS;
    while (Date.now() < endMs) {
      const key = await this.#ifSealed(name);
      if (key) return key;
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
    return null;
  }

  /**
   * Shares one result among concurrent callers. The only failure that is kept for a while is a
   * missing key grant, so that a long record does not wait again for each batch.
   * @template T
   * @param {string} name @param {() => Promise<T>} start @returns {Promise<T>}
   */
  #once(name, start) {
    let started = this.#started.get(name);
    if (!started) {
      this.#started.set(name, (started = start()));
      const forget = () => this.#started.delete(name);
      if (this.basis === "proxy") setTimeout(forget, LOG_AGAIN_MS);
      started.catch(({ code }) =>
        code === "key.not_granted" ? setTimeout(forget, KEY_GRANT_MS) : forget(),
      );
    }
    return started;
  }
}
