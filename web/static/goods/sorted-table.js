/** A table that the user can sort by any column. */

import { useState } from "preact/hooks";
import { Table, html } from "../lib/ui.js";
import { language } from "../lib/i18n.js";
/** @import {ComponentChildren as Children} from "preact" */

/** @typedef {string | number | null} Key What a cell is sorted by. Null comes last. */
/** @typedef {{keys: Key[], cells: () => Children[]}} Row Cells after the last key do not sort. */

/** @param {{titles: string[], rows: Row[], limit?: number}} props `limit` applies after sorting. */
export function SortedTable({ titles, rows, limit }) {
  const [{ column, direction }, sortBy] = useState({ column: -1, direction: 1 });
  const collator = new Intl.Collator(language, { numeric: true });
  /** @param {Row} first @param {Row} second */
  function order(first, second) {
    const [a, b] = [first.keys[column], second.keys[column]];
    if (a === null || b === null) return Number(a === null) - Number(b === null);
    return direction * (typeof a === "string" ? collator.compare(a, String(b)) : a - Number(b));
  }
  /** @param {string} title @param {number} index */
  function head(title, index) {
    if (index >= rows[0].keys.length) return html`<th scope="col">${title}</th>`;
    const isSorted = index === column;
    const sort = () => sortBy({ column: index, direction: isSorted ? -direction : 1 });
    const state = direction > 0 ? "ascending" : "descending";
    return html`<th scope="col" aria-sort=${isSorted ? state : undefined}>
      <button type="button" onClick=${sort}>${title}</button>
    </th>`;
  }
  const shown = (column < 0 ? rows : rows.toSorted(order)).slice(0, limit);
  return html`<div class="sorted">
    <${Table}
      titles=${titles}
      heads=${titles.map(head)}
      rows=${shown.map(({ cells }) => cells())}
    />
  </div>`;
}
