/** Explains erasure, sends the request, and shows which members have deleted their copies. */

import { useState } from "preact/hooks";
import { titleOf } from "../lib/fhir.js";
import { Choice, Choices, Field, Form, Table, href, html } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { partsInWords } from "./consents.js";
import { dayOf } from "../record/values.js";
import { entriesOf } from "./entries.js";
import { withDrugNames } from "./drug-names.js";
import { partsOf, withEmptyParts } from "./parts.js";
import { Note, Notes, patientPage } from "./frame.js";
/** @import {Entry} from "./entries.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

/** The ledger's limit on the entries that one request names. */
const ENTRIES_MAX = 16;

const isWhole = (/** @type {any} */ { erasure }) => !erasure.category && !erasure.records.length;
const isErased = (/** @type {any} */ { erasure }) => erasure.status === "erased";
const isOpen = (/** @type {any} */ { erasure, obstacle }) =>
  erasure.ended_ms === null && obstacle !== "void";

export default patientPage({
  name: "erase",
  permission: "erasure",
  load,
  answer: ({ state, hospital }) => t(`patient.erase.answers.${state}`, { hospital }),
  Body,
  isLive: true,
});

/** @param {Patient} patient */
async function load(patient) {
  const [erasures, placed, entries, hospital] = await Promise.all([
    patient.list("erasures"),
    patient.listAll("holds"),
    entriesOf(patient).then((entries) => withDrugNames(patient, entries)),
    patient.hospital(),
  ]);
  /** @param {string} id */
  const hospitalOf = (id) => patient.linkOf(id)?.organization ?? hospital;
  // Each of a hospital's merged IDs lists the holds of all of them.
  const holds = [...new Map(placed.map((listed) => [listed.id, listed])).values()]
    .filter(({ hold }) => hold.lifted_ms === null)
    .map((listed) => ({ ...listed, at: hospitalOf(listed.id) }));
  const hospitals = [hospital, ...patient.governed.map(({ id }) => hospitalOf(id))];
  erasures.sort((a, b) => b.erasure.requested_ms - a.erasure.requested_ms);
  const requests = [...Map.groupBy(erasures, ({ erasure }) => erasure.request).values()];
  const choices = await partsOf(patient, entries);
  return {
    requests,
    mayAsk: !erasures.some((part) => isWhole(part) && (part.complete || isOpen(part))),
    holds,
    entries,
    choices,
    parts: await withEmptyParts(patient, choices),
    hospital: patient.session.nameOf(hospital),
    state: stateOf(requests, holds, hospitals),
  };
}

/**
 * Returns the erasure status of the whole record. A hold covers only one of the `hospitals`' records.
 * @param {any[][]} requests @param {any[]} holds @param {string[]} hospitals
 */
function stateOf(requests, holds, hospitals) {
  const parts = requests.filter((each) => each.some(isWhole)).flat();
  if (parts.some(({ complete }) => complete)) return "erased";
  if (parts.some(isErased)) return "partly";
  const held = holds.filter(({ hold }) => !hold.category && !hold.author).map(({ at }) => at);
  if (hospitals.every((hospital) => held.includes(hospital))) return "held";
  if (held.length) return "held_partly";
  return parts.some(isOpen) ? "requested" : "possible";
}

/** @param {BodyProps<typeof load>} props */
function Body({ data, view }) {
  const { patient } = view;
  return html`
    ${data.holds.map(
      ({ id, hold, at }) =>
        html`<div class="notice warning" key=${id}>
          <p>
            ${t(`patient.erase.holds.${hold.author ? "own" : "all"}`, {
              who: patient.session.nameOf(hold.organization),
              hospital: patient.session.nameOf(at),
              parts: partsInWords(
                hold.category ? [patient.ownCategory(hold.category, id)] : [],
                data.parts,
              ),
            })}
          </p>
          <${Note} patient=${patient} owner=${id.slice(0, 32)} hash=${hold.note} />
        </div>`,
    )}
    ${data.requests.map((request) => html`<${Request} key=${request[0].erasure.request} ...${{ request, data, view }} />`)}
    ${["goes", "stays"].map(
      (part) =>
        html`<h2>${t(`patient.erase.${part}.heading`)}</h2>
          <p>${t(`patient.erase.${part}.text`)}</p>`,
    )}
    ${data.mayAsk && patient.may("erasure") && html`<${RequestForm} key=${data.requests.length} ...${{ data, view }} />`}
  `;
}

