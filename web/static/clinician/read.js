/** A patient's chart: who they are, then allergies, medicines, problems and results. */

import { createContext } from "preact";
import { useContext, useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { patientOf, shortId } from "../lib/cases.js";
import { Resource, medicineIdOf, subjectOf } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Button, Failure, Loaded, Page, href, html, useLoad } from "../lib/ui.js";
import { listed, t } from "../lib/i18n.js";
import { Files } from "../record/files.js";
import { Fold, entriesIn, itemOf } from "../record/summary.js";
import { all, text } from "../record/values.js";
import { RecordView } from "../record/view.js";
import { Ask } from "./ask.js";
import { BASES, Banner, forget, remember } from "./banner.js";
import { loadEmergency } from "./emergency.js";
import { aboutPatient, everything } from "./patients.js";
import { leading } from "./person.js";
import { ResultsTable } from "./results-table.js";
import { RecordWarnings, namedIn } from "./warnings.js";
/** @import {Session} from "../lib/session.js" */
/** @import {FileProps} from "../record/attachments.js" */
/** @import {Item} from "../record/summary.js" */
/** @import {Found, PatientProps} from "./patients.js" */

/** @typedef {Found & {purpose: string}} Chart */

const ESSENTIALS = ["allergies", "medicines", "conditions"];
const ALLERGIES_IN_BANNER = 3;
const BinaryReader = createContext(/** @type {FileProps["read"] | null} */ (null));

export default aboutPatient(Read);

/** A chart that `isEmbedded` is one of several on a page. @param {PatientProps & {isEmbedded?: boolean}} props */
export function Read({ session, patient, query, isEmbedded }) {
  const { whole, load } = useChart(session, patient, query.purpose === "ETREAT");
  const chart = load.data;
  const items = useMemo(() => chart && itemsOf(session, chart), [chart]);
  const facts = useMemo(() => chart && items && bannerOf(patient, chart, items), [items]);
  useLayoutEffect(() => (facts ? remember(patient, facts) : forget()), [facts]);
  const outcome = whole.error instanceof Problem ? whole.error.document : {};
  const issues = [...(chart?.issues ?? []), ...all(outcome, "issue")];
  const isClosed = chart === null;
  /** @param {string} page */
  const link = (page, kind = "secondary") =>
    html`<a class="button ${kind}" href=${href(`clinician/${page}`, { patient })}
      >${t(`clinician.${page}.nav`)}</a
    >`;
  const ask = () => html`<${Ask} session=${session} patient=${patient} />`;

  function head() {
    if (facts)
      return html`<${Banner} ...${facts} nowMs=${session.nowMs()} isTitle=${!isEmbedded} />`;
    const answer = t("clinician.read.closed");
    if (isEmbedded) return html`<${Loaded} load=${load}><p class="answer">${answer}</p><//>`;
    return html`<${Page} title=${t("clinician.read.title")} answer=${answer} load=${load} />`;
  }

  // The emergency link does not depend on the record, so that it remains if reading fails.
  return html`
    ${head()}
    ${chart && html`<${RecordWarnings} ...${{ session, issues }} causes=${chart.causes} />`}
    ${query.card === "old" && html`<p class="notice warning">${t("clinician.read.old_card")}</p>`}
    ${chart && mayLackOthers(chart) && html`<p class="notice warning">${t("clinician.read.partial")}</p>`}
    ${chart && isEmergency(chart) && html`<p class="notice warning">${t("clinician.read.logged_emergency")}</p>`}
    ${namedIn(issues, "awaited-member").map((id) => html`<p class="notice bad">${t("clinician.read.awaited", { member: session.nameOf(id) })}</p>`)}
    ${namedIn(issues, "awaited-custodian").map((id) => html`<p class="notice warning">${t("clinician.read.awaited_custodian", { member: session.nameOf(id) })}</p>`)}
    <div class="actions chart-actions">
      ${link("emergency", chart ? "secondary" : "danger")}
      ${chart && !isEmergency(chart) && [link("plan"), link("transfer"), link("repair"), query.home && link("join")]}
      ${isClosed && html`<${Button} kind="secondary" action=${load.reload}>${t("clinician.read.again")}<//>`}
      ${chart && !isEmergency(chart) && html`<p class="muted">${t("clinician.read.logged")}</p>`}
    </div>
    ${
      isClosed &&
      html`<section class="card">
        <h2>${t("clinician.ask.title")}</h2>
        ${ask()}
      </section>`
    }
    ${chart && whole.error && html`<${Failure} error=${whole.error} retry=${whole.reload} />`}
    ${
      chart &&
      html`<${Contents} ...${{ session, patient, chart, items }} />
        <${Fold} summary=${t("clinician.ask.more")}>${ask}<//>`
    }
  `;
}

/** @param {Chart} chart */
const isEmergency = ({ purpose }) => purpose === "ETREAT";

/**
 * Returns whether the access leaves out what another hospital may have written. It must not depend
 * on the hidden entries, because the warning would then reveal them.
 * @param {Chart} chart
 */
const mayLackOthers = (chart) =>
  !isEmergency(chart) && chart.access.includes("partial") && chart.access.includes("elsewhere");

/** @param {string} patient @param {Chart} chart @param {Item[]} items */
const bannerOf = (patient, chart, items) => ({
  person: leading(patient, chart.described),
  allergies: allergiesOf(chart, entriesIn(items, "allergies").current),
  bases: isEmergency(chart) ? ["emergency"] : BASES.filter((it) => chart.access.includes(it)),
});

/** Returns the names of allergies: the high risks, then those to medicines. @param {Item[]} items */
function mostUrgentFirst(items) {
  const ranked = items.map(({ resource }) => ({
    name: subjectOf(resource),
    risk: Number(resource.criticality !== "high"),
    kind: Number(!all(resource, "category").includes("medication")),
  }));
  ranked.sort((a, b) => a.risk - b.risk || a.kind - b.kind || a.name.localeCompare(b.name));
  return ranked.map(({ name }) => name);
}

/** Returns the banner's line about allergies. @param {Chart} chart @param {Item[]} current */
function allergiesOf(chart, current) {
  const isIncomplete = chart.causes.length > 0 || mayLackOthers(chart);
  const caveat = isIncomplete ? ` ${t("clinician.banner.incomplete")}` : "";
  const denied = current.map(({ id }) => chart.denials.get(id));
  if (!current.length) return { text: t("clinician.banner.none_seen") + caveat, tone: "warning" };
  const calm = isIncomplete ? "warning" : "";
  if (denied.every((kind) => kind === "any")) {
    // Another author may have recorded one, even under this hospital's ID.
    const scope = chart.access.includes("partial") ? "none_known_here" : "none_known";
    return { text: t(`clinician.banner.${scope}`) + caveat, tone: calm };
  }
  const real = current.filter(({ id }) => !chart.denials.has(id));
  const names = [...new Set(mostUrgentFirst(real.length ? real : current))];
  const more = names.splice(ALLERGIES_IN_BANNER).length;
  if (more) names.push(t("clinician.banner.more", { count: more }));
  const line = t("clinician.banner.allergies", { names: listed(names) });
  return { text: line + caveat, tone: denied.every(Boolean) ? calm : "bad" };
}

/** @param {{session: Session, patient: string, chart: Chart, items: Item[]}} props */
function Contents({ session, patient, chart, items }) {
  const { resources, purpose, total } = chart;
  /** @param {string} path */
  const get = (path) => session.get(`/fhir/R4/${path}`, { headers: { "Purpose-Of-Use": purpose } });
  // A link must not make another patient's entry appear in this record.
  const owners = useMemo(() => new Set(resources.map(({ id }) => patientOf(id))), [resources]);
  /** @param {string} id @param {string} [version] */
  async function read(id, version) {
    if (!owners.has(patientOf(id))) return null;
    return get(`Binary/${id}${version ? `/_history/${version}` : ""}?_format=json`);
  }
  /** @param {string} id */
  const ifErased = (id) =>
    get(`Medication/${id}`).then(
      () => [],
      // After any other error, the entry says that its medicine's name is not available.
      (error) => (error.code === "record.erased" ? [id] : []),
    );
  const { data: erased } = useLoad(async () => {
    if (total) return undefined;
    const present = new Set(resources.map(({ id }) => id));
    const named = new Set(resources.filter((it) => it.medicationReference).map(medicineIdOf));
    const missing = [...named].filter((id) => owners.has(patientOf(id)) && !present.has(id));
    if (!missing.length) return undefined;
    return new Set((await Promise.all(missing.map(ifErased))).flat());
  }, [resources]);
  const label = t("cases.patient", { id: shortId(patient) });
  return html`<${BinaryReader.Provider} value=${read}>
    <${RecordView}
      ...${{ label, items, total, Entry, read, erased }}
      isBrief
      essentials=${ESSENTIALS}
      beside=${html`<${ResultsTable} ...${{ items, label }} />`}
    />
  <//>`;
}

