/** The patient whose data is shown: the signed-in user or a person they act for. */

import { hex, utf8 } from "../lib/bytes.js";
import { hmac } from "../lib/crypto.js";
import { loadPart, t } from "../lib/i18n.js";
import { isUnreachable } from "../lib/node.js";
import { Problem, unreachable } from "../lib/problems.js";
/** @import {Action} from "../lib/actions.js" */
/** @import {Link} from "./links.js" */
/** @import {Listed} from "../lib/records.js" */
/** @import {Session} from "../lib/session.js" */

/** @typedef {"read" | "consent" | "care" | "erasure"} Permission */

// Cryptography is loaded on demand, so that the home page can render sooner.
export const notesModule = () => import("../lib/notes.js").catch(unreachable);
export const linksModule = () => import("./links.js").catch(unreachable);
export const entriesModule = () => import("./entries.js").catch(unreachable);

/**
 * Returns a short number that identifies a person, because the ledger stores no names.
 * @param {string} id
 */
export const shortNumber = (id) => id.slice(0, 6).toUpperCase();

export class Patient {
  /** The person's other IDs, or null if they are unknown. @type {Link[] | null} */
  links = null;
  /** The hospitals whose inbox has a message about the person. @type {string[]} */
  uncheckedAt = [];
  /** The entries that were erased, once the record has been listed. @type {Listed[]} */
  erased = [];
  /** Whether this ID was merged into another one. */
  #isRetired = false;

  /** @param {Session} session @param {string} id @param {any} appointment Set for a proxy. */
  constructor(session, id, appointment = null) {
    this.session = session;
    this.id = id;
    this.appointment = appointment;
  }

  /** Returns the same patient without an appointment, and with nothing loaded yet. */
  bareCopy() {
    return new Patient(this.session, this.id);
  }

  /** The categories to which a proxy is limited. An empty list means all. @returns {string[]} */
  get categories() {
    return this.appointment?.categories ?? [];
  }

  /** Whether the user is a proxy who may neither read nor share restricted entries. */
  get lacksRestricted() {
    return Boolean(this.appointment?.except_restricted);
  }

  /** Whether the user is a proxy from whom some entries are withheld. */
  get isLimited() {
    return this.lacksRestricted || this.categories.length > 0;
  }

  /** Throws unless a proxy's appointment is still the one with which the page was loaded. */
  confirm = async () => {
    if (!this.appointment) return;
    const { session } = this;
    const found = await session.list(`/v1/principals/${session.wallet.principal}/appointments`);
    const now = found.find(({ patient, status }) => patient === this.id && status === "active");
    if (now?.appointment.number !== this.appointment.number)
      throw new Problem("proxy.not_appointed");
    // A node refuses this request if it may have missed the end of the appointment.
    await session.get(`/v1/patients/${this.id}/identity`);
  };

  async loadLinks() {
    const offline = !this.appointment;
    try {
      const identity = await this.session.get(`/v1/patients/${this.id}/identity`, { offline });
      this.links = identity.linked;
      this.#isRetired = identity.is_retired;
    } catch (error) {
      if (!offline || !isUnreachable(error)) throw error;
    }
    if (!offline || !this.session.store || !this.links) return;
    // The offline copies must follow a new link, and must not outlast an undone one.
    const ids = this.governed.map(({ id }) => id).join();
    const [name, state] = [`linked ${this.id}`, ids && (await this.concealed(ids))];
    if (state !== (localStorage.getItem(name) ?? ""))
      await (await entriesModule()).renewCache(this, name, state);
  }

  /** Hides IDs for local storage, since they reveal who treats the patient. @param {string} ids */
  async concealed(ids) {
    return hex(await hmac(this.session.wallet.signingSeed, utf8(`medlock kept ids ${ids}`)));
  }

  /** The other IDs that this one governs. */
  get governed() {
    return this.links?.filter(({ status }) => status === "governed") ?? [];
  }

  /** Returns the link to the ID that `id` starts with, if any. @param {string} id */
  linkOf(id) {
    return this.links?.find((link) => id.startsWith(link.id));
  }

  /** Returns whether the ID that `id` starts with was merged into another. @param {string} id */
  isRetired(id) {
    return id.startsWith(this.id) ? this.#isRetired : Boolean(this.linkOf(id)?.is_retired);
  }

  /**
   * Translates a category of the ID that `id` starts with to this ID.
   * @param {string} category @param {string} id
   */
  ownCategory = (category, id) =>
    this.linkOf(id)?.categories.find((it) => it.linked === category)?.own ?? category;

  /** @param {{id: string}} consent */
  mayRevoke = ({ id }) => this.linkOf(id)?.may_revoke ?? true;

  /**
   * Returns what `load` finds for this ID and each governed one.
   * @param {(id: string) => Promise<any[]>} load @returns {Promise<any[]>}
   */
  async gather(load) {
    return this.governed.length ? (await linksModule()).gather(this, load) : load(this.id);
  }

  /** @param {Permission} permission */
  may(permission) {
    return this.appointment?.permissions.includes(permission) ?? true;
  }

  /**
   * Returns whether the node shows the lists for this permission (`node/api/auth/visibility.py`).
   * @param {Permission} permission
   */
  sees(permission) {
    if (permission === "read") return this.may(permission);
    return !this.categories.length && (this.may(permission) || this.may("read"));
  }

  /** Returns all items of one ID's list. @param {string} route */
  list(route, id = this.id) {
    return this.session.list(`/v1/patients/${id}/${route}?limit=200`);
  }

