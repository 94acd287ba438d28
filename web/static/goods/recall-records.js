/** Lists the patients who received recalled goods according to the organization's own records. */

import { EntryLinks } from "../clinician/inbox-links.js";
import { pagesFor } from "../sections.js";
import { Table, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */
/**
 * @typedef {{patients: any[], unread: number, gaps: string[], rejected: string[]}} Recorded
 *   `rejected` has the inbox entries that may name the goods, if the user has an inbox.
 */

/** Searches the records, which logs a read of each. @param {Session} session @param {string} id */
export async function recordedPatients(session, id) {
  const pages = await session.pages(`/v1/recalls/${id}/records`);
  const hasInbox = pagesFor(session).some(({ path }) => path === "clinician/inbox");
  const rejected = pages.flatMap((page) => page.rejected).map((message) => message.id);
  return {
    patients: pages.flatMap((page) => page.items),
    unread: pages.reduce((sum, page) => sum + page.unread, 0),
    gaps: pages.flatMap((page) => page.gaps),
    rejected: hasInbox ? rejected : [],
  };
}

/** Says why a list of patients may be incomplete. @param {{gaps: string[]}} props */
export const Gaps = ({ gaps }) =>
  [...new Set(gaps)].map(
    (each) => html`<p class="notice warning">${t(`goods.patients.gaps.${each}`)}</p>`,
  );

/** @param {any} person @param {any} record */
function row({ name, numbers, patient }, record) {
  const notes = [...record.cautions, ...(record.is_new ? ["new"] : [])];
  return [
    html`<strong>${[name, ...numbers].filter(Boolean).join(", ") || patient}</strong>
      ${notes.map((each) => html`<div>${t(`goods.patients.cautions.${each}`)}</div>`)}`,
    dateTime(record.written_ms),
    [record.gtin, record.lot, record.serial].filter(Boolean).join(", "),
  ];
}

/** @param {Recorded} props */
export function RecordedPatients({ patients, unread, gaps, rejected }) {
  const rows = patients.flatMap((person) =>
    person.records.map((/** @type {any} */ record) => row(person, record)),
  );
  const titles = [
    t("goods.recall.columns.patient"),
    t("goods.patients.written"),
    t("goods.recall.columns.goods"),
  ];
  return html`
    <p class="notice">${t("goods.patients.recorded", { count: patients.length })}</p>
    ${unread > 0 && html`<p class="notice warning">${t("goods.patients.unread", { count: unread })}</p>`}
    <${Gaps} gaps=${gaps} />
    ${rejected.length > 0 && html`<${EntryLinks} ids=${rejected} />`}
    ${rows.length > 0 && html`<${Table} rows=${rows} titles=${titles} />`}
  `;
}
