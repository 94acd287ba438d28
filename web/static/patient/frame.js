/** The shared layout and components of the patient pages. */

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAlerts } from "../lib/events.js";
import { Problem } from "../lib/problems.js";
import { Button, Field, Loaded, Page, html, tab, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { entriesModule, linksModule, patientsOf, shortNumber } from "./patient.js";
/** @import {ComponentChildren as Children} from "preact" */
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Patient, Permission} from "./patient.js" */

/**
 * @typedef {object} View State shared by a page's components.
 * @property {Patient} patient
 * @property {(confirmation: string) => Promise<void>} done Reloads and shows a confirmation.
 */
/**
 * @template {(patient: Patient) => Promise<unknown>} L
 * @typedef {{data: Awaited<ReturnType<L>>, view: View}} BodyProps
 */

const CHOSEN = "acting for";
const KEEP_AFTER_MS = 3000;
/** @type {WeakSet<Session>} */
const keeping = new WeakSet();

/**
 * A page about one patient.
 * @template T
 * @param {object} page
 * @param {string} page.name
 * @param {Permission} [page.permission] The permission that a proxy needs.
 * @param {(patient: Patient) => Promise<T>} page.load
 * @param {(data: T, patient: Patient) => string} page.answer
 * @param {(props: {data: T, view: View}) => Children} page.Body
 * @param {boolean} [page.isLive] Whether alerts reload the page.
 * @returns {(props: PageProps) => Children}
 */
export const patientPage = ({ name, permission, load, answer, Body, isLive }) =>
  function PatientPage({ session }) {
    const item = `${CHOSEN} ${session.wallet.principal}`;
    const [chosen, choose] = useState("");
    const [confirmation, confirm] = useState({ text: "" });
    const loading = useLoad(async () => {
      const patients = await patientsOf(session);
      // Once a tab has shown someone's record, only the user can change to another.
      const wanted = sessionStorage.getItem(item) ?? patients[0]?.id;
      const patient = patients.find(({ id }) => id === wanted);
      if (patient?.appointment) sessionStorage.setItem(item, wanted);
      keepOnce(patients[0]);
      const isShown = patient && (!permission || patient.sees(permission));
      await patient?.loadLinks();
      const data = isShown ? await load(patient) : undefined;
      const notices =
        patient && patient.links?.length !== 0
          ? await (await linksModule()).noticesOf(patient)
          : [];
      return { patients, wanted, patient, data, notices };
    }, [session, chosen]);
    const { patients = [], wanted = "", patient, data, notices } = loading.data ?? {};
    tab.patient = wanted;
    if (isLive) useAlerts(session, loading);

    /** @param {string} id */
    function actFor(id) {
      sessionStorage.setItem(item, id);
      confirm({ text: "" });
      choose(id);
    }
    /** @param {string} text */
    const done = (text) => loading.reload().then(() => confirm({ text }));
    function sentence() {
      if (!patients.length) return t("patient.acting.nobody");
      if (!patient) return t("patient.acting.ended", { number: shortNumber(wanted) });
      return data ? answer(data, patient) : t("patient.acting.not_covered");
    }

    return html`<${Page} title=${t(`patient.${name}.title`)} answer=${loading.data && sentence()}>
      <${Acting} ...${{ patients, patient, actFor }} /> ${notices}
      ${confirmation.text && html`<${Confirmation} confirmation=${confirmation} />`}
      <${Loaded} load=${loading}>
        ${() => data && html`<${Body} key=${patient?.id} data=${data} view=${{ patient, done }} />`}
      <//>
    <//>`;
  };

/**
 * Caches the emergency card from any page, because patients rarely open it in advance.
 * @param {Patient} [patient]
 */
function keepOnce(patient) {
  if (!patient?.session.store || patient.appointment || keeping.has(patient.session)) return;
  keeping.add(patient.session);
  const timer = setInterval(() => {
    // Let the visible page finish loading first.
    if (document.querySelector("[aria-busy]")) return;
    clearInterval(timer);
    entriesModule()
      .then(({ keepForOffline }) => keepForOffline(patient))
      .catch(() => keeping.delete(patient.session));
  }, KEEP_AFTER_MS);
}

