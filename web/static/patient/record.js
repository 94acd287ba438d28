/** Shows a patient's record and offers it for download. */

import { useState } from "preact/hooks";
import { unreachable } from "../lib/problems.js";
import { Button, download, html } from "../lib/ui.js";
import { listed, t } from "../lib/i18n.js";
import { RecordView } from "../record/view.js";
import { authorOf, wholeRecordOf, withLabels } from "./entries.js";
import { patientPage } from "./frame.js";
import { Opened } from "./opened.js";
import { printEntries } from "./print.js";
import { RecordTiles, TILES } from "./tiles.js";
/** @import {ViewProps} from "../record/summary.js" */
/** @import {Entry} from "./entries.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

export default patientPage({
  name: "record",
  permission: "read",
  load,
  answer({ entries, count }, patient) {
    if (!entries.length && patient.session.hasUsedCopy) return t("patient.record.empty_copy");
    return t(`patient.record.${patient.isLimited ? "answer_part" : "answer"}`, {
      count,
      authors: listed([...new Set(entries.map((entry) => authorOf(patient, entry)))]),
    });
  },
  Body,
});

/** Lists the record. The details that a merge has replaced do not `count`. @param {Patient} patient */
async function load(patient) {
  const entries = await wholeRecordOf(patient);
  const retired = entries.filter(({ id }) => patient.isRetired(id));
  const replaced = (await withLabels(patient, retired)).filter((it) => it.label.kind === "Patient");
  return { entries, count: entries.length - replaced.length };
}

/** Returns the group that a tile on the home page has asked for, or "". */
function askedGroup() {
  const asked = new URLSearchParams(location.hash.split("?")[1]).get("only");
  return TILES.find((group) => group === asked) ?? "";
}

/** @param {BodyProps<typeof load>} props */
function Body({ data: { entries: listed }, view: { patient, done } }) {
  const [only, choose] = useState(askedGroup);
  const [isFlat, setFlat] = useState(false);
  /** @param {Entry[]} entries */
  async function save(entries) {
    await patient.confirm();
    const { bundleOf } = await import("./download.js").catch(unreachable);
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
    html`<${RecordView}
      ...${{ ...props, isFlat, only }}
      isBrief
      above=${html`<${RecordTiles} ...${{ only, choose }} />`}
    >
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
