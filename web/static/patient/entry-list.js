/** Lists entries by type. Labels suffice for sorting, so each entry is decrypted when shown. */

import { useState } from "preact/hooks";
import { fromBase64url } from "../lib/bytes.js";
import { shortId } from "../lib/cases.js";
import { Resource, filesOf, grouped, titleOf } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Button, Failure, Loaded, download, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { authorOf, openEntry } from "./entries.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

const SHOWN_FIRST = 10;
const SHOWN_MORE = 50;
/** The media type is untrusted, so only safe file extensions are used. */
const EXTENSIONS = new Map([
  ["application/pdf", "pdf"],
  ["application/dicom", "dcm"],
  ["image/jpeg", "jpg"],
  ["image/png", "png"],
  ["text/plain", "txt"],
]);

/**
 * Lists entries, with unreadable ones first because one could be an allergy.
 * @param {{patient: Patient, entries: Entry[], isWhole: boolean}} props
 */
export function EntryList({ entries, ...props }) {
  const failed = entries.filter((entry) => entry.error);
  const groups = grouped(
    entries.filter((entry) => !entry.error),
    (entry) => entry.label.kind,
  );
  if (failed.length) groups.unshift({ heading: t("patient.record.failed"), items: failed });
  return groups.map((group) => html`<${Group} key=${group.heading} ...${group} ...${props} />`);
}

/** @param {{patient: Patient, heading: string, items: Entry[], isWhole: boolean}} props */
function Group({ patient, heading, items, isWhole }) {
  const [count, setCount] = useState(SHOWN_FIRST);
  const shown = isWhole ? items : items.slice(0, count);
  return html`<section class="card entries">
    <h2>${heading}</h2>
    <ul class="list">
      ${shown.map((entry) => html`<li key=${entry.id}><${OpenedEntry} ...${{ patient, entry }} /></li>`)}
    </ul>
    ${
      shown.length < items.length &&
      html` <p class="muted">
          ${t("patient.record.shown", { shown: shown.length, all: items.length })}
        </p>
        <${Button} kind="secondary" action=${() => setCount(count + SHOWN_MORE)}
          >${t("patient.earlier")}<//
        >`
    }
  </section>`;
}

/** @param {{patient: Patient, entry: Entry}} props */
export function OpenedEntry({ patient, entry }) {
  // A file can be very large, so it is fetched only when the user saves it.
  const isSkipped = entry.error || entry.label.kind === "Binary";
  const load = useLoad(
    async () => (isSkipped ? null : (await openEntry(patient, entry)).resource),
    [entry.record.content.ciphertext, isSkipped],
  );
  const { writer, record } = entry;
  const names = useLoad(() => patient.names([writer.name]), [writer.name]);
  const source = t(`patient.record.${writer.kind === "clinician" ? "source_person" : "source"}`, {
    author: authorOf(patient, entry),
    person:
      names.data?.[writer.name] ?? t("patient.record.clinician", { id: shortId(record.actor) }),
  });
  const save = html`<${Button} kind="link" action=${() => saveFiles(patient, entry)}
    >${t("patient.record.save_file")}<//
  >`;
  if (load.data)
    return html`<${Resource}
        resource=${load.data}
        source=${source}
      />${filesOf(load.data).length > 0 && save}`;
  return html`<div class="resource">
    <h3>${titleOf(entry.label)}</h3>
    <p class="muted">${date(entry.record.timestamp_ms)} · ${source}</p>
    ${entry.error ? html`<${Failure} error=${entry.error} />` : html`<${Loaded} load=${load}>${save}<//>`}
  </div>`;
}

/** @param {Patient} patient @param {Entry} entry */
async function saveFiles(patient, entry) {
  const { raw, resource } = await openEntry(patient, entry);
  const name = `medlock-${entry.id.slice(-6)}`;
  const files = filesOf(resource);
  if (!files.length) download(`${name}.bin`, raw);
  try {
    for (const { type, data } of files)
      download(`${name}.${EXTENSIONS.get(type.split(";")[0]) ?? "bin"}`, fromBase64url(data));
  } catch (cause) {
    throw new Problem("content.does_not_open", { cause });
  }
}

/** Prints once every entry on the page has opened or failed. */
export async function printEntries() {
  do await new Promise((resolve) => setTimeout(resolve, 100));
  while (document.querySelector("main [aria-busy]"));
  print();
}