/** @param {{patients: Patient[], patient?: Patient, actFor: (id: string) => void}} props */
function Acting({ patients, patient, actFor }) {
  /** @param {Patient} patient */
  const nameOf = ({ id, appointment }) =>
    appointment
      ? t("patient.acting.person", {
          number: shortNumber(id),
          date: date(appointment.appointed_ms),
        })
      : t("patient.acting.self");
  const options = patients.map((other) => [other.id, nameOf(other)]);
  if (!patient) options.unshift(["", ""]);
  return html`
    ${
      patients.some((other) => other !== patient) &&
      html`<${Field}
        label=${t("patient.acting.choose")}
        value=${patient?.id ?? ""}
        options=${options}
        onChange=${(/** @type {any} */ event) => actFor(event.target.value)}
      />`
    }
    ${patient?.appointment && html`<p class="notice warning">${t("patient.acting.notice", { number: shortNumber(patient.id) })}</p>`}
  `;
}

/**
 * Shows a confirmation and focuses it, because the focused button has been removed.
 * @param {{confirmation: {text: string}}} props
 */
function Confirmation({ confirmation }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => element.current?.focus(), [confirmation]);
  return html`<p class="notice good no-print" role="status" tabindex="-1" ref=${element}>
    ${confirmation.text}
  </p>`;
}

/**
 * A row of buttons whose last one reveals a form. The focus moves to the form and back.
 * @param {{label: string, kind?: string, form: (close: () => void) => Children, children?: Children}} props
 */
export function Reveal({ label, kind = "secondary", form, children }) {
  const [isOpen, setOpen] = useState(/** @type {boolean | null} */ (null));
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (isOpen !== null) element.current?.focus();
  }, [isOpen]);
  return html`<div class="reveal no-print" tabindex="-1" ref=${element}>
    ${
      isOpen
        ? form(() => setOpen(false))
        : html`<div class="actions">
            ${children}<${Button} kind=${kind} action=${() => setOpen(true)}>${label}<//>
          </div>`
    }
  </div>`;
}

/** @typedef {{hash: string, owner?: string}} Sealed */

/** Returns a note's text, or why it does not open. @param {Patient} patient @param {Sealed} note */
async function contentOf(patient, { hash, owner }) {
  try {
    return { text: await patient.note(hash, owner), isQuote: true };
  } catch (error) {
    const code = error instanceof Problem ? error.code : "";
    // Both errors are expected for a proxy and after a key change.
    if (["key.not_sealed_to_us", "sealing.does_not_open"].includes(code))
      return { text: t("patient.note.locked"), isQuote: false };
    if (code === "attachment.erased") return { text: t("patient.note.gone"), isQuote: false };
    throw error;
  }
}

/**
 * Shows the texts of notes. One that was written for each of the person's IDs is shown once.
 * @param {{patient: Patient, notes: Sealed[]}} props
 */
export function Notes({ patient, notes }) {
  const load = useLoad(async () => {
    const contents = await Promise.all(notes.map((note) => contentOf(patient, note)));
    return [...new Map(contents.map(({ text, isQuote }) => [text, isQuote]))];
  }, [notes.map(({ hash }) => hash).join()]);
  const shown = load.data?.map(([text, isQuote]) =>
    isQuote ? html`<blockquote>${text}</blockquote>` : html`<p class="muted">${text}</p>`,
  );
  return notes.length > 0 && html`<${Loaded} load=${load}>${shown}<//>`;
}

/**
 * Shows the text of a note, if there is one.
 * @param {{patient: Patient, hash: string | null, owner?: string}} props
 */
export const Note = ({ patient, hash, owner }) =>
  hash && html`<${Notes} patient=${patient} notes=${[{ hash, owner }]} />`;