  /** Returns a list for the whole person. @param {string} route */
  listAll(route) {
    return this.gather((id) => this.list(route, id));
  }

  /** Returns the identity changes that the user may see, newest first. */
  async changes() {
    const isShown = this.sees("consent") || this.appointment.guardian;
    const found = isShown ? (await this.list("identity-changes")).reverse() : [];
    if (found.some(({ change }) => change.kind === "join" || change.undoes_join))
      await loadPart("links");
    return found;
  }

  /** @param {any} change */
  mayObjectTo({ kind, status, patients, undoes_join }) {
    // An ID that is merged with the card has no say in the card's joins.
    if (undoes_join || (kind === "join" && this.governed.some(({ id }) => id === patients[1])))
      return false;
    const isParty = this.appointment?.guardian ?? true;
    return isParty && kind !== "first_keys" && ["proposed", "waiting"].includes(status);
  }

  /**
   * Returns a page of the access log, newest first.
   * @param {number} limit @returns {Promise<{items: any[], next: string | null}>}
   */
  async accesses(limit, after = "") {
    // A cursor stands for a time, so it applies to every ID.
    const query = `order=newest&limit=${limit}${after && `&after=${after}`}`;
    let hasMore = false;
    const all = await this.gather(async (id) => {
      const { items, next } = await this.session.get(`/v1/patients/${id}/accesses?${query}`);
      hasMore ||= Boolean(next);
      return items;
    });
    const items = all.sort((a, b) => (a.id.slice(32) < b.id.slice(32) ? 1 : -1)).slice(0, limit);
    return { items, next: hasMore || all.length > limit ? items.at(-1).id : null };
  }

  /**
   * Returns the member that registered the patient, or its successor.
   * @returns {Promise<string>}
   */
  async hospital(id = this.id) {
    const { organization } = (await this.session.get(`/v1/principals/${id}`)).principal;
    return this.session.actingFor(organization) ?? organization;
  }

  /** Returns the text of a note about the patient. @param {string} hash */
  async note(hash, owner = this.id) {
    return (await notesModule()).openNote(this.session, hash, owner);
  }

  /**
   * Returns readers' names by note hash. Unreadable notes are skipped, since the role is known.
   * @param {any[]} items Consents, accesses or entries.
   * @returns {Promise<Record<string, string | undefined>>}
   */
  async names(items) {
    const owners = new Map(
      items.map((it) => [(it.grantee ?? it.reader ?? it.writer).name, it.owner]),
    );
    owners.delete(null);
    const opened = [...owners].map(async ([hash, owner]) => [
      hash,
      await this.note(hash, owner).catch(() => undefined),
    ]);
    return Object.fromEntries(await Promise.all(opened));
  }

  /**
   * Returns a function that names a trusted person by ID, and returns "" for the patient's own IDs.
   * @param {(string | undefined)[]} signers The IDs that it will be called with.
   */
  async signerNames(signers) {
    /** @param {string | undefined} id @returns {id is string} */
    const isProxy = (id) => id !== undefined && id !== this.id && !this.linkOf(id);
    // Only the patient can read what they call their trusted people.
    const proxies = !this.appointment && signers.some(isProxy) ? await this.listAll("proxies") : [];
    const names = await this.names(proxies.map((reader) => ({ reader, owner: reader.owner })));
    return (/** @type {string | undefined} */ id) => {
      if (!isProxy(id)) return "";
      const name = proxies.map((proxy) => proxy.id === id && names[proxy.name]).find(Boolean);
      if (name) return t("patient.readers.named_proxy", { name });
      return t("patient.readers.numbered_proxy", { number: shortNumber(id) });
    };
  }

  /**
   * Submits `action` with an optional note, sealed to the patient, its author and `members`.
   * @param {Action} action @param {string} noteText @param {string[]} members
   */
  async submitWithNote(action, noteText, members, owner = this.id) {
    const { session } = this;
    if (!noteText.trim()) return session.submit([action]);
    const recipients = await session.recipients([
      this.id,
      owner,
      session.wallet.principal,
      ...members,
    ]);
    const { raw, hash } = await (
      await notesModule()
    ).sealNote(session, noteText, owner, recipients);
    return session.submit([{ ...action, note: hash }], { attachments: [raw] });
  }

  /**
   * Returns the action that grants a consent. Omitted `terms` are unrestricted.
   * @param {"permit" | "deny"} effect @param {string} grantee A member, or a clinician's id.
   */
  async grant(effect, grantee, terms = {}) {
    const consent = await this.session.newId(
      this.id + (this.session.member(grantee)?.owner ?? grantee),
    );
    return {
      type: "consent.grant",
      consent,
      effect,
      purposes: [],
      categories: [],
      standing: [],
      ...terms,
    };
  }
}

/**
 * Returns the patients that the user can act for, starting with the user.
 * @param {Session} session
 */
export async function patientsOf(session) {
  const { principal, kind } = session.wallet;
  const own = kind === "patient" ? [new Patient(session, principal)] : [];
  try {
    const found = await session.list(`/v1/principals/${principal}/appointments`);
    const others = found
      .filter(({ status }) => status === "active")
      .sort((a, b) => a.appointment.appointed_ms - b.appointment.appointed_ms)
      .map(({ patient, appointment }) => new Patient(session, patient, appointment));
    return own.concat(others);
  } catch (error) {
    // The user's own record is available offline.
    if (own.length && isUnreachable(error)) return own;
    throw error;
  }
}
