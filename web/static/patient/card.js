/** Shows the emergency card's code and the entries that it opens. */

import { generate } from "lean-qr";
import { cardCode } from "../lib/card.js";
import { encryptionKey } from "../lib/hpke.js";
import { QrCode } from "../lib/qr.js";
import { emergencySummary } from "../lib/records.js";
import { Button, Details, download, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { RecordView } from "../record/view.js";
import { summaryOf } from "./entries.js";
import { patientPage } from "./frame.js";
import { shortNumber } from "./patient.js";
import { Opened } from "./opened.js";
import { printEntries } from "./print.js";
/** @import {ViewProps} from "../record/summary.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

export default patientPage({
  name: "card",
  permission: "read",
  load,
  answer({ entries, isCovered }, { session }) {
    if (!isCovered) return t("patient.card.not_covered");
    if (!entries.length && session.hasUsedCopy) return t("patient.card.empty_copy");
    return t("patient.card.answer", { count: entries.length });
  },
  Body,
});

/** @param {Patient} patient */
async function load(patient) {
  const { session, id, appointment, categories } = patient;
  return {
    code: appointment
      ? (await session.get(`/v1/principals/${id}`)).card_code
      : await cardCode(id, await encryptionKey(session.wallet.encryptionKeys[0])),
    ...(await summaryOf(patient)),
    isCovered: !categories.length || categories.includes(await emergencySummary(id)),
  };
}

/** The card is only a part of the record. @param {ViewProps} props */
const show = (props) => html`<${RecordView} ...${props} isWhole=${false} isFlat />`;

/** @param {BodyProps<typeof load>} props */
function Body({ data: { code, entries, restricted }, view: { patient } }) {
  return html` <section class="notice bad emergency-card">
      <${QrCode} text=${code} label=${t("patient.card.code")} />
      <div>
        <h2>${t("patient.card.heading")}</h2>
        <p>${t("patient.card.scan")}</p>
        <p class="muted">${t("patient.card.number", { number: shortNumber(patient.id) })}</p>
        <div class="actions">
          <${Button} action=${() => savePicture(code)}>${t("patient.card.picture")}<//>
          <${Button} kind="secondary" action=${() => patient.confirm().then(printEntries)}
            >${t("patient.print")}<//
          >
        </div>
      </div>
    </section>
    ${restricted > 0 && !patient.appointment && html`<p class="notice warning no-print">${t("patient.card.restricted", { count: restricted })}</p>`}
    ${entries.length > 0 && html`<${Opened} listed=${entries} ...${{ patient, show }} />`}
    <div class="no-print">
      <p class="muted">${t("patient.card.footnote")}</p>
      <${Details}><code>${code}</code><//>
    </div>`;
}

/**
 * Saves a lock screen image, which leaves space for the clock and has no medical data.
 * @param {string} code
 */
async function savePicture(code) {
  const [width, height, side, top] = [1080, 2340, 656, 1150];
  const modules = document.createElement("canvas");
  generate(code).toCanvas(modules, { off: [255, 255, 255] });
  const picture = new OffscreenCanvas(width, height);
  const pen = /** @type {OffscreenCanvasRenderingContext2D} */ (picture.getContext("2d"));
  pen.fillStyle = "#15232a";
  pen.fillRect(0, 0, width, height);
  Object.assign(pen, {
    imageSmoothingEnabled: false,
    fillStyle: "#fff",
    font: "bold 64px system-ui",
    textAlign: "center",
  });
  pen.drawImage(modules, (width - side) / 2, top, side, side);
  pen.fillText(t("patient.card.heading"), width / 2, top - 60, 0.9 * width);
  download("medlock-card.png", await picture.convertToBlob(), "image/png");
}
