/** Shows one entry, and decrypts it if it is still encrypted. */

import { Resource, titleOf } from "../lib/fhir.js";
import { Button, Failure, Loaded, download, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { Files, LazyDocument } from "../record/files.js";
import { authorOf, entriesOf, openEntry } from "./entries.js";
import { shortNumber } from "./patient.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/** @param {{patient: Patient, entry: Entry}} props */
export function OpenedEntry({ patient, entry }) {
  // A file can be very large, so it is fetched only when the user opens it.
  const isSkipped = entry.error || entry.resource || entry.label.kind === "Binary";
  const { confirm } = patient;
  const open = () => confirm().then(() => openEntry(patient, entry));
  const load = useLoad(
    async () => (isSkipped ? null : (await open()).resource),
    [entry.record.content.ciphertext, isSkipped],
  );
  const { writer, record } = entry;
  const names = useLoad(() => patient.names([entry]), [writer.name]);
  const source = t(`patient.record.${writer.kind === "clinician" ? "source_person" : "source"}`, {
    author: authorOf(patient, entry),
    person:
      names.data?.[writer.name] ?? t("patient.record.clinician", { id: shortNumber(record.actor) }),
  });
  /** @param {string} id @param {string} [version] */
  async function read(id, version) {
    const [found] = id === entry.id ? [entry] : await entriesOf(patient, (it) => it.id === id);
    if (!found || (version && Number(version) !== found.record.version)) return null;
    return (await openEntry(patient, found)).resource;
  }
  const save = async () => download(`medlock-${entry.id.slice(-6)}.bin`, (await open()).raw);
  const file =
    entry.label.kind === "Binary"
      ? html`<${LazyDocument} file=${{ url: `Binary/${entry.id}` }} ...${{ read, confirm }} />`
      : html`<${Button} kind="link" action=${save}>${t("patient.record.save_file")}<//>`;
  const resource = entry.resource ?? load.data;
  const mark =
    entry.isRestricted &&
    html`<span class="badge no-print">${t("patient.record.restricted")}</span>`;
  if (resource)
    return html`<${Resource} ...${{ resource, source, mark }} /><${Files}
        ...${{ resource, read, confirm }}
      />`;
  return html`<div class="resource">
    <h3>${titleOf(entry.label)}</h3>
    ${mark}
    <p class="muted">${date(entry.record.timestamp_ms)} · ${source}</p>
    ${entry.error ? html`<${Failure} error=${entry.error} />` : html`<${Loaded} load=${load}>${file}<//>`}
  </div>`;
}
