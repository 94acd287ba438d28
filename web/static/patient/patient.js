/** Whom the pages of this section are about: whoever is signed in, or somebody they act for. */

import { randomId } from "../lib/bytes.js";
import { isUnreachable } from "../lib/node.js";
import { Problem } from "../lib/problems.js";
/** @import {Action} from "../lib/actions.js" */
/** @import {Session} from "../lib/session.js" */

/** @typedef {"read" | "consent" | "care" | "erasure"} Power */

/** @param {unknown} cause @returns {never} */
function unreachable(cause) {
  throw new Problem("node.unreachable", { cause });
}

// Cryptography is loaded when it is needed: the first sentence of the home page needs none.
export const notesModule = () => import("../lib/notes.js").catch(unreachable);
export const entriesModule = () => import("./entries.js").catch(unreachable);

/** @param {any} entry A consent or an appointment. @param {number} nowMs */
export const hasEnded = (entry, nowMs) =>
  entry.revoked_ms !== null || (entry.valid_until_ms ?? Infinity) <= nowMs;

export class Patient {
  /** @param {Session} session @param {string} id @param {any} appointment That of a proxy. */
  constructor(session, id, appointment = null) {
    this.session = session;
    this.id = id;
    this.appointment = appointment;
  }

  /** The categories to which a proxy is limited; none means all. @returns {string[]} */
  get categories() {
    return this.appointment?.categories ?? [];
  }

  /** @param {Power} power */
  may(power) {
    return this.appointment?.powers.includes(power) ?? true;
  }

  /** True if the node shows the lists that belong to `power` (`node/api/auth/visibility.py`). @param {Power} power */
  sees(power) {
    if (power === "read") return this.may(power);
    return !this.categories.length && (this.may(power) || this.may("read"));
  }

  /** One of the patient's lists, whole. @param {string} route */
  list(route) {
    return this.session.list(`/v1/patients/${this.id}/${route}?limit=200`);
  }

  /** A page of the access log, newest first. @param {number} limit @returns {Promise<{items: any[], next: string | null}>} */
  accesses(limit, after = "") {
    return this.session.get(
      `/v1/patients/${this.id}/accesses?order=newest&limit=${limit}${after && `&after=${after}`}`,
    );
  }

  /** The member that registered the patient, or its successor. @returns {Promise<string>} */
  async hospital() {
    const { organization } = (await this.session.get(`/v1/principals/${this.id}`)).principal;
    return this.session.actingFor(organization) ?? organization;
  }

  /** The words of a note about the patient. @param {string} hash */
  async note(hash) {
    return (await notesModule()).openNote(this.session, hash, this.id);
  }

  /**
   * The names in notes, by hash. One that does not open is left out: the role is known without it.
   * @param {(string | null)[]} hashes @returns {Promise<Record<string, string | undefined>>}
   */
  async names(hashes) {
    const opened = [...new Set(hashes)]
      .filter((hash) => hash !== null)
      .map(async (hash) => [hash, await this.note(hash).catch(() => undefined)]);
    return Object.fromEntries(await Promise.all(opened));
  }

  /**
   * Submits `action`. `words`, if there are any, are sealed to the patient, their author and `members`.
   * @param {Action} action @param {string} words @param {string[]} members
   */
  async submitWithNote(action, words, members) {
    const { session } = this;
    if (!words.trim()) return session.submit([action]);
    const recipients = await session.recipients([this.id, session.wallet.principal, ...members]);
    const { raw, hash } = await (await notesModule()).sealNote(session, words, this.id, recipients);
    return session.submit([{ ...action, note: hash }], { attachments: [raw] });
  }

  /**
   * The action that grants a consent. What `terms` leave out is not limited.
   * @param {"permit" | "deny"} effect @param {string} grantee A member, or a clinician's id.
   */
  grant(effect, grantee, terms = {}) {
    const consent = this.id + (this.session.member(grantee)?.owner ?? grantee) + randomId();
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

/** Everybody for whom the signed-in person can act now, themselves first. @param {Session} session */
export async function patientsOf(session) {
  const { principal, kind } = session.wallet;
  const own = kind === "patient" ? [new Patient(session, principal)] : [];
  try {
    const found = await session.list(`/v1/principals/${principal}/appointments`);
    const nowMs = session.nowMs();
    return own.concat(
      found
        .filter(
          ({ appointment: it }) =>
            !hasEnded(it, nowMs) && it.valid_from_ms <= Math.max(nowMs, it.appointed_ms),
        )
        .map(({ patient, appointment }) => new Patient(session, patient, appointment)),
    );
  } catch (error) {
    // Their own record opens without a network.
    if (own.length && isUnreachable(error)) return own;
    throw error;
  }
}
