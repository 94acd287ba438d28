/** Shows a patient's record and offers it for download. */

import { useState } from "preact/hooks";
import { fromUtf8 } from "../lib/bytes.js";
import { ownNode } from "../lib/node.js";
import { Button, download, html } from "../lib/ui.js";
import { listed, t } from "../lib/i18n.js";
import { RecordView } from "../record/view.js";
import { authorOf, openEntry, wholeRecordOf } from "./entries.js";
import { patientPage } from "./frame.js";
import { Opened } from "./opened.js";
import { printEntries } from "./print.js";
/** @import {ViewProps} from "../record/summary.js" */
/** @import {Entry} from "./entries.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

export default patientPage({
  name: "record",
  permission: "read",
  load: wholeRecordOf,
  answer(entries, patient) {
    if (!entries.length && patient.session.hasUsedCopy) return t("patient.record.empty_copy");
    return t(`patient.record.${patient.isLimited ? "answer_part" : "answer"}`, {
      count: entries.length,
      authors: listed([...new Set(entries.map((entry) => authorOf(patient, entry)))]),
    });
  },
  Body,
});

/** @param {BodyProps<typeof wholeRecordOf>} props */
function Body({ data: listed, view: { patient, done } }) {
  const [isFlat, setFlat] = useState(false);
  /** @param {Entry[]} entries */
  async function save(entries) {
    await patient.confirm();
    const { text, leftOut } = await bundleOf(patient, entries);
    download("medlock-record.json", text, "application/fhir+json");
    await done(t("patient.record.saved", { count: leftOut }));
  }
  async function printAll() {
    await patient.confirm();
    setFlat(true);
    // On a phone, `print` returns before the page has been laid out for printing.
    addEventListener("afterprint", () => setFlat(false), { once: true });
    await printEntries();
  }
  /** @param {ViewProps} props */
  const show = (props) =>
    html`<${RecordView} ...${props} isFlat=${isFlat}>
      <div class="actions">
        <${Button} kind="secondary" action=${() => save(props.items.map((item) => item.entry))}
          >${t("patient.record.download")}<//
        >
        <${Button} kind="secondary" action=${printAll}>${t("patient.print")}<//>
      </div>
      <p class="muted">${t("patient.record.footnote")}</p>
    <//>`;
  return listed.length > 0 && html`<${Opened} ...${{ patient, listed, show }} />`;
}

/**
 * Returns a FHIR Bundle and the number of omitted entries. The JSON is joined as text, because
 * parsing it would turn the FHIR decimal 1.10 into 1.1.
 * @param {Patient} patient @param {Entry[]} entries
 */
async function bundleOf(patient, entries) {
  /** @type {Map<string, string>} */
  const resources = new Map();
  for (const entry of entries) {
    const opened = await openEntry(patient, entry).catch(() => null);
    if (!opened?.resource) continue;
    const { id, resourceType } = opened.resource;
    const text = fromUtf8(opened.raw);
    // A gateway stores a resource without its ID and refers to it by the record ID. The command
    // line stores it unchanged, usually with UUID references.
    const name = typeof id === "string" ? id : entry.id;
    const url = UUID.test(name)
      ? `urn:uuid:${name}`
      : new URL(`${ownNode()}/fhir/R4/${resourceType}/${name}`, location.href).href;
    resources.set(
      resources.has(url) ? `urn:uuid:${crypto.randomUUID()}` : url,
      id === undefined ? text.replace("{", `{"id":"${name}",`) : text,
    );
  }
  const items = [...resources].map(
    ([url, text]) => `{"fullUrl":${JSON.stringify(url)},"resource":${text}}`,
  );
  const entry = items.length ? `,"entry":[\n${items.join(",\n")}\n]` : "";
  return {
    text: `{"resourceType":"Bundle","type":"collection"${entry}}\n`,
    leftOut: entries.length - items.length,
  };
}
