/** Leads from a warning to the inbox entries that cause it. */

import { Details, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";

/** More links would push the record off the screen. */
const LINKS_MAX = 5;

/** @param {{ids: string[]}} props */
export function EntryLinks({ ids }) {
  /** @param {string} entry @param {number} index */
  const item = (entry, index) =>
    html`<li>
      <a href=${href("clinician/inbox", { entry })}
        >${t("clinician.inbox.open", { number: index + 1, count: ids.length })}</a
      >
    </li>`;
  const list = html`<ul class="list">
    ${ids.map(item)}
  </ul>`;
  if (ids.length <= LINKS_MAX) return list;
  return html`<${Details} summary=${t("clinician.inbox.several", { total: ids.length })}
    >${list}<//
  >`;
}
