/** Proposes to merge two records of one person, or to separate the records of two people. */

import { useState } from "preact/hooks";
import { ifUnavailable, patientOf, useSuccess } from "../lib/cases.js";
import { describe } from "../lib/fhir.js";
import { Button, Choice, Choices, Form, Page, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import {
  BackToRecord,
  CorrectLink,
  PatientSearch,
  inChart,
  everything,
  identify,
} from "./patients.js";
import { remember } from "./banner.js";
import { inWords, leading } from "./person.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PatientProps} from "./patients.js" */

/** @typedef {{patient: string, person: string}} Person */
/** @typedef {{patient: string, numbers: string[]}} Named */
/** @typedef {{record: string, type: string | null, written_ms: number, named: Named[]}} Doubtful */
/** @typedef {Awaited<ReturnType<typeof loadRecord>>} Loaded */
/** @typedef {Loaded & {session: Session, other: Person, finish: (text: string) => unknown}} RepairProps */

export default inChart(Repair);

/** @param {PatientProps} props */
function Repair({ session, patient }) {
  const load = useLoad(() => loadRecord(session, patient));
  const [other, setOther] = useState(/** @type {Person | null} */ (null));
  const { notice, succeed } = useSuccess(load.reload);
  const chosen = useSuccess();
  /** @param {string} text */
  const finish = (text) =>
    succeed(`${text} ${t("clinician.repair.next")}`).then(() => setOther(null));
  const [doubtful, setDoubtful] = useState(/** @type {Doubtful[]} */ ([]));
  /** @param {Person} one */
  async function choose(one) {
    const found = await session.get(`/v1/gateway/patients/${patient}/doubtful/${one.patient}`);
    setDoubtful(found.records);
    setOther(one);
    return chosen.succeed(t("clinician.repair.chosen", one));
  }
  /** @param {string} id @param {string} person */
  const offer = (id, person) =>
    id === patient
      ? t("clinician.repair.this", { person })
      : html`<${Button} kind="link" action=${() => choose({ patient: id, person })}>${person}<//>`;
  /** @param {Loaded} loaded */
  const answer = ({ own, alike }) => t("clinician.repair.answer", { ...own, count: alike.length });

  return html`<${Page} title=${t("clinician.repair.title")} answer=${answer} load=${load}>
    ${(/** @type {Loaded} */ loaded) => html`
      ${loaded.pending.map((merge) => html`<p class="notice warning">${t("clinician.repair.pending", merge)}</p>`)}
      ${
        other
          ? html`${chosen.notice}
              <${Button} kind="link" action=${() => setOther(null)}
                >${t("clinician.repair.another")}<//
              >
              ${mayMerge(loaded, other.patient) && html`<${Merge} ...${{ ...loaded, session, other, finish }} />`}
              <${Separate} ...${{ ...loaded, session, other, finish, doubtful }} />`
          : html`${notice}
              ${loaded.corrections.map(
                (each) =>
                  html`<p class="card">
                    ${t("clinician.repair.corrected", { time: dateTime(each.time_ms) })}
                  </p>`,
              )}
              <h2>${t("clinician.repair.choose")}</h2>
              <ul class="list">
                ${loaded.alike.map((each) => html`<li>${offer(each.patient, each.person)}</li>`)}
              </ul>
              <p>${t("clinician.repair.search")}</p>
              <${PatientSearch} byRecord session=${session}>${offer}<//>`
      }
      <${CorrectLink} patient=${patient} />
      <${BackToRecord} patient=${patient} />
    `}
  <//>`;
}

/**
 * Loads the entries that this hospital wrote, because it cannot move others.
 * @param {Session} session @param {string} patient
 */
async function loadRecord(session, patient) {
  const [{ resources, described }, records, { duplicates, corrections }, pending] =
    await Promise.all([
      everything(session, patient),
      session.list(`/v1/patients/${patient}/records?limit=200`),
      session.get(`/v1/gateway/patients/duplicates?patient=${patient}`),
      loadPending(session, patient),
    ]);
  const ours = new Set(
    records
      .filter(({ record }) => record.organization === session.wallet.organization)
      .map(({ id }) => id),
  );
  const others = /** @type {any[]} */ (duplicates).map((each) =>
    each.patient === patient ? each.other : each.patient,
  );
  const person = leading(patient, described);
  remember(patient, { person });
  return {
    own: { patient, person: inWords(person) },
    merged: new Set(described.filter((it) => it.merged).map((it) => patientOf(it.resource.id))),
    pending,
    corrections: /** @type {{time_ms: number}[]} */ (corrections),
    movable: resources.filter(({ id }) => ours.has(id)),
    alike: await Promise.all(
      others.map(async (each) => ({ patient: each, person: await identify(session, each) })),
    ),
  };
}

/**
 * Loads the other records with which a merge has been proposed, in either direction.
 * @param {Session} session @param {string} patient
 */
async function loadPending(session, patient) {
  const changes = session.list(`/v1/patients/${patient}/identity-changes`);
  const pending = [];
  for (const { change } of await changes.catch(ifUnavailable([]))) {
    if (change.kind !== "merge" || !["proposed", "waiting"].includes(change.status)) continue;
    const [first, second] = change.patients;
    const other = first === patient ? second : first;
    pending.push({ patient: other, person: await identify(session, other) });
  }
  return pending;
}

/** @param {Loaded} loaded @param {string} other */
const mayMerge = ({ pending, merged }, other) =>
  !merged.has(other) && !pending.some(({ patient }) => patient === other);

/** @param {RepairProps} props */
function Merge({ session, own, other, finish }) {
  /** @param {{into: string}} values */
  async function merge({ into }) {
    const patient = into === own.patient ? other.patient : own.patient;
    await session.post("/v1/gateway/patients/merge", { patient, into });
    await finish(t("clinician.repair.merged"));
  }
  const options = [
    [own.patient, t("clinician.repair.this", own)],
    [other.patient, t("clinician.repair.chosen", other)],
  ];
  return html`<section class="card">
    <h2>${t("clinician.repair.one_person")}</h2>
    <p>${t("clinician.repair.merge_effect")}</p>
    <${Form} submit=${t("clinician.repair.merge")} action=${merge}>
      <${Choices} name="into" legend=${t("clinician.repair.into")} options=${options} />
    <//>
  </section>`;
}

/**
 * Describes an entry from the time of a mix-up, with the numbers that its writes named.
 * @param {Doubtful} doubtful @param {any} resource
 */
function describeDoubtful({ record, type, written_ms, named }, resource) {
  const title = resource ? describe(resource).title : (type ?? record);
  const entry = `${title} (${dateTime(written_ms)})`;
  if (!named.length) return t("clinician.repair.written_unknown", { entry });
  const people = named.flatMap(({ patient, numbers }) => (numbers.length ? numbers : [patient]));
  const numbers = people.map((number) => number.split("|").at(-1)).join(", ");
  return t("clinician.repair.written_under", { entry, numbers });
}

/** @param {RepairProps & {doubtful: Doubtful[]}} props */
function Separate({ session, own, other, movable, doubtful, finish }) {
  /** @param {unknown} _ @param {FormData} all */
  async function separate(_, all) {
    const records = all.getAll("records");
    const { moved, unclear } = await session.post("/v1/gateway/patients/separate", {
      patient: own.patient,
      other: other.patient,
      records,
    });
    const left = unclear.length
      ? ` ${t("clinician.repair.unclear", { count: unclear.length })}`
      : "";
    await finish(t("clinician.repair.moved", { count: moved.length }) + left);
  }
  const resources = new Map(movable.map((resource) => [resource.id, resource]));
  const here = doubtful.filter(({ record }) => record.startsWith(own.patient));
  const doubts = here.map((doubt) => [
    doubt.record,
    describeDoubtful(doubt, resources.get(doubt.record)),
  ]);
  const inDoubt = new Set(here.map(({ record }) => record));
  const options = movable
    .filter(({ id }) => !inDoubt.has(id))
    .map((resource) => [
      resource.id,
      `${describe(resource).title} (${dateTime(Date.parse(resource.meta.lastUpdated))})`,
    ]);
  const elsewhere = doubtful.length - here.length;
  return html`<section class="card">
    <h2>${t("clinician.repair.two_people")}</h2>
    <p>${t("clinician.repair.separate_effect")}</p>
    <${Form} kind="danger" submit=${t("clinician.repair.separate")} action=${separate}>
      ${doubts.length > 0 && html`<p>${t("clinician.repair.doubtful")}</p>`}
      ${elsewhere > 0 && html`<p>${t("clinician.repair.elsewhere", { count: elsewhere })}</p>`}
      <${Choices}
        several
        name="records"
        legend=${t("clinician.repair.which", other)}
        options=${[...doubts, ...options]}
      />
      <${Choice} name="sure" required label=${t("clinician.repair.sure")} />
    <//>
  </section>`;
}
