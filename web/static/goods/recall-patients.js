/** Shows who got recalled goods. The organization's own gateway works out the whole answer. */

import { useState } from "preact/hooks";
import { EntryLinks } from "../clinician/inbox-links.js";
import { Samples } from "../lib/samples.js";
import { Field, Form, Table, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { pagesFor } from "../sections.js";
import { conditionText, goodsName, stepName, stockText } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/**
 * @typedef {{complete: boolean, patients: number, given: any[], recorded: any[], rejected: any[],
 *   unknown: number, unread: number, gaps: string[]}} Recipients
 */

/** The gateway is silent until it has logged every read, which can outlast the usual limit. */
const SEARCH_MS_MAX = 600_000;

/** @param {{session: Session, id: string, count: number, gaps: string[], onFound: (found: Recipients | null) => void}} props */
export function Patients({ session, id, count, gaps, onFound }) {
  const [found, setFound] = useState(/** @type {Recipients | null} */ (null));
  const { kind, organization } = session.wallet;
  // Another member's node would deny the search, but only after receiving the names.
  const maySearch =
    organization === session.network.member && ["clinician", "service"].includes(kind);

  /** @param {{names: string}} values */
  const search = async ({ names }) => {
    setFound(null); // An earlier answer must not stay green if this search fails.
    onFound(null);
    const answer = await session.get(`/v1/recalls/${id}/recipients`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ patients: names }),
      signal: AbortSignal.timeout(SEARCH_MS_MAX),
    });
    setFound(answer);
    onFound(answer);
  };

  return html`
    <h2>${t("goods.patients.title")}</h2>
    ${count > 0 && html`<p>${t("goods.patients.given", { count })}</p>`}
    <p>${t("goods.patients.records_hint")}</p>
    ${!maySearch && html`<p>${t("goods.patients.not_permitted")}</p>`}
    ${
      maySearch &&
      html`<${Form} submit=${t("goods.patients.search")} action=${search}>
        <${Field}
          type="textarea"
          name="names"
          rows="4"
          autocomplete="off"
          spellcheck=${false}
          label=${t("goods.patients.names")}
          hint=${t("goods.patients.hint")}
        />
        <${Samples} kind="recipients" name="names" />
      <//>`
    }
    <div aria-live="polite" class="recipients">
      ${found ? html`<${Answer} session=${session} found=${found} />` : html`<${Gaps} gaps=${gaps} />`}
    </div>
  `;
}

/** @param {{session: Session, found: Recipients}} props */
function Answer({ session, found }) {
  const { complete, patients, given, recorded, rejected, unknown, unread, gaps } = found;
  const hasInbox = pagesFor(session).some(({ path }) => path === "clinician/inbox");
  return html`
    <p class="notice ${complete ? "good" : "warning"}">
      ${t("goods.patients.found", { count: patients })}${" "}
      ${t(complete ? "goods.patients.complete" : "goods.patients.incomplete")}
    </p>
    ${unknown > 0 && warning(t("goods.patients.open", { count: unknown }))}
    ${unread > 0 && warning(t("goods.patients.unread", { count: unread }))}
    <${Gaps} gaps=${gaps} />
    ${hasInbox && rejected.length > 0 && html`<${EntryLinks} ids=${rejected.map(({ id }) => id)} />`}
    ${given.length > 0 && html`<${Doses} session=${session} doses=${given} />`}
    ${recorded.length > 0 && html`<${Recorded} patients=${recorded} />`}
  `;
}

/** @param {string} text */
const warning = (text) => html`<p class="notice warning">${text}</p>`;

/** @param {{gaps: string[]}} props */
const Gaps = ({ gaps }) => gaps.map((gap) => warning(t(`goods.patients.gaps.${gap}`)));

/** @param {string[]} cautions */
const notes = (cautions) =>
  cautions.map((caution) => html`<div>${t(`goods.patients.cautions.${caution}`)}</div>`);

/** @param {string} name */
const column = (name) => t(`goods.recall.columns.${name}`);

/** @param {{session: Session, doses: any[]}} props */
function Doses({ session, doses }) {
  const rows = doses.map(({ dispensing, predecessor, patient, why }) => [
    html`${patientText(patient, why, dispensing.cautions)}
    ${predecessor && html`<div>${t("goods.patients.of", { who: session.nameOf(predecessor) })}</div>`}
    ${notes(dispensing.cautions)}`,
    html`${dateTime(dispensing.event.event_time_ms)}
      <div>${stepName(dispensing.event)}</div>`,
    goodsName(dispensing.lot),
    amountText(dispensing),
  ]);
  const titles = ["patient", "when", "goods", "amount"].map(column);
  return html`<${Table} rows=${rows} titles=${titles} />`;
}

/** @param {string | null} patient @param {string | null} why @param {string[]} cautions */
function patientText(patient, why, cautions) {
  if (patient) return html`<strong>${patient}</strong>`;
  if (cautions.includes("no_patient")) return "";
  return t(why === "patients.no_match" ? "goods.patients.not_listed" : "goods.patients.unreadable");
}

/** @param {any} dispensing */
function amountText(dispensing) {
  const { disposition, conditions } = dispensing.event;
  const part = [disposition, ...conditions].find((each) => each === "partially_dispensed");
  return stockText(dispensing) + (part ? `, ${conditionText(part)}` : "");
}

/** @param {{patients: any[]}} props */
function Recorded({ patients }) {
  const rows = [];
  for (const { name, numbers, patient, records } of patients) {
    const who = [name, ...numbers].filter(Boolean).join(", ") || patient;
    for (const { cautions, is_new, written_ms, gtin, lot, serial } of records) {
      rows.push([
        html`<strong>${who}</strong> ${notes(cautions)} ${is_new && notes(["new"])}`,
        dateTime(written_ms),
        [gtin, lot, serial].filter(Boolean).join(", "),
      ]);
    }
  }
  const titles = [column("patient"), t("goods.patients.written"), column("goods")];
  return html`
    <p>${t("goods.patients.recorded", { count: patients.length })}</p>
    <${Table} rows=${rows} titles=${titles} />
  `;
}
