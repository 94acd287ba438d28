/** Shows an emergency access or a transfer: who made it, why, and the outcome of its review. */

import { html } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { Note } from "./frame.js";
/** @import {Patient} from "./patient.js" */

/** @param {Patient} patient @param {any} emergency */
const isOpen = ({ session }, emergency) =>
  !emergency.closed_by && session.nowMs() < emergency.ends_ms;

/** Returns the patient's emergencies, newest first. @param {Patient} patient */
export const emergenciesOf = async (patient) =>
  (await patient.listAll("emergencies")).sort(
    (a, b) => b.emergency.opened_ms - a.emergency.opened_ms,
  );

/** @param {{patient: Patient, emergency: any, owner?: string}} props */
export function EmergencyNotice({ patient, emergency, owner }) {
  const { organization, opened_ms, ends_ms, review_by_ms, outcome, transfer } = emergency;
  const who = patient.session.nameOf(organization);
  const receiver = patient.session.nameOf(emergency.reviewer);
  const isAlarming = outcome ? outcome === "unjustified" : !transfer;
  const status = isOpen(patient, emergency) ? "open" : "ended";
  return html`<section class="notice ${isAlarming ? "bad" : ""}">
    <h2>${t(`patient.emergency.${transfer ? "transfer" : "heading"}`, { who, receiver })}</h2>
    <p>${t("patient.emergency.reason", { time: dateTime(opened_ms) })}</p>
    <${Note} patient=${patient} owner=${owner} hash=${emergency.note} />
    <p>
      ${t(`patient.emergency.${transfer ? "see_permissions" : status}`, { time: dateTime(ends_ms) })}${" "}
      ${outcome ? t(`patient.outcomes.${outcome}`) : t("patient.emergency.review_by", { date: date(review_by_ms) })}
    </p>
    <${Note} patient=${patient} owner=${owner} hash=${emergency.review} />
  </section>`;
}
