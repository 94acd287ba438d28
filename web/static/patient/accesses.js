/** Shows a patient's access log. Looks are grouped by day, and people come before software. */

import { titleOf } from "../lib/fhir.js";
import { Button, Details, Field, Form, html } from "../lib/ui.js";
import { date, dateTime, listed, t, time } from "../lib/i18n.js";
import { looksIn } from "../lib/looks.js";
import { ChangeNotice } from "./change-notice.js";
import { inForce, partsInWords, purposesInWords, readerInWords, revocations } from "./consents.js";
import { EmergencyNotice, emergenciesOf } from "./emergency-notice.js";
import { entriesOf } from "./entries.js";
import { withDrugNames } from "./drug-names.js";
import { partsOf, withEmptyParts } from "./parts.js";
import { Note, Reveal, patientPage } from "./frame.js";
import { shortNumber } from "./patient.js";
/** @import {BodyProps, View} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

const PAGE_SIZE = 200;
const TITLES_SHOWN = 5;
/** The number of log pages requested for each patient. @type {Map<string, number>} */
const pagesWanted = new Map();

export default patientPage({
  name: "accesses",
  permission: "consent",
  load,
  answer({ accesses, names }) {
    const readers = accesses.map(({ reader }) => {
      const { kind, organization, name } = reader;
      if (kind === "app")
        return names[name] ? readerInWords(reader, names[name]) : t("patient.accesses.an_app");
      if (!organization && names[name]) return names[name];
      return organization ?? t(`patient.accesses.${kind === "proxy" ? "a_proxy" : "a_person"}`);
    });
    const who = [...new Set(readers)];
    const wasFound = accesses.some(({ access }) => access.basis === "discovery");
    return t(wasFound ? "patient.accesses.answer_found" : "patient.accesses.answer", {
      count: who.length,
      who: listed(who),
      date: date(accesses.at(-1)?.logged_ms ?? 0),
    });
  },
  Body,
});

/** @param {Patient} patient */
async function load(patient) {
  const [{ accesses, hasMore }, consents, emergencies, entries, changes] = await Promise.all([
    logOf(patient),
    patient.listAll("consents"),
    emergenciesOf(patient),
    entriesOf(patient).then((entries) => withDrugNames(patient, entries)),
    patient.changes(),
  ]);
  const names = await patient.names(accesses);
  // A trusted person's name is stored under one ID, but they also read the linked ones.
  const byPeople = accesses.filter(({ reader }) => !reader.organization);
  for (const reads of Map.groupBy(byPeople, ({ access }) => access.actor).values()) {
    const name = reads.find(({ reader }) => reader.name)?.reader.name;
    for (const { reader } of reads) reader.name = name;
  }
  const signers = [
    ...consents.map(({ consent }) => consent.mandate?.proxy),
    ...accesses.map(({ dispute }) => dispute?.disputed_by),
  ];
  return {
    accesses,
    hasMore,
    consents,
    emergencies,
    changes,
    names,
    labels: new Map(entries.map(({ id, label }) => [id, label])),
    parts: await withEmptyParts(patient, await partsOf(patient, entries)),
    signerName: await patient.signerNames(signers),
  };
}

/** Returns the accesses by everyone except the patient. @param {Patient} patient */
async function logOf(patient) {
  const accesses = [];
  let after = "";
  let pages = pagesWanted.get(patient.id) ?? 1;
  do {
    const page = await patient.accesses(PAGE_SIZE, after);
    accesses.push(...page.items.filter(({ access }) => access.actor !== patient.id));
    after = page.next ?? "";
  } while (after && (--pages > 0 || !accesses.length));
  return { accesses, hasMore: Boolean(after) };
}

/** @param {any[]} items @param {(item: any) => string} keyOf */
const groupedBy = (items, keyOf) => [...Map.groupBy(items, keyOf)];

