/** The patient whose data is shown: the signed-in user or a person they act for. */

import { isUnreachable } from "../lib/node.js";
import { unreachable } from "../lib/problems.js";
/** @import {Action} from "../lib/actions.js" */
/** @import {Session} from "../lib/session.js" */

/** @typedef {"read" | "consent" | "care" | "erasure"} Permission */

// Cryptography is loaded on demand, so that the home page can render sooner.
export const notesModule = () => import("../lib/notes.js").catch(unreachable);
export const entriesModule = () => import("./entries.js").catch(unreachable);

/** @param {any} entry A consent or an appointment. @param {number} nowMs */
export const hasEnded = (entry, nowMs) =>
  entry.revoked_ms !== null || (entry.valid_until_ms ?? Infinity) <= nowMs;

export class Patient {
  /** The user's other IDs, which a merge has joined to this one. @type {Patient[]} */
  merged = [];
  /** True if this is one of those other IDs. */
  isMerged = false;

  /** @param {Session} session @param {string} id @param {any} appointment Set for a proxy. */
  constructor(session, id, appointment = null) {
    this.session = session;
    this.id = id;
    this.appointment = appointment;
  }

  /** The categories to which a proxy is limited. An empty list means all. @returns {string[]} */
  get categories() {
    return this.appointment?.categories ?? [];
  }

  /** Returns whether `actor` is the patient, under any of their IDs. @param {string} actor */
  is(actor) {
    return actor === this.id || (this.isMerged && actor === this.session.wallet.principal);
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

  /** Returns all items of one of the patient's lists. @param {string} route */
  list(route) {
    return this.session.list(`/v1/patients/${this.id}/${route}?limit=200`);
  }

  /** Returns the identity changes that the user may see, newest first. */
  async changes() {
    const isShown = this.sees("consent") || this.appointment.guardian;
    return isShown ? (await this.list("identity-changes")).reverse() : [];
  }

  /** @param {{kind: string, status: string}} change */
  mayObjectTo({ kind, status }) {
    const isParty = this.appointment?.guardian ?? true;
    return isParty && kind !== "first_keys" && ["proposed", "waiting"].includes(status);
  }

  /**
   * Returns a page of the access log, newest first.
   * @param {number} limit @returns {Promise<{items: any[], next: string | null}>}
   */
  accesses(limit, after = "") {
    return this.session.get(
      `/v1/patients/${this.id}/accesses?order=newest&limit=${limit}${after && `&after=${after}`}`,
    );
  }

  /**
   * Returns the member that registered the patient, or its successor.
   * @returns {Promise<string>}
   */
  async hospital() {
    const { organization } = (await this.session.get(`/v1/principals/${this.id}`)).principal;
    return this.session.actingFor(organization) ?? organization;
  }

  /** Returns the text of a note about the patient. @param {string} hash */
  async note(hash, owner = this.id) {
    return (await notesModule()).openNote(this.session, hash, owner);
  }

  /**
   * Returns readers' names by note hash. Unreadable notes are skipped, since the role is known.
   * @param {(string | null)[]} hashes @returns {Promise<Record<string, string | undefined>>}
   */
  async names(hashes) {
    const opened = [...new Set(hashes)]
      .filter((hash) => hash !== null)
      .map(async (hash) => [hash, await this.note(hash).catch(() => undefined)]);
    return Object.fromEntries(await Promise.all(opened));
  }

  /**
   * Submits `action` with an optional note, sealed to the patient, its author and `members`.
   * @param {Action} action @param {string} noteText @param {string[]} members
   */
  async submitWithNote(action, noteText, members) {
    const { session } = this;
    if (!noteText.trim()) return session.submit([action]);
    const recipients = await session.recipients([this.id, session.wallet.principal, ...members]);
    const { raw, hash } = await (
      await notesModule()
    ).sealNote(session, noteText, this.id, recipients);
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
    const nowMs = session.nowMs();
    const others = found
      .filter(
        ({ appointment: it }) =>
          !hasEnded(it, nowMs) && it.valid_from_ms <= Math.max(nowMs, it.appointed_ms),
      )
      .map(({ patient, appointment }) => new Patient(session, patient, appointment));
    if (own.length && others.length) {
      const { same_person } = await session.get(`/v1/patients/${principal}/identity`);
      own[0].merged = others.filter(({ id }) => same_person.includes(id));
      for (const each of own[0].merged) each.isMerged = true;
    }
    return own.concat(others);
  } catch (error) {
    // The user's own record is available offline.
    if (own.length && isUnreachable(error)) return own;
    throw error;
  }
}
