/** What the pages of staff need for a case about a patient: sealed notes, and word of success. */

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Problem } from "./problems.js";
import { Field, Loaded, html, useLoad } from "./ui.js";
import { t } from "./words.js";
/** @import {Action} from "./actions.js" */
/** @import {Session} from "./session.js" */

/** The ids of records, accesses and cases begin with their patient's pseudonym. @param {string} id */
export const patientOf = (id) => id.slice(0, 32);

/** As the number on a patient's card. @param {string} id */
export const shortId = (id) => id.slice(0, 6).toUpperCase();

/** @param {Session} session */
export const regulators = (session) =>
  session.members.filter(({ role }) => role === "regulator").map(({ id }) => id);

/**
 * Submits `action` with `words`, if there are any, as its note. The note is sealed to the patient,
 * the author, the author's organization, and `others`.
 * @param {Session} session @param {Action} action
 * @param {{words: string, patient: string, others?: string[]}} note
 */
export async function submitWithNote(session, action, { words, patient, others = [] }) {
  if (!words) return session.submit([action]);
  const { principal, organization } = session.wallet;
  const recipients = await session.recipients([
    patient,
    principal,
    String(organization),
    ...others,
  ]);
  const { sealNote } = await import("./notes.js");
  const { raw, hash } = await sealNote(session, words, patient, recipients);
  return session.submit([{ ...action, note: hash }], { attachments: [raw] });
}

/** For the `words` of a note. @param {Record<string, any>} props As for `Field`. */
export const NoteField = (props) =>
  html`<${Field}
    type="textarea"
    name="words"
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
 * Staff have no key of their organization, so its gateway opens the note; the wallet is for those
 * without a gateway. Null if it is sealed to others.
 * @param {Session} session @param {string} patient @param {string} hash
 * @returns {Promise<string | null>}
 */
async function readNote(session, patient, hash) {
  const opened = await session.get(`/v1/patients/${patient}/notes/${hash}`).catch(ifRefused(null));
  if (opened) return opened.text;
  const { openNote } = await import("./notes.js");
  return openNote(session, hash, patient).catch((error) =>
    error.code === "key.not_sealed_to_us" ? null : ifRefused(null)(error),
  );
}

/**
 * For `catch`: `instead` where the node has nothing for this caller. Other failures stay.
 * @template T @param {T} instead
 */
export const ifRefused = (instead) => (/** @type {unknown} */ error) => {
  if (error instanceof Problem && [403, 404].includes(error.status)) return instead;
  throw error;
};

/**
 * `notice` says what has succeeded, and takes the focus from the form that is gone. `succeed` shows
 * it after `reload`.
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