/** @param {BodyProps<typeof load>} props */
function Body({ data, view }) {
  const { patient, done } = view;
  /** @param {any[][]} looks */
  const rank = ([[{ reader }]]) => Number(["service", "app"].includes(reader.kind));
  /** @param {any[][]} ofDay */
  const lines = (ofDay) =>
    groupedBy(ofDay, ([{ access }]) =>
      [access.actor, access.user, access.purpose, access.contents.length > 0].join(),
    )
      .sort(([, a], [, b]) => rank(a) - rank(b))
      .map(([key, looks]) => html`<${Line} key=${key} ...${{ looks, data, view }} />`);
  const newestFirst = looksIn(data.accesses)
    .map((look) => look.reverse())
    .sort(([a], [b]) => b.logged_ms - a.logged_ms);
  function showEarlier() {
    pagesWanted.set(patient.id, (pagesWanted.get(patient.id) ?? 1) + 1);
    return done("");
  }
  return html`
    ${groupedBy(newestFirst, ([latest]) => date(latest.logged_ms)).map(
      ([day, ofDay]) =>
        html`<section class="card" key=${day}>
          <h2>${day}</h2>
          <ul class="list">
            ${lines(ofDay)}
          </ul>
        </section>`,
    )}
    ${data.hasMore && html`<${Button} kind="secondary" action=${showEarlier}>${t("patient.earlier")}<//>`}
    ${data.emergencies.map((listed) => html`<${EmergencyNotice} key=${listed.id} patient=${patient} ...${listed} />`)}
    ${data.changes.map((each) => html`<${ChangeNotice} key=${each.id} view=${view} ...${each} />`)}
    <p class="muted">${t("patient.accesses.footnote")}</p>
  `;
}

/**
 * Shows one reader's looks on one day, for one purpose. Looks and their reads are newest first.
 * @param {BodyProps<typeof load> & {looks: any[][]}} props
 */
function Line({ looks, data, view }) {
  const { patient, done } = view;
  const reads = looks.flat();
  const [{ access, reader, logged_ms }] = reads;
  const deferred = reads.map((each) => each.access.deferred).find((each) => each && !each.repeats);
  // If a misfiled record was moved here, only the patient it was logged for can dispute it.
  /** @param {any} read */
  const isOwn = ({ id, owner = patient.id }) => id.startsWith(owner);
  const undisputed = looks
    .map((look) => look.filter(isOwn))
    .filter((look) => look.length && !look.some(({ dispute }) => dispute))
    .map((look) => look.find((read) => read.access.flagged) ?? look[0]);
  // An app has none of its hospital's permissions, so disconnecting it must leave them alone.
  const isApp = reader.kind === "app";
  const theirs = inForce(data.consents, "permit").filter(({ grantee }) =>
    grantee.clinician
      ? grantee.clinician === access.actor
      : grantee.organization === access.organization && !isApp,
  );
  async function stop() {
    await patient.session.submit(revocations(theirs));
    await done(t(`patient.permissions.${isApp ? "app" : "permit"}.ended`));
  }
  async function block() {
    await patient.session.submit([await patient.grant("deny", access.actor)]);
    await done(t("patient.permissions.blocked"));
  }
  const isBlocked = inForce(data.consents, "deny").some(
    ({ grantee }) => grantee.clinician === access.actor,
  );
  const buttons = [
    reads.some((read) => read.access.basis === "consent") &&
      theirs.length > 0 &&
      theirs.every(patient.mayRevoke) &&
      html`<${Button} action=${stop}
        >${t(isApp ? "patient.permissions.app.end" : "patient.accesses.stop")}<//
      >`,
    reader.kind === "clinician" &&
      !isBlocked &&
      html`<${Button} kind="secondary" action=${block}>${t("patient.accesses.block")}<//>`,
  ];
  const remedies = undisputed.length
    ? html`<${Reveal}
        label=${t("patient.dispute.open")}
        form=${(/** @type {() => void} */ close) => html`<${DisputeForm} reads=${undisputed} ...${{ view, close }} />`}
        >${buttons}<//
      >`
    : buttons.some(Boolean) && html`<div class="actions">${buttons}</div>`;
  /** @param {any} read */
  function grounds(read) {
    const cited = data.consents.find(({ id }) => id === read.access.cited)?.consent;
    const who = data.signerName(cited?.mandate?.proxy);
    let right = read.access.basis;
    if (cited) right = cited.by_staff?.kind ?? (who ? "proxy_consent" : "dated_consent");
    if (!isOwn(read)) right = "moved";
    if (read.access.flagged) right = "flagged";
    const values = { who, date: date(cited?.granted_ms ?? 0), number: shortNumber(access.actor) };
    return t(`patient.accesses.rights.${right}`, values);
  }
  return html`<li class="access">
    <h3>${readerInWords(reader, data.names[reader.name])}</h3>
    ${reads.some((read) => read.access.basis === "emergency") && html`<span class="badge bad">${t("patient.accesses.emergency")}</span>`}
    <p>
      ${t("patient.accesses.when", { count: looks.length, time: time(logged_ms), purposes: purposesInWords([access.purpose]) })}
    </p>
    <${Titles} titles=${titlesOf(patient, reads, data)} />
    <p class=${reads.some((read) => read.access.flagged) ? "notice warning" : "muted"}>
      ${[...new Set(reads.map(grounds))].join(" ")}${" "}
      ${deferred && t("patient.accesses.deferred", { time: dateTime(deferred.accessed_ms) })}
    </p>
    ${reads.filter(isOwn).map(({ id, dispute, owner }) => dispute && html`<${Dispute} key=${id} who=${data.signerName(dispute.disputed_by)} ...${{ patient, dispute, owner }} />`)}
    ${patient.may("consent") && remedies && html`<div class="no-print"><${Details} summary=${t("patient.accesses.what_to_do")}>${remedies}<//></div>`}
  </li>`;
}

/** @param {Patient} patient @param {any[]} reads @param {BodyProps<typeof load>["data"]} data */
function titlesOf(patient, reads, { labels, parts }) {
  const whole = reads
    .filter(({ access }) => !access.records.length && access.contents.length)
    .map(({ id, access }) =>
      t("patient.accesses.whole", {
        part: partsInWords([patient.ownCategory(access.contents[0].category, id)], parts),
      }),
    );
  const records = [...new Set(reads.flatMap(({ access }) => access.records))];
  const known = records.flatMap((id) => labels.get(id) ?? []).map(titleOf);
  const count = records.length - known.length;
  return [
    ...new Set([...whole, ...known]),
    ...(count ? [t("patient.accesses.unknown", { count })] : []),
  ];
}

/** @param {{titles: string[]}} props */
function Titles({ titles }) {
  /** @param {string[]} some */
  const list = (some) =>
    html`<ul>
      ${some.map((title) => html`<li>${title}</li>`)}
    </ul>`;
  const more = titles.slice(TITLES_SHOWN);
  return html`${list(titles.slice(0, TITLES_SHOWN))}
  ${more.length > 0 && html`<${Details} summary=${t("patient.accesses.more", { count: more.length })}>${list(more)}<//>`}`;
}

/** @param {{patient: Patient, dispute: any, owner: string, who: string}} props */
const Dispute = ({ patient, dispute, owner, who }) =>
  html`<div class="notice warning">
    <p>
      ${t(who ? "patient.dispute.reported_by" : "patient.dispute.reported", { who, date: date(dispute.disputed_ms) })}
    </p>
    <${Note} patient=${patient} owner=${owner} hash=${dispute.note} />
    <p>
      ${dispute.outcome ? t(`patient.outcomes.${dispute.outcome}`) : t("patient.dispute.waiting")}
    </p>
    <${Note} patient=${patient} owner=${owner} hash=${dispute.resolution} />
  </div>`;

/** A note has at most 32 recipients, and up to three of them are people. */
const REVIEWERS_MAX = 29;

/**
 * Returns the members that may decide on a report, as in `may_review` in `ledger/authority.py`. No
 * hospital judges its own reads, so any other one may, starting with the card's.
 * @param {View["patient"]} patient @param {any} read
 */
async function reviewersOf(patient, { owner, access }) {
  const { session } = patient;
  const home = await patient.hospital(owner);
  /** @param {string[]} roles */
  const having = (...roles) =>
    session.members.filter(({ role }) => roles.includes(role)).map(({ id }) => id);
  const members = [home, ...having("regulator")];
  const accused = access.organization && session.actingFor(access.organization);
  if (accused === home || !session.actingFor(home))
    members.push(await patient.hospital(), ...having("hospital", "clinic"));
  return [...new Set(members)].slice(0, REVIEWERS_MAX);
}

/** @param {{reads: any[], view: View, close: () => void}} props */
function DisputeForm({ reads, view: { patient, done }, close }) {
  /** @param {{access?: string, noteText: string}} values */
  async function send({ access = reads[0].id, noteText }) {
    const read = reads.find(({ id }) => id === access);
    const readers = await reviewersOf(patient, read);
    await patient.submitWithNote({ type: "access.dispute", access }, noteText, readers, read.owner);
    close();
    await done(t("patient.dispute.done"));
  }
  return html`<${Form} submit=${t("patient.dispute.submit")} action=${send} cancel=${close}>
    ${
      reads.length > 1 &&
      html`<${Field}
        label=${t("patient.dispute.which")}
        name="access"
        options=${reads.map(({ id, logged_ms }) => [id, date(logged_ms, { timeStyle: "medium" })])}
      />`
    }
    <${Field}
      type="textarea"
      name="noteText"
      label=${t("patient.dispute.why")}
      hint=${t("patient.dispute.hint")}
    />
  <//>`;
}
