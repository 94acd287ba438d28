/** Shows an emergency access or a transfer: who made it, why, and the outcome of its review. */

import { html } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { Note } from "./frame.js";
/** @import {Patient} from "./patient.js" */

/**
 * Returns the patient's emergencies and transfers, newest first, and whether each `isOpen`.
 * @param {Patient} patient
 */
export async function emergenciesOf(patient) {
  const found = await patient.listAll("emergencies");
  // A transfer lasts as long as its consent.
  const hasTransfer = found.some(({ emergency }) => emergency.transfer);
  const consents = hasTransfer ? await patient.listAll("consents") : [];
  /** @param {any} emergency */
  const isOpen = ({ transfer, closed_by, ends_ms }) =>
    transfer
      ? consents.some(({ id, status }) => id === transfer && status === "active")
      : !closed_by && patient.session.nowMs() < ends_ms;
  return found
    .map((listed) => ({ ...listed, isOpen: isOpen(listed.emergency) }))
    .sort((a, b) => b.emergency.opened_ms - a.emergency.opened_ms);
}

/** @param {{patient: Patient, emergency: any, isOpen: boolean, owner?: string}} props */
export function EmergencyNotice({ patient, emergency, isOpen, owner }) {
  const { organization, opened_ms, ends_ms, review_by_ms, outcome, transfer } = emergency;
  const who = patient.session.nameOf(organization);
  const receiver = patient.session.nameOf(emergency.reviewer);
  const isAlarming = outcome ? outcome === "unjustified" : !transfer;
  const [open, ended] = transfer ? ["see_permissions", "transfer_ended"] : ["open", "ended"];
  return html`<section class="notice ${isAlarming ? "bad" : ""}">
    <h2>${t(`patient.emergency.${transfer ? "transfer" : "heading"}`, { who, receiver })}</h2>
    <p>${t("patient.emergency.reason", { time: dateTime(opened_ms) })}</p>
    <${Note} patient=${patient} owner=${owner} hash=${emergency.note} />
    <p>
      ${t(`patient.emergency.${isOpen ? open : ended}`, { time: dateTime(ends_ms) })}${" "}
      ${outcome ? t(`patient.outcomes.${outcome}`) : t("patient.emergency.review_by", { date: date(review_by_ms) })}
    </p>
    <${Note} patient=${patient} owner=${owner} hash=${emergency.review} />
  </section>`;
}