/**
 * Reads a chart. `load` has the pages so far, even if a later one fails, or null if access is
 * denied. `whole` is the outcome of reading all pages.
 * @param {Session} session @param {string} patient @param {boolean} isUrgent
 */
function useChart(session, patient, isUrgent) {
  const [soFar, setSoFar] = useState(/** @type {Chart | undefined} */ (undefined));
  const isShown = useRef(true);
  useEffect(() => () => void (isShown.current = false), []);
  /** @param {string} purpose @returns {Promise<Chart | null>} */
  async function readFor(purpose) {
    /** @param {Found} found */
    function show(found) {
      setSoFar({ ...found, purpose });
      return isShown.current;
    }
    try {
      return { ...(await everything(session, patient, purpose, show)), purpose };
    } catch (error) {
      if (error instanceof Problem && error.code.startsWith("access.denied")) return null;
      throw error;
    }
  }
  const whole = useLoad(async () => {
    const chart = await readFor(isUrgent ? "ETREAT" : "TREAT");
    if (chart || isUrgent) return chart;
    // During an emergency, its summary is the record for whoever has no other access.
    const { open } = await loadEmergency(session, patient);
    return open ? readFor("ETREAT") : null;
  });
  const isPartlyRead = soFar && !("data" in whole);
  return { whole, load: isPartlyRead ? { data: soFar, reload: whole.reload } : whole };
}

/** @param {Session} session @param {Chart} chart @returns {Item[]} */
function itemsOf(session, { resources, described }) {
  const retired = new Set(described.filter(({ merged }) => merged).map((it) => it.resource.id));
  return resources.map((resource) => {
    const [, member] = text(resource, "meta.source").split("urn:medlock:organization:");
    const author = member ? session.nameOf(member) : t("fhir.the_patient");
    const item = itemOf(resource.id, author, Date.parse(resource.meta.lastUpdated), resource);
    return retired.has(resource.id) ? { ...item, isRetired: true } : item;
  });
}

/** @param {{item: Item}} props */
const Entry = ({ item: { resource, author } }) =>
  html`<${Resource} resource=${resource} source=${t("patient.record.source", { author })} />
    <${Files} resource=${resource} read=${useContext(BinaryReader)} />`;