/**
 * Shows a request. It has a part for each of the person's IDs, and more if entries must be kept.
 * @param {BodyProps<typeof load> & {request: any[]}} props
 */
function Request({ request, data, view: { patient, done } }) {
  const { session } = patient;
  const [{ erasure: first, complete }] = request;
  const confirmations = confirmationsOf(request.filter(isErased));
  const deleted = confirmations.filter(({ atMs }) => atMs).length;
  const all = confirmations.length;
  // A later erasure of everything also completes a request that had to keep something.
  const remaining = request
    .filter((part) => !complete && !isErased(part))
    .map(({ erasure, obstacle, organization }) =>
      t(`patient.erase.statuses.${obstacle ?? erasure.status}`, {
        hospital: session.nameOf(organization),
      }),
    );
  const cancellations = request
    .filter(({ erasure }) => ["requested", "dividing"].includes(erasure.status))
    .map(({ id }) => ({ type: "erasure.cancel", erasure: id }));
  const isOwn = first.requested_by === session.wallet.principal;
  async function withdraw() {
    await session.submit(cancellations);
    await done(t("patient.erase.withdrawn"));
  }
  const notes = request
    .filter(({ erasure }) => erasure.note)
    .map(({ id, erasure }) => ({ hash: erasure.note, owner: id.slice(0, 32) }));
  const asked = { what: scopeInWords(patient, request, data), date: date(first.requested_ms) };
  const progress = all ? (complete ? "all" : "some") : "none";
  return html`<section class="notice ${progress === "all" && deleted === all ? "good" : ""}">
    <h2>${isOwn ? t("patient.erase.asked", asked) : t("patient.erase.asked_for_you", asked)}</h2>
    <p>${t(`patient.erase.progress.${progress}`, { deleted, all })}</p>
    ${[...new Set(remaining)].map((text) => html`<p>${text}</p>`)}
    <${Notes} patient=${patient} notes=${notes} />
    ${
      all > 0 &&
      html`<${Table}
        titles=${[t("patient.erase.member"), t("patient.erase.deleted")]}
        rows=${confirmations.map(({ member, atMs }) => [
          session.nameOf(member),
          atMs ? dateTime(atMs) : t("patient.erase.not_yet"),
        ])}
      />`
    }
    ${cancellations.length > 0 && (isOwn || !patient.appointment) && html`<${Form} kind="secondary" submit=${t("patient.erase.withdraw")} action=${withdraw} />`}
  </section>`;
}

/** Returns when each member had confirmed all of `parts`, or 0. @param {any[]} parts */
function confirmationsOf(parts) {
  const owed = parts.flatMap(({ attestations }) => attestations);
  return [...Map.groupBy(owed, (each) => each.organization)].map(([member, own]) => {
    const times = own.map(({ attestation }) => attestation?.attested_ms ?? 0);
    return { member, atMs: times.includes(0) ? 0 : Math.max(...times) };
  });
}

/** @param {Patient} patient @param {any[]} request @param {Awaited<ReturnType<typeof load>>} data */
function scopeInWords(patient, request, { entries, parts }) {
  const wide = request.find(({ erasure }) => !erasure.records.length);
  if (wide) {
    const { category } = wide.erasure;
    return partsInWords(category ? [patient.ownCategory(category, wide.id)] : [], parts);
  }
  const records = new Set(request.flatMap(({ erasure }) => erasure.records));
  const label = records.size === 1 && entries.find(({ id }) => records.has(id))?.label;
  return label
    ? t("patient.erase.named_entry", { name: titleOf(label) })
    : t("patient.erase.entries", { count: records.size });
}

