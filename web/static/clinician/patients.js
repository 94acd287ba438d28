/** Finds and reads patients through the hospital's gateway, which logs each access first. */

import { useState } from "preact/hooks";
import { patientOf, shortId } from "../lib/cases.js";
import { Problem } from "../lib/problems.js";
import { Samples } from "../lib/samples.js";
import { Field, Form, Page, href, html } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { all } from "../record/values.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {PageProps & {patient: string}} PatientProps */
/**
 * @typedef {{resources: any[], total: number, isIncomplete: boolean, isPartial: boolean, outcomes: any[]}} Found
 *   `total` is the number of resources on all pages, or 0 after the last page.
 */

/** The limit is low because every match appears in that patient's access log. */
const FOUND_MAX = 10;
const PAGE_SIZE = 1000;
const INBOX_ENTRY = "urn:medlock:extension:inbox-entry";

/**
 * Wraps a page that requires `patient` in its URL.
 * @param {(props: PatientProps) => unknown} Content
 */
export const aboutPatient = (Content) => (/** @type {PageProps} */ props) =>
  /^[0-9a-f]{32}$/.test(props.query.patient)
    ? html`<${Content} ...${props} patient=${props.query.patient} />`
    : html`<${Page} title=${t("clinician.find.title")} answer=${t("clinician.nobody")}>
        <a class="button" href=${href("clinician/find")}>${t("clinician.find.nav")}</a>
      <//>`;

/** @param {{patient: string}} props */
export const BackToRecord = ({ patient }) =>
  html`<p class="actions">
    <a class="button secondary" href=${href("clinician/read", { patient })}
      >${t("clinician.back")}</a
    >
  </p>`;

/**
 * Returns the members whose key grants or key shares the OperationOutcomes report as missing.
 * @param {any[]} outcomes @param {"member" | "custodian"} role @returns {string[]}
 */
export function awaitedMembers(outcomes, role) {
  const named = outcomes
    .flatMap((each) => all(each, "issue.extension"))
    .filter(({ url }) => url === `urn:medlock:extension:awaited-${role}`);
  return [...new Set(named.map((each) => each.valueIdentifier.value))];
}

/**
 * Returns the IDs of the inbox entries that the issues of an OperationOutcome warn of.
 * @param {any[]} issues @returns {string[]}
 */
export function unstoredEntries(issues) {
  const named = issues
    .flatMap((issue) => all(issue, "extension"))
    .filter(({ url }) => url === INBOX_ENTRY);
  return [...new Set(named.map(({ valueString }) => valueString))];
}

/** @param {{entry?: any[]}} bundle */
const resourcesOf = ({ entry = [] }) =>
  entry.filter(({ search }) => search.mode === "match").map(({ resource }) => resource);

/**
 * Returns all of a patient's resources that the clinician may read, with allergies and medicines
 * first. `show` gets the resources so far after each page but the last, and returns false to stop.
 * @param {Session} session @param {string} patient @param {(found: Found) => boolean} show
 * @returns {Promise<Found>}
 */
export async function everything(session, patient, purpose = "TREAT", show = () => true) {
  const headers = { "Purpose-Of-Use": purpose };
  const byId = new Map();
  const outcomes = [];
  let [query, isIncomplete, isPartial] = [`?_count=${PAGE_SIZE}`, false, false];
  for (let firstTotal; ;) {
    const bundle = await session.get(`/fhir/R4/Patient/${patient}/$everything${query}`, {
      headers,
    });
    for (const resource of resourcesOf(bundle)) byId.set(resource.id, resource);
    const next = bundle.link.find((/** @type {any} */ each) => each.relation === "next");
    const total = Number(bundle.total);
    firstTotal ??= total;
    const reported = all(bundle, "entry").filter(({ search }) => search.mode === "outcome");
    outcomes.push(...reported.map(({ resource }) => resource));
    // The page has its own wording for writes that were not stored, and for the warning that every
    // emergency result carries.
    const issues = reported.flatMap((entry) => all(entry, "resource.issue"));
    const warnings = issues
      .filter((issue) => !unstoredEntries([issue]).length)
      .flatMap((issue) => all(issue, "details.coding.code"));
    // An entry that is written between two pages may belong on a page that was already read.
    isIncomplete ||=
      warnings.some((code) => code !== "search.emergency") ||
      total !== firstTotal ||
      (!next && byId.size !== total);
    isPartial ||= all(bundle, "meta.tag.code").includes("partial");
    const resources = [...byId.values()];
    const found = {
      resources,
      total: next ? Math.max(total, byId.size + 1) : 0,
      isIncomplete,
      isPartial,
      outcomes,
    };
    if (!next || !show(found)) return found;
    query = new URL(next.url, location.href).search;
  }
}

