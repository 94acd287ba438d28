/** Shows a patient's care plans and records their responses. */

import { ledgerPart } from "../lib/fhir.js";
import { Button, Field, Form, html } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { entriesOf, openEntry } from "./entries.js";
import { OpenedEntry } from "./entry.js";
import { Note, Reveal, patientPage } from "./frame.js";
/** @import {Entry} from "./entries.js" */
/** @import {View} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

export default patientPage({
  name: "plan",
  permission: "care",
  load,
  answer(plans) {
    const count = plans.filter(({ plan }) => !plan.answer).length;
    return count
      ? t("patient.plan.waiting", { count })
      : t("patient.plan.answer", { count: plans.length });
  },
  Body: ({ data, view }) =>
    data.map((each) => html`<${Plan} key=${each.id} ...${each} view=${view} />`),
});

/**
 * Returns the plans, newest first, each with the entry that it refers to.
 * @param {Patient} patient
 */
async function load(patient) {
  const plans = await patient.listAll("careplans");
  const entries = plans.length ? await entriesOf(patient) : [];
  const later = entries.filter(
    ({ label, record }) => label.kind === "CarePlan" && record.version > 1,
  );
  const carried = await Promise.all(later.map((entry) => citationOf(patient, entry)));
  const signerName = await patient.signerNames(plans.map(({ plan }) => plan.mandate?.proxy));
  return plans
    .sort((a, b) => b.plan.proposed_ms - a.plan.proposed_ms)
    .map((each) => ({
      ...each,
      proxy: signerName(each.plan.mandate?.proxy),
      entry:
        entries.find(({ reference }) => reference === each.plan.document) ??
        later.find(
          ({ record }, index) =>
            carried[index] === each.plan.document && record.organization === each.plan.organization,
        ),
    }));
}

/**
 * Returns the reference that a plan had before its hospital relabeled it, if it can be read.
 * @param {Patient} patient @param {Entry} entry
 */
async function citationOf(patient, entry) {
  const { resource } = await openEntry(patient, entry).catch(() => ({ resource: null }));
  return ledgerPart(resource, "document")?.valueString;
}

/** @param {{id: string, plan: any, entry?: Entry, owner?: string, proxy: string, view: View}} props */
function Plan({ id, plan, entry, owner, proxy, view: { patient, done } }) {
  const who = patient.session.nameOf(plan.organization);
  /** @param {string} answer */
  async function respond(answer, noteText = "", close = () => {}) {
    const action = { type: "careplan.respond", plan: id, version: plan.version, answer };
    await patient.submitWithNote(action, noteText, [plan.organization], owner);
    close();
    await done(t("patient.plan.sent", { who }));
  }
  /** @param {() => void} close */
  const question = (close) =>
    html`<${Form}
      submit=${t("patient.plan.send")}
      cancel=${close}
      action=${(/** @type {any} */ { noteText }) => respond("ask", noteText, close)}
    >
      <${Field}
        type="textarea"
        name="noteText"
        required
        label=${t("patient.plan.question")}
        hint=${t("patient.plan.hint")}
      />
    <//>`;
  // Do not ask a user to accept a plan that they should be able to read but cannot.
  const mayAccept = plan.answer !== "accept" && (entry || !patient.may("read"));
  return html`<section class="notice ${plan.answer === "accept" ? "good" : ""}">
    <h2>
      ${t(`patient.plan.${plan.version > 1 ? "revised" : "proposed"}`, { who, date: date(plan.proposed_ms) })}
    </h2>
    ${entry ? html`<${OpenedEntry} key=${plan.answer} ...${{ patient, entry }} />` : html`<p>${t("patient.plan.unreadable", { who })}</p>`}
    ${plan.answer && html`<p><strong>${t(`patient.plan.${proxy ? "answers_by" : "answers"}.${plan.answer}`, { who: proxy, date: date(plan.answered_ms) })}</strong></p>`}
    <${Note} patient=${patient} hash=${plan.note} owner=${owner} />
    ${
      patient.may("care") &&
      html`<${Reveal} label=${t("patient.plan.ask")} form=${question}>
        ${mayAccept && html`<${Button} action=${() => respond("accept")}>${t("patient.plan.accept")}<//>`}
        ${plan.answer !== "decline" && html`<${Button} kind="secondary" action=${() => respond("decline")}>${t("patient.plan.decline")}<//>`}
      <//>`
    }
  </section>`;
}
