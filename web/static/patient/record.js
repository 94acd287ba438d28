/** What is in my record? */

import { useState } from "preact/hooks";
import { fromUtf8 } from "../lib/bytes.js";
import { Button, download, html } from "../lib/ui.js";
import { listed, t } from "../lib/words.js";
import { authorOf, entriesOf, openEntry } from "./entries.js";
import { EntryList, printEntries } from "./entry-list.js";
import { patientPage } from "./frame.js";
/** @import {Entry} from "./entries.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

export default patientPage({
  name: "record",
  power: "read",
  load: entriesOf,
  answer: (entries, patient) =>
    t(`patient.record.${patient.categories.length ? "answer_part" : "answer"}`, {
      count: entries.length,
      authors: listed([...new Set(entries.map((entry) => authorOf(patient, entry)))]),
    }),
  Body,
});

/** @param {BodyProps<typeof entriesOf>} props */
function Body({ data: entries, view: { patient, done } }) {
  const [isWhole, setWhole] = useState(false);
  async function save() {
    const { text, leftOut } = await bundleOf(patient, entries);
    download("medlock-record.json", text, "application/fhir+json");
    await done(t("patient.record.saved", { count: leftOut }));
  }
  function printAll() {
    setWhole(true);
    return printEntries();
  }
  return (
    entries.length > 0 &&
    html` <div class="actions">
        <${Button} kind="secondary" action=${save}>${t("patient.record.download")}<//>
        <${Button} kind="secondary" action=${printAll}>${t("patient.print")}<//>
      </div>
      <${EntryList} ...${{ patient, entries, isWhole }} />
      <p class="muted">${t("patient.record.footnote")}</p>`
  );
}

/**
 * A FHIR Bundle, and how many entries are not in it. It is joined as text, because in FHIR 1.10 is
 * not 1.1.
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
    // A gateway seals a resource without its id, and refers to it by that of the record. A command
    // seals it as it came, where references are mostly UUIDs.
    const name = typeof id === "string" ? id : entry.id;
    const url = UUID.test(name)
      ? `urn:uuid:${name}`
      : new URL(`../fhir/R4/${resourceType}/${name}`, location.href).href;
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
