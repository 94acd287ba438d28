/** Finds and reads patients through the hospital's gateway, which logs each access first. */

import { useState } from "preact/hooks";
import { ifUnavailable, patientOf, shortId } from "../lib/cases.js";
import { Problem } from "../lib/problems.js";
import { Samples } from "../lib/samples.js";
import { Field, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { all } from "../record/values.js";
import { RememberedBanner, remember } from "./banner.js";
import { WITH_PERSON, describedIn, inWords, leading } from "./person.js";
import { causesOf, issuesIn } from "./warnings.js";
/** @import {Person} from "./person.js" */
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {PageProps & {patient: string}} PatientProps */
/**
 * @typedef {object} Found
 * @property {any[]} resources
 * @property {Person[]} described
 * @property {number} total The number of resources on all pages, or 0 after the last page.
 * @property {string[]} causes Why the record may be incomplete.
 * @property {any[]} issues
 * @property {string[]} access The codes of the Bundle's tags, such as "partial".
 * @property {Map<string, string>} denials The kind of allergy that an entry denies, by its ID.
 */

/** The limit is low because every match appears in that patient's access log. */
const FOUND_MAX = 10;
const PAGE_SIZE = 1000;
const NO_ALLERGY = "urn:medlock:extension:no-allergy";

/**
 * Wraps a page that requires `patient` in its URL.
 * @param {(props: PatientProps) => unknown} Content
 */
export const aboutPatient = (Content) => (/** @type {PageProps} */ props) =>
  /^[0-9a-f]{32}$/.test(props.query.patient)
    ? html`<${InUse} ...${props} Content=${Content} />`
    : html`<${Page} title=${t("clinician.find.title")} answer=${t("clinician.nobody")}>
        <a class="button" href=${href("clinician/find")}>${t("clinician.find.nav")}</a>
      <//>`;

/** Like `aboutPatient`, below the chart's banner. @param {(props: PatientProps) => unknown} Content */
export const inChart = (Content) =>
  aboutPatient(
    (props) =>
      html`<${RememberedBanner} patient=${props.patient} nowMs=${props.session.nowMs()} />
        <${Content} ...${props} />`,
  );

/**
 * Shows `Content` for the ID in use. It starts with the one in the URL, so that allergies do not
 * wait for the node's answer, and it reports an unknown ID or an unreachable node itself.
 * @param {PageProps & {Content: (props: PatientProps) => unknown}} props
 */
function InUse({ Content, ...props }) {
  const named = props.query.patient;
  const { data } = useLoad(() => props.session.get(`/v1/principals/${named}`), [named]);
  const patient = data?.merged_into ?? named;
  return html`${patient !== named && html`<p class="notice warning">${t("clinician.merged", { id: shortId(named) })}</p>`}
    <${Content} key=${patient} ...${props} patient=${patient} />`;
}

/** Returns the person's IDs that the user may know of. @param {Session} session @param {string} patient */
export async function idsOf(session, patient) {
  const identity = session.get(`/v1/patients/${patient}/identity`);
  const { linked } = await identity.catch(ifUnavailable({ linked: [] }));
  return [{ id: patient }, ...linked].map(({ id }) => id);
}

/** @param {{patient: string}} props */
export const BackToRecord = ({ patient }) =>
  html`<p class="actions">
    <a class="button secondary" href=${href("clinician/read", { patient })}
      >${t("clinician.back")}</a
    >
  </p>`;

/** @param {{patient: string}} props */
export const CorrectLink = ({ patient }) =>
  html`<p><a href=${href("clinician/correct", { patient })}>${t("clinician.correct.nav")}</a></p>`;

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
  const headers = { "Purpose-Of-Use": purpose, ...WITH_PERSON };
  const byId = new Map();
  const issues = [];
  const described = [];
  const access = new Set();
  const denials = new Map();
  let [query, hasChanged] = [`?_count=${PAGE_SIZE}`, false];
  for (let firstTotal; ;) {
    const bundle = await session.get(`/fhir/R4/Patient/${patient}/$everything${query}`, {
      headers,
    });
    for (const resource of resourcesOf(bundle)) byId.set(resource.id, resource);
    described.push(...describedIn(bundle));
    const next = bundle.link.find((/** @type {any} */ each) => each.relation === "next");
    const total = Number(bundle.total);
    firstTotal ??= total;
    issues.push(...issuesIn(bundle));
    // An entry that is written between two pages may belong on a page that was already read.
    hasChanged ||= total !== firstTotal || (!next && byId.size !== total);
    const causes = [...new Set([...causesOf(issues), ...(hasChanged ? ["unavailable"] : [])])];
    for (const code of all(bundle, "meta.tag.code")) access.add(code);
    for (const { search, resource } of all(bundle, "entry"))
      if (search.extension?.[0].url === NO_ALLERGY)
        denials.set(resource.id, search.extension[0].valueCode);
    const resources = [...byId.values()];
    const found = {
      resources,
      described: [...described],
      total: next ? Math.max(total, byId.size + 1) : 0,
      causes,
      access: [...access],
      denials,
      issues: [...issues],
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
    headers: WITH_PERSON,
    body: new URLSearchParams(criteria),
  });
  const total = Number(bundle.total);
  const causes = causesOf(issuesIn(bundle));
  return { total, resources: resourcesOf(bundle), described: describedIn(bundle), causes };
}

