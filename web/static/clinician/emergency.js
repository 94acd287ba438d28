/** Opens emergency access, then shows when it ends and who reviews it. */

import {
  NoteField,
  ifUnavailable,
  regulators,
  shortId,
  submitWithNote,
  useSuccess,
} from "../lib/cases.js";
import { Button, Form, Page, fromThisPage, href, html, useLoad } from "../lib/ui.js";
import { date, relative, t, time } from "../lib/i18n.js";
import { forget } from "./banner.js";
import { BackToRecord, inChart } from "./patients.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PatientProps} from "./patients.js" */

/** @typedef {Awaited<ReturnType<typeof loadEmergency>>} State */

export default inChart(Emergency);

/** @param {PatientProps} props */
function Emergency({ session, patient }) {
  const load = useLoad(() => loadEmergency(session, patient));
  const { notice, succeed } = useSuccess(load.reload);
  const reading = href("clinician/read", { patient, purpose: "ETREAT" });

  /** @param {{noteText: string}} values */
  async function begin({ noteText }) {
    const goOn = fromThisPage();
    await openEmergency(session, /** @type {State} */ (load.data), noteText);
    goOn(reading);
  }

  /** @param {string} emergency */
  async function end(emergency) {
    await session.submit([{ type: "emergency.close", emergency }]);
    forget();
    await succeed(t("clinician.emergency.ended"));
  }

  /** @param {State} state */
  const answer = ({ open }) =>
    open
      ? t("clinician.emergency.is_open", {
          left: relative(open.emergency.ends_ms),
          time: time(open.emergency.ends_ms),
        })
      : t("clinician.emergency.answer");

  return html`<${Page} title=${t("clinician.emergency.title")} answer=${answer} load=${load}>
    ${(/** @type {State} */ { home, open }) => html`
      ${notice}
      <p class="muted">${t("cases.patient", { id: shortId(patient) })}</p>
      <p>
        ${reviewInWords(session, home)}
        ${open && ` ${t("clinician.emergency.review_by", { date: date(open.emergency.review_by_ms) })}`}
      </p>
      ${
        open
          ? html`<div class="actions">
              <a class="button" href=${reading}>${t("clinician.emergency.read")}</a>
              <${Button} kind="secondary" action=${() => end(open.id)}
                >${t("clinician.emergency.end")}<//
              >
            </div>`
          : html`<${EmergencyForm} action=${begin} />`
      }
      <${BackToRecord} patient=${patient} />
    `}
  <//>`;
}

/** @param {Session} session @param {string} home */
export const reviewInWords = (session, home) =>
  home === session.wallet.organization
    ? t("clinician.emergency.outside_review")
    : t("clinician.emergency.review", { name: session.nameOf(home) });

/** @param {{action: (values: {noteText: string}) => unknown}} props */
export const EmergencyForm = ({ action }) =>
  html`<${Form} kind="danger" submit=${t("clinician.emergency.open")} action=${action}>
    <${NoteField}
      required
      label=${t("clinician.emergency.why")}
      hint=${t("clinician.emergency.why_hint")}
    />
  <//>`;

/** @param {Session} session @param {State} state @param {string} noteText */
export async function openEmergency(session, { home, card }, noteText) {
  const action = { type: "emergency.open", emergency: await session.newId(card), categories: [] };
  await submitWithNote(session, action, {
    noteText,
    patient: card,
    others: [home, ...regulators(session)],
  }).catch((error) => {
    // A colleague has already opened an emergency, which covers the whole hospital.
    if (error.code !== "emergency.open_already") throw error;
  });
}

/**
 * Returns the ID on the patient's card, which covers the whole person, with its hospital (`home`)
 * and this organization's open emergency, if any. `hospital` is that of `patient` itself.
 * @param {Session} session @param {string} patient
 */
export async function loadEmergency(session, patient) {
  const { card, principal: own } = await session.get(`/v1/principals/${patient}`);
  const [{ principal }, all] = await Promise.all([
    session.get(`/v1/principals/${card}`),
    session.list(`/v1/patients/${card}/emergencies`).catch(ifUnavailable([])),
  ]);
  const open = all.find(
    ({ emergency: { organization, closed_by, ends_ms } }) =>
      organization === session.wallet.organization && !closed_by && session.nowMs() < ends_ms,
  );
  return { home: principal.organization, open, card, patient, hospital: own.organization };
}