/**
 * Searches with POST, so that names stay out of URLs and proxy logs.
 * @param {Session} session @param {string} type @param {string[][]} criteria
 */
export async function search(session, type, criteria) {
  const bundle = await session.get(`/fhir/R4/${type}/_search`, {
    method: "POST",
    body: new URLSearchParams(criteria),
  });
  return { total: Number(bundle.total), resources: resourcesOf(bundle) };
}

/**
 * Returns a patient's display details, or their card number if the details are unreadable.
 * @param {Session} session @param {string} patient
 */
export async function identify(session, patient) {
  const found = await search(session, "Patient", [["_id", patient]]).catch(() => null);
  return personOf(patient, found?.resources ?? []);
}

/**
 * Extracts the name, birth date and identifier from the Patient in the untrusted `resources`.
 * @param {string} patient @param {any[]} resources
 */
export function personOf(patient, resources) {
  const { name, birthDate, identifier } =
    resources.find(
      ({ resourceType, id }) => resourceType === "Patient" && patientOf(id) === patient,
    ) ?? {};
  /** @param {unknown[]} values */
  const text = (...values) =>
    values
      .flat()
      .filter((each) => typeof each === "string")
      .join(" ");
  const born = text(birthDate);
  const isDay = /^\d{4}-\d\d-\d\d$/.test(born);
  const called =
    text(name?.[0]?.given, name?.[0]?.family) ||
    text(name?.[0]?.text) ||
    t("cases.patient", { id: shortId(patient) });
  const facts = [
    born && t("clinician.born", { date: isDay ? date(Date.parse(`${born}T12:00`)) : born }),
    text(identifier?.[0]?.value),
  ].filter(Boolean);
  return facts.length ? `${called} (${facts.join(", ")})` : called;
}

/**
 * A search by name or identifier. The child is a function that renders one match.
 * @param {{session: Session, children: (patient: string, person: string) => unknown}} props
 */
export function PatientSearch({ session, children }) {
  const [found, setFound] = useState(
    /** @type {{total: number, resources: any[]} | null} */ (null),
  );

  /** @param {{name: string, birthdate: string, identifier: string}} values */
  async function find({ name, birthdate, identifier }) {
    setFound(null);
    const criteria = [
      ...name.split(/[\s,]+/).map((word) => ["name", word]),
      ["birthdate", birthdate],
      ["identifier", identifier.trim()],
    ]
      .filter(([, value]) => value)
      .map(([key, value]) => [key, value.replace(/[\\$|,]/g, "\\$&")]);
    if (!criteria.length) throw new Problem("search.no_person");
    setFound(await search(session, "Patient", [...criteria, ["_count", String(FOUND_MAX)]]));
  }

  const resources = found?.resources ?? [];
  const patients = [...new Set(resources.map(({ id }) => patientOf(id)))];
  return html`
    <div class="filter">
      <${Form} submit=${t("clinician.search.submit")} action=${find}>
        <${Field} name="name" autocomplete="off" label=${t("clinician.search.name")} />
        <${Field} name="birthdate" type="date" label=${t("clinician.search.born")} />
        <${Field} name="identifier" autocomplete="off" label=${t("clinician.search.number")} />
        <${Samples} kind="names" name="name" />
      <//>
    </div>
    <p aria-live="polite">
      ${found && (found.total > FOUND_MAX ? t("clinician.search.too_many") : t("clinician.search.found", { count: patients.length }))}
    </p>
    <ul class="list">
      ${patients.map((each) => html`<li key=${each}>${children(each, personOf(each, resources))}</li>`)}
    </ul>
  `;
}
