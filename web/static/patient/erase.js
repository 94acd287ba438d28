/** Explains erasure, sends the request, and shows which members have deleted their copies. */

import { useState } from "preact/hooks";
import { titleOf } from "../lib/fhir.js";
import { Choice, Choices, Field, Form, Table, href, html } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { partsInWords } from "./consents.js";
import { dayOf } from "../record/values.js";
import { entriesOf } from "./entries.js";
import { partsOf } from "./parts.js";
import { Note, patientPage } from "./frame.js";
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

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
    patient.list("holds"),
    entriesOf(patient),
    patient.hospital(),
  ]);
  const holds = placed.filter(({ hold }) => hold.lifted_ms === null);
  return {
    erasures: erasures.sort((a, b) => b.erasure.requested_ms - a.erasure.requested_ms),
    holds,
    entries,
    parts: await partsOf(patient, entries),
    hospital: patient.session.nameOf(hospital),
    state: stateOf(erasures, holds),
  };
}

/** Returns the erasure status of the whole record. @param {any[]} erasures @param {any[]} holds */
function stateOf(erasures, holds) {
  const statuses = erasures
    .filter(({ erasure }) => !erasure.category && !erasure.records.length)
    .map(({ erasure }) => erasure.status);
  if (statuses.includes("erased")) return "erased";
  if (holds.some(({ hold }) => !hold.category)) return "held";
  return statuses.some((status) => status !== "refused") ? "requested" : "possible";
}

/** @param {BodyProps<typeof load>} props */
function Body({ data, view }) {
  const { patient } = view;
  return html`
    ${data.holds.map(
      ({ id, hold }) =>
        html`<div class="notice warning" key=${id}>
          <p>
            ${t("patient.erase.hold", {
              who: patient.session.nameOf(hold.organization),
              parts: partsInWords(hold.category ? [hold.category] : [], data.parts),
            })}
          </p>
          <${Note} patient=${patient} hash=${hold.note} />
        </div>`,
    )}
    ${data.erasures.map((each) => html`<${Erasure} key=${each.id} ...${{ ...each, data, view }} />`)}
    ${["goes", "stays"].map(
      (part) =>
        html`<h2>${t(`patient.erase.${part}.heading`)}</h2>
          <p>${t(`patient.erase.${part}.text`)}</p>`,
    )}
    ${data.state === "possible" && patient.may("erasure") && html`<${RequestForm} key=${data.erasures.length} ...${{ data, view }} />`}
  `;
}

/** @param {BodyProps<typeof load> & {erasure: any, attestations: any[]}} props */
function Erasure({ erasure, attestations, data, view: { patient } }) {
  const label = data.entries.find(({ id }) => erasure.records.includes(id))?.label;
  const entry = label
    ? t("patient.erase.named_entry", { name: titleOf(label) })
    : t("patient.erase.an_entry");
  const what = erasure.records.length
    ? entry
    : partsInWords(erasure.category ? [erasure.category] : [], data.parts);
  const deleted = attestations.filter(({ attestation }) => attestation).length;
  return html`<section class="notice ${deleted === attestations.length ? "good" : ""}">
    <h2>${t("patient.erase.asked", { what, date: date(erasure.requested_ms) })}</h2>
    <p>
      ${t(`patient.erase.statuses.${erasure.status}`, { hospital: data.hospital, deleted, all: attestations.length })}
    </p>
    ${
      erasure.status === "erased" &&
      html`<${Table}
        titles=${[t("patient.erase.member"), t("patient.erase.deleted")]}
        rows=${attestations.map(({ organization, attestation }) => [
          patient.session.nameOf(organization),
          attestation ? dateTime(attestation.attested_ms) : t("patient.erase.not_yet"),
        ])}
      />`
    }
  </section>`;
}

/** @param {BodyProps<typeof load>} props */
function RequestForm({ data: { entries, parts }, view: { patient, done } }) {
  const [extent, setExtent] = useState("all");
  /** @type {Record<string, string[][]>} */
  const options = {
    record: entries.map(({ id, label, record }) => [
      id,
      `${titleOf(label)}, ${dayOf(label.date) || date(record.timestamp_ms)}`,
    ]),
    category: [...parts],
  };
  /** @param {{extent: string, category?: string, record?: string}} values */
  async function request({ category, record }) {
    await patient.session.submit([
      {
        type: "erasure.request",
        erasure: await patient.session.newId(patient.id),
        category,
        records: record ? [record] : [],
      },
    ]);
    await done(t("patient.erase.done"));
  }
  return html`<section class="card no-print">
    <h2>${t("patient.erase.heading")}</h2>
    <p><a href=${href("patient/record")}>${t("patient.erase.copy")}</a></p>
    <${Form} submit=${t("patient.erase.submit")} kind="danger" action=${request}>
      <div onChange=${(/** @type {any} */ event) => setExtent(event.target.value)}>
        <${Choices}
          legend=${t("patient.erase.what")}
          name="extent"
          options=${["record", "category", "all"].map((each) => [each, t(`patient.erase.extents.${each}`)])}
        />
      </div>
      ${
        extent in options &&
        html`<${Field}
          key=${extent}
          label=${t(`patient.erase.which.${extent}`)}
          name=${extent}
          required
          options=${[["", t("patient.choose")], ...options[extent]]}
        />`
      }
      <${Choice} name="sure" required label=${t("patient.erase.sure")} />
    <//>
  </section>`;
}