/** Returns who a patient is. This is a logged read. @param {Session} session @param {string} patient */
export async function lookUp(session, patient) {
  const ids = await idsOf(session, patient);
  const { described } = await search(session, "Patient", [["_id", ids.join()]]);
  return leading(patient, described);
}

/** Like `lookUp`, and updates the chart's banner. @param {Session} session @param {string} patient */
export async function lookUpInChart(session, patient) {
  const person = await lookUp(session, patient);
  if (person.resource) remember(patient, { person });
  return person;
}

/**
 * Returns a patient's display details, or their card number if the details are unreadable.
 * @param {Session} session @param {string} patient
 */
export const identify = async (session, patient, read = lookUp) =>
  inWords(await read(session, patient).catch(() => ({ id: patient })));

/**
 * Returns one match for each person, or with `byRecord`, for each of their IDs.
 * @param {Session} session @param {Person[]} described @param {boolean} [byRecord]
 */
function matchesIn(session, described, byRecord) {
  const groups = Map.groupBy(described, ({ id, resource }) =>
    byRecord ? patientOf(resource.id) : id,
  );
  const matches = [...groups].map(async ([id, group]) => {
    let person = leading(id, group);
    // The search may have matched only a name or number that is no longer in use.
    if (person.rank && !byRecord) person = leading(id, [await lookUp(session, id), person]);
    const marks = person.merged ? [t("clinician.search.merged")] : [];
    return { id, person: inWords(person, ...marks) };
  });
  return Promise.all(matches);
}

/** Escapes the characters that have a meaning in a FHIR search value. @param {string} value */
export const escaped = (value) => value.replace(/[\\$|,]/g, "\\$&");

/**
 * Returns the patients who match all `criteria`, whose values must be `escaped`.
 * @param {Session} session @param {string[][]} criteria @param {boolean} [byRecord]
 */
export async function findPatients(session, criteria, byRecord) {
  const limited = [...criteria, ["_count", String(FOUND_MAX)]];
  const { total, described, causes } = await search(session, "Patient", limited);
  return { total, causes, matches: await matchesIn(session, described, byRecord) };
}

/**
 * Lists what `findPatients` has found. The child is a function that renders one match.
 * @param {{found: Awaited<ReturnType<typeof findPatients>> | null,
 *   children: (patient: string, person: string) => unknown}} props
 */
export const Matches = ({ found, children }) => html`
  <p aria-live="polite">
    ${found && (found.total > FOUND_MAX ? t("clinician.search.too_many") : t("clinician.search.found", { count: found.matches.length }))}
  </p>
  ${found?.causes.map((cause) => html`<p class="muted">${t(cause === "other-authors" ? "clinician.search.other_authors" : "clinician.search.incomplete")}</p>`)}
  <ul class="list">
    ${found?.matches.map(({ id, person }) => html`<li key=${id}>${children(id, person)}</li>`)}
  </ul>
`;

/**
 * A search by name or identifier. The child is a function that renders one match.
 * @param {{session: Session, byRecord?: boolean, children: (patient: string, person: string) => unknown}} props
 */
export function PatientSearch({ session, byRecord, children }) {
  const [found, setFound] = useState(
    /** @type {Awaited<ReturnType<typeof findPatients>> | null} */ (null),
  );

  /** @param {{name: string, birthdate: string, identifier: string}} values */
  async function find({ name, birthdate, identifier }) {
    setFound(null);
    // FHIR compares numbers exactly, but people type their letters in either case.
    const number = identifier.trim();
    const numbers = new Set([number, number.toUpperCase(), number.toLowerCase()]);
    const criteria = [
      ...name.split(/[\s,]+/).map((word) => ["name", escaped(word)]),
      ["birthdate", birthdate],
      ["identifier", [...numbers].map(escaped).join()],
    ].filter(([, value]) => value);
    if (!criteria.length) throw new Problem("search.no_person");
    setFound(await findPatients(session, criteria, byRecord));
  }

  return html`
    <div class="filter">
      <${Form} submit=${t("clinician.search.submit")} action=${find}>
        <${Field} name="name" autocomplete="off" label=${t("clinician.search.name")} />
        <${Field} name="birthdate" type="date" label=${t("clinician.search.born")} />
        <${Field} name="identifier" autocomplete="off" label=${t("clinician.search.number")} />
        <${Samples} kind="names" name="name" />
      <//>
    </div>
    <${Matches} found=${found}>${children}<//>
  `;
}
