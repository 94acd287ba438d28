/** Shared parts of the staff pages that handle cases: encrypted notes and success messages. */

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Problem } from "./problems.js";
import { Field, Loaded, html, useLoad } from "./ui.js";
import { t } from "./i18n.js";
/** @import {Action} from "./actions.js" */
/** @import {Session} from "./session.js" */

/**
 * Returns the patient's pseudonym, which is the prefix of a record, access or case ID.
 * @param {string} id
 */
export const patientOf = (id) => id.slice(0, 32);

/** Returns the short number that is printed on a patient's card. @param {string} id */
export const shortId = (id) => id.slice(0, 6).toUpperCase();

/**
 * Groups the rows of one of the node's lists by the person whom they are about, whichever of that
 * person's IDs each is stored under. `caseOf` tells one person's cases apart.
 * @template {{person: string}} T
 * @param {T[]} rows @param {(row: T) => string} caseOf
 */
export const byPerson = (rows, caseOf = () => "") => [
  ...Map.groupBy(rows, (row) => `${row.person} ${caseOf(row)}`).values(),
];

/** Names a member of staff, by role if the name is unknown. @param {string} id */
export const staffInWords = (id, /** @type {string | null | undefined} */ name, kind = "") =>
  name ?? `${kind ? t(`kinds.${kind}`) : t("cases.staff")} ${shortId(id)}`;

/** Returns the limits of a field for a birth date. @param {Session} session */
export function birthDates(session) {
  // Swedish dates are in the ISO format.
  return { min: "1900-01-01", max: new Date(session.clockMs()).toLocaleDateString("sv") };
}

/** @param {Session} session */
export const regulators = (session) =>
  session.members.filter(({ role }) => role === "regulator").map(({ id }) => id);

/**
 * Submits `action` with an optional note. The note is sealed to the patient, the author, the
 * author's organization and `others`. Its hash goes into the action's `field`.
 * @param {Session} session @param {Action} action
 * @param {{noteText: string, patient: string, others?: string[], field?: string}} note
 */
export async function submitWithNote(session, action, note) {
  const { noteText, patient, others = [], field = "note" } = note;
  if (!noteText) return session.submit([action]);
  const { principal, organization } = session.wallet;
  const { governors } = session.member(patient)
    ? { governors: [patient] }
    : await session.get(`/v1/principals/${patient}`);
  const recipients = await session.recipients([
    ...governors,
    principal,
    String(organization),
    ...others,
  ]);
  const { sealNote } = await import("./notes.js");
  const { raw, hash } = await sealNote(session, noteText, patient, recipients);
  return session.submit([{ ...action, [field]: hash }], { attachments: [raw] });
}

/** The form field for a note's text. @param {Record<string, any>} props As for `Field`. */
export const NoteField = (props) =>
  html`<${Field}
    type="textarea"
    name="noteText"
    maxlength="4000"
    hint=${t("cases.note_hint")}
    ...${props}
  />`;

/** @param {{session: Session, patient: string, hash: string}} props */
export function StaffNote({ session, patient, hash }) {
  const load = useLoad(() => readNote(session, patient, hash), [hash]);
  return html`<${Loaded} load=${load}>
    ${() => (load.data === null ? html`<p class="muted">${t("cases.note_for_others")}</p>` : html`<blockquote>${load.data}</blockquote>`)}
  <//>`;
}

/**
 * Returns a note's text, or null if it is sealed to others. Staff lack their organization's key, so
 * the gateway decrypts the note. Without a gateway, the wallet is used.
 * @param {Session} session @param {string} patient @param {string} hash
 * @returns {Promise<string | null>}
 */
async function readNote(session, patient, hash) {
  const opened = await session
    .get(`/v1/patients/${patient}/notes/${hash}`)
    .catch(ifUnavailable(null));
  if (opened) return opened.text;
  const { openNote } = await import("./notes.js");
  return openNote(session, hash, patient).catch((error) =>
    error.code === "key.not_sealed_to_us" ? null : ifUnavailable(null)(error),
  );
}

/**
 * Returns a `catch` handler that yields `instead` if the node denies or lacks the resource.
 * @template T @param {T} instead
 */
export const ifUnavailable = (instead) => (/** @type {unknown} */ error) => {
  if (error instanceof Problem && [403, 404, 410].includes(error.status)) return instead;
  throw error;
};

/**
 * Returns `notice`, a success message that takes the focus from the removed form, and `succeed`,
 * which shows it after `reload`.
 * @param {() => unknown} [reload]
 */
export function useSuccess(reload) {
  const [done, setDone] = useState({ text: "" });
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => element.current?.focus(), [done]);
  return {
    notice:
      done.text &&
      html`<p class="notice good" role="status" tabindex="-1" ref=${element}>${done.text}</p>`,
    /** @param {string} text */
    async succeed(text) {
      await reload?.();
      setDone({ text });
    },
  };
}
