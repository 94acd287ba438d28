/** Shows a patient's record to a clinician, with allergies and medications first. */

import { createContext } from "preact";
import { useContext, useEffect, useMemo, useRef, useState } from "preact/hooks";
import { patientOf, shortId } from "../lib/cases.js";
import { Resource } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Button, Details, Failure, Page, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Files } from "../record/files.js";
import { applies, itemOf } from "../record/summary.js";
import { all, text } from "../record/values.js";
import { RecordView } from "../record/view.js";
import { aboutPatient, everything } from "./patients.js";
import { Ask } from "./ask.js";
import { SEXES, inWords, leading } from "./person.js";
import { RecordWarnings, namedIn } from "./warnings.js";
/** @import {Session} from "../lib/session.js" */
/** @import {FileProps} from "../record/attachments.js" */
/** @import {Item} from "../record/summary.js" */
/** @import {Found, PatientProps} from "./patients.js" */

const BinaryReader = createContext(/** @type {FileProps["read"] | null} */ (null));

export default aboutPatient(Read);

/** `Frame` lets another page embed the record. @param {PatientProps & {Frame?: typeof Page}} props */
export function Read({ session, patient, query, Frame = Page }) {
  const isEmergency = query.purpose === "ETREAT";
  const purpose = isEmergency ? "ETREAT" : "TREAT";
  const { whole, load } = useRecord(session, patient, purpose);
  const resources = load.data && load.data.resources;
  const person = leading(patient, load.data?.described ?? []);
  // A clinician in a hurry must not take a name that a merge has retired for another person's.
  const retired = load.data?.described.filter(
    ({ merged }) => merged && isEmergency && !person.merged,
  );
  /** @param {any} resource */
  const isShown = ({ id }) => !retired?.some(({ resource }) => resource.id === id);
  const items = useMemo(
    () => resources?.filter(isShown).map((each) => itemFor(session, each)),
    [resources],
  );
  const sex = SEXES.slice(1).filter((known) => isEmergency && known === person.sex);
  const { allergies, medicines } = Object.groupBy(items?.filter(applies) ?? [], (it) => it.group);
  const causes = load.data?.causes ?? [];
  // What is missing may be an allergy, so an incomplete record must not count them.
  const isIncomplete = causes.length > 0;
  const answer = () =>
    resources
      ? t(isIncomplete ? "clinician.read.answer_incomplete" : "clinician.read.answer", {
          person: inWords(person, ...sex.map((known) => t(`clinician.desk.sexes.${known}`))),
          allergies: t("clinician.read.allergy_count", { count: allergies?.length ?? 0 }),
          medicines: t("clinician.read.medicine_count", { count: medicines?.length ?? 0 }),
        })
      : t("clinician.read.closed");
  /** @param {string} page */
  const link = (page, kind = "secondary") =>
    html`<a class="button ${kind}" href=${href(`clinician/${page}`, { patient })}
      >${t(`clinician.${page}.nav`)}</a
    >`;
  /** @param {string} id @param {string} [version] */
  async function readBinary(id, version) {
    // A link must not make another patient's file appear in this record.
    if (!resources?.some((each) => patientOf(each.id) === patientOf(id))) return null;
    const path = `/fhir/R4/Binary/${id}${version ? `/_history/${version}` : ""}?_format=json`;
    return session.get(path, { headers: { "Purpose-Of-Use": purpose } });
  }
  const outcome = whole.error instanceof Problem ? whole.error.document : {};
  const issues = [...(load.data?.issues ?? []), ...all(outcome, "issue")];
  const ask = html`<${Ask} session=${session} patient=${patient} />`;

  // The emergency link is outside the page content, so that it remains if reading fails.
  return html`
    <${Frame} title=${t("clinician.read.title")} answer=${answer} load=${load}>
      <${RecordWarnings} ...${{ session, causes, issues }} />
      ${query.card === "old" && html`<p class="notice warning">${t("clinician.read.old_card")}</p>`}
      ${load.data?.isPartial && !isEmergency && html`<p class="notice warning">${t("clinician.read.partial")}</p>`}
      ${
        resources &&
        html`<p class=${isEmergency ? "notice warning" : "muted"}>
          ${isEmergency ? t("clinician.read.logged_emergency") : t("clinician.read.logged")}
        </p>`
      }
    <//>
    ${namedIn(issues, "awaited-member").map((id) => html`<p class="notice bad">${t("clinician.read.awaited", { member: session.nameOf(id) })}</p>`)}
    ${namedIn(issues, "awaited-custodian").map((id) => html`<p class="notice warning">${t("clinician.read.awaited_custodian", { member: session.nameOf(id) })}</p>`)}
    <div class="actions">
      ${link("emergency", resources ? "secondary" : "danger")}
      ${resources && !isEmergency && [link("plan"), link("transfer"), link("repair"), query.home && link("join")]}
      ${resources === null && html`<${Button} kind="secondary" action=${load.reload}>${t("clinician.read.again")}<//>`}
    </div>
    ${
      resources === null &&
      html`<section class="card">
        <h2>${t("clinician.ask.title")}</h2>
        ${ask}
      </section>`
    }
    ${items && whole.error && html`<${Failure} error=${whole.error} retry=${whole.reload} />`}
    <${BinaryReader.Provider} value=${readBinary}>
      ${items && html`<${RecordView} label=${t("cases.patient", { id: shortId(patient) })} items=${items} total=${load.data?.total} Entry=${Entry} read=${readBinary} />`}
    <//>
    ${resources && html`<${Details} summary=${t("clinician.ask.more")}>${ask}<//>`}
  `;
}

/**
 * Reads a record. `load` has the pages so far, even if a later one fails, or null if access is
 * denied. `whole` is the outcome of reading all pages.
 * @param {Session} session @param {string} patient @param {string} purpose
 */
function useRecord(session, patient, purpose) {
  const [soFar, setSoFar] = useState(/** @type {Found | undefined} */ (undefined));
  const isShown = useRef(true);
  useEffect(() => () => void (isShown.current = false), []);
  /** @param {Found} found */
  function show(found) {
    setSoFar(found);
    return isShown.current;
  }
  const whole = useLoad(() =>
    everything(session, patient, purpose, show).catch((error) => {
      if (error instanceof Problem && error.code.startsWith("access.denied")) return null;
      throw error;
    }),
  );
  return {
    whole,
    load: soFar && !("data" in whole) ? { data: soFar, reload: whole.reload } : whole,
  };
}

/** @param {Session} session @param {any} resource */
function itemFor(session, resource) {
  const [, member] = text(resource, "meta.source").split("urn:medlock:organization:");
  const author = member ? session.nameOf(member) : t("fhir.the_patient");
  return itemOf(resource.id, author, Date.parse(resource.meta.lastUpdated), resource);
}

/** @param {{item: Item}} props */
const Entry = ({ item: { resource, author } }) =>
  html`<${Resource} resource=${resource} source=${t("patient.record.source", { author })} />
    <${Files} resource=${resource} read=${useContext(BinaryReader)} />`;