/** @param {BodyProps<typeof load>} props */
function RequestForm({ data: { entries, choices }, view: { patient, done } }) {
  const [extent, setExtent] = useState("all");
  const [count, setCount] = useState(1);
  const [picked, setPicked] = useState(/** @type {Record<string, string>} */ ({}));
  /** @param {Entry} entry @returns {[string, string]} */
  const optionOf = ({ id, label, record }) => [
    id,
    `${titleOf(label)}, ${dayOf(label.date) || date(record.timestamp_ms)}`,
  ];
  /** @type {Record<string, string[][]>} */
  const options = { record: entries.map(optionOf), category: [...choices] };
  const fields = Array.from({ length: extent === "record" ? count : 1 }, (_, at) => extent + at);
  const chosen = new Set(fields.map((name) => picked[name]).filter(Boolean));
  /** @param {Entry} entry */
  const isChosen = ({ id, record }) =>
    chosen.has(id) || chosen.has(patient.ownCategory(record.content.category, id));
  const going = new Set(entries.filter(isChosen).map(({ id }) => id));
  const nameless = entries.filter(({ id, drug }) => drug && going.has(drug) && !going.has(id));

  /** The fields start empty again. @param {any} event */
  function chooseExtent(event) {
    setExtent(event.target.value);
    setPicked({});
  }

  /** @param {Record<string, string>} values @param {FormData} all */
  async function request(values, all) {
    const submitted = fields.map((name) => values[name]).filter(Boolean);
    const category = extent === "category" ? submitted[0] : undefined;
    const records = extent === "record" ? submitted : [];
    const named = [...new Set([...records, ...all.getAll("nameless")])].sort();
    /** @type {{category?: string, records: unknown[]}[]} */
    const scopes = extent === "record" ? [] : [{ category, records: [] }];
    while (named.length) scopes.push({ records: named.splice(0, ENTRIES_MAX) });
    const actions = scopes.map(async (scope) => {
      const erasure = await patient.session.newId(patient.id);
      return { type: "erasure.request", erasure, ...scope };
    });
    await patient.session.submit(await Promise.all(actions));
    await done(t("patient.erase.done"));
  }
  return html`<section class="card no-print">
    <h2>${t("patient.erase.heading")}</h2>
    <p><a href=${href("patient/record")}>${t("patient.erase.copy")}</a></p>
    <${Form} submit=${t("patient.erase.submit")} kind="danger" action=${request}>
      <div onChange=${chooseExtent}>
        <${Choices}
          legend=${t("patient.erase.what")}
          name="extent"
          options=${["record", "category", "all"].map((each) => [each, t(`patient.erase.extents.${each}`)])}
        />
      </div>
      ${
        extent in options &&
        fields.map(
          (name, at) =>
            html`<${Field}
              key=${name}
              label=${t(`patient.erase.which.${extent}`)}
              name=${name}
              required=${at === 0}
              onChange=${(/** @type {any} */ { target }) => setPicked((all) => ({ ...all, [name]: target.value }))}
              options=${[["", t("patient.choose")], ...options[extent]]}
            />`,
        )
      }
      ${extent === "record" && count < ENTRIES_MAX && html`<p><button type="button" class="secondary" onClick=${() => setCount(count + 1)}>${t("patient.erase.another")}</button></p>`}
      ${nameless.length > 0 && html`<${Choices} several key=${nameless.map(({ id }) => id).join()} name="nameless" legend=${t("patient.erase.nameless")} options=${nameless.map(optionOf)} />`}
      <${Choice} name="sure" required label=${t("patient.erase.sure")} />
    <//>
  </section>`;
}
