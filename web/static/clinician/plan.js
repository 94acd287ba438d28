/** Proposes and revises care plans, and shows the patient's responses. */

import { base64url, fromHex, randomId } from "../lib/bytes.js";
import { StaffNote, ifUnavailable, patientOf, useSuccess } from "../lib/cases.js";
import { Resource } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Details, Field, Form, Page, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { BackToRecord, inChart, identify, idsOf, lookUpInChart, search } from "./patients.js";
import { proposePlan } from "./proposal.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PatientProps} from "./patients.js" */

/** @typedef {{id: string, plan: any, resource?: any}} Plan */
/** @typedef {Awaited<ReturnType<typeof loadPlans>>} Plans */
/** @typedef {{session: Session, patient: string, succeed: (text: string) => unknown, reload: () => unknown}} Context */

const ON_LEDGER = "urn:medlock:extension:care-plan";
const CATEGORY = "urn:medlock:category";

export default inChart(CarePlans);

/** @param {PatientProps} props */
function CarePlans({ session, patient }) {
  const load = useLoad(() => loadPlans(session, patient));
  const { notice, succeed } = useSuccess(load.reload);
  const context = { session, patient, succeed, reload: load.reload };
  /** @param {Plans} loaded */
  const answer = ({ person, plans }) => t("clinician.plan.answer", { person, count: plans.length });
  return html`<${Page} title=${t("clinician.plan.title")} answer=${answer} load=${load}>
    ${(/** @type {Plans} */ { plans }) => html`
      ${notice}
      ${plans.map((each) => html`<${Proposed} key=${each.id} ...${context} patient=${patientOf(each.id)} current=${each} />`)}
      <h2>${t("clinician.plan.new")}</h2>
      <${PlanForm} key=${plans.length} ...${context} />
      <${BackToRecord} patient=${patient} />
    `}
  <//>`;
}

/**
 * Returns this hospital's care plans for the patient, newest first.
 * @param {Session} session @param {string} patient
 */
async function loadPlans(session, patient) {
  const [person, listed, { resources }] = await Promise.all([
    identify(session, patient, lookUpInChart),
    listPlans(session, patient),
    search(session, "CarePlan", [
      ["patient", patient],
      ["_count", "500"],
    ]),
  ]);
  /** @type {Plan[]} */
  const plans = listed
    .filter(({ plan }) => plan.organization === session.wallet.organization)
    .map((each) => ({
      ...each,
      resource: resources.find((resource) => isContentOf(each, resource)),
    }))
    .sort((a, b) => b.plan.proposed_ms - a.plan.proposed_ms);
  return { person, plans };
}

/** Lists the plans under all of a person's IDs. @param {Session} session @param {string} patient */
async function listPlans(session, patient) {
  const [, ...others] = await idsOf(session, patient);
  /** @param {string} id */
  const list = (id) => session.list(`/v1/patients/${id}/careplans`);
  const lists = [list(patient), ...others.map((id) => list(id).catch(ifUnavailable([])))];
  return (await Promise.all(lists)).flat();
}

/**
 * Matches a CarePlan by the plan ID and version that the gateway adds to it.
 * @param {Plan} listed @param {any} resource
 */
function isContentOf({ id, plan }, resource) {
  const parts = /** @type {any[]} */ (
    Array.isArray(resource.extension) ? resource.extension : []
  ).find((each) => each?.url === ON_LEDGER)?.extension;
  return (
    parts?.[0].valueId === base64url(fromHex(id)).replaceAll("_", ".") &&
    parts[1].valuePositiveInt === plan.version
  );
}

/** @param {Context & {current: Plan}} props */
function Proposed(props) {
  const {
    session,
    patient,
    current: { plan, resource },
  } = props;
  return html`<article class="notice ${plan.answer === "accept" ? "good" : "warning"}">
    <h2>${t("clinician.plan.version", { version: plan.version, date: date(plan.proposed_ms) })}</h2>
    ${resource ? html`<${Resource} resource=${resource} />` : html`<p>${t("clinician.plan.unreadable")}</p>`}
    <p><strong>${t(`clinician.plan.answers.${plan.answer ?? "none"}`)}</strong></p>
    ${plan.note && html`<${StaffNote} session=${session} patient=${patient} hash=${plan.note} />`}
    ${resource && html`<${Details} summary=${t("clinician.plan.change")}><${PlanForm} ...${props} /><//>`}
  </article>`;
}

/**
 * A form for a new plan, or for the next version of `current`.
 * @param {Context & {current?: Plan}} props
 */
function PlanForm({ session, patient, succeed, reload, current }) {
  /** @param {{title: string, description: string}} values */
  async function propose(values) {
    const resource = carePlan(patient, values, current?.resource);
    const action = current
      ? { type: "careplan.revise", plan: current.id, version: current.plan.version + 1 }
      : { type: "careplan.propose", plan: await session.newId(patient) };
    await proposePlan(session, resource, action).catch(async (error) => {
      if (error.code !== "careplan.version_out_of_order") throw error;
      await reload();
      throw new Problem("careplan.overtaken", error);
    });
    await succeed(t("clinician.plan.done"));
  }

  return html`<${Form}
    submit=${current ? t("clinician.plan.revise") : t("clinician.plan.propose")}
    action=${propose}
  >
    <${Field}
      name="title"
      required
      label=${t("clinician.plan.name")}
      defaultValue=${current?.resource.title}
    />
    <${Field}
      name="description"
      type="textarea"
      rows="5"
      required
      label=${t("clinician.plan.description")}
      defaultValue=${current?.resource.description}
    />
  <//>`;
}

/**
 * Builds a CarePlan in its own category, so that the patient can share it separately.
 * @param {string} patient @param {object} values @param {any} [earlier] The previous version.
 */
function carePlan(patient, values, earlier) {
  return {
    resourceType: "CarePlan",
    intent: "plan",
    ...(earlier && {
      ...earlier,
      id: undefined,
      text: undefined,
      replaces: [{ reference: `CarePlan/${earlier.id}` }],
    }),
    status: "active",
    meta: { tag: earlier?.meta.tag ?? [{ system: CATEGORY, code: randomId() }] },
    subject: { reference: `Patient/${patient}` },
    ...values,
  };
}
