/** Shows one entry, and decrypts it if it is still encrypted. */

import { fromBase64url } from "../lib/bytes.js";
import { Resource, filesOf, titleOf } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Button, Failure, Loaded, download, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { authorOf, openEntry } from "./entries.js";
import { shortNumber } from "./frame.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/** The media type is untrusted, so only safe file extensions are used. */
const EXTENSIONS = new Map([
  ["application/pdf", "pdf"],
  ["application/dicom", "dcm"],
  ["image/jpeg", "jpg"],
  ["image/png", "png"],
  ["text/plain", "txt"],
]);

/** @param {{patient: Patient, entry: Entry}} props */
export function OpenedEntry({ patient, entry }) {
  // A file can be very large, so it is fetched only when the user saves it.
  const isSkipped = entry.error || entry.resource || entry.label.kind === "Binary";
  const load = useLoad(
    async () => (isSkipped ? null : (await openEntry(patient, entry)).resource),
    [entry.record.content.ciphertext, isSkipped],
  );
  const { writer, record } = entry;
  const names = useLoad(() => patient.names([entry]), [writer.name]);
  const source = t(`patient.record.${writer.kind === "clinician" ? "source_person" : "source"}`, {
    author: authorOf(patient, entry),
    person:
      names.data?.[writer.name] ?? t("patient.record.clinician", { id: shortNumber(record.actor) }),
  });
  const save = html`<${Button} kind="link" action=${() => saveFiles(patient, entry)}
    >${t("patient.record.save_file")}<//
  >`;
  const resource = entry.resource ?? load.data;
  if (resource)
    return html`<${Resource} ...${{ resource, source }} />${filesOf(resource).length > 0 && save}`;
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
