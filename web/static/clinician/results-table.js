/** Shows a chart's latest results as a table of tests by time. */

import { useContext, useMemo, useState } from "preact/hooks";
import { Around, marksOf } from "../lib/fhir.js";
import { Button, Loaded, html, useLoad } from "../lib/ui.js";
import { date, t, time } from "../lib/i18n.js";
import { Value, testName, testsIn } from "../record/results.js";
import { newestFirst } from "../record/summary.js";
import { dayOf } from "../record/values.js";
/** @import {Item} from "../record/summary.js" */

const TESTS_SHOWN = 8;
const MINUTE_MS = 60_000;
/** A marked result comes first if it is at most this much older than the record's latest. */
const RECENT_MS = 30 * 86_400_000;

/** Returns how many columns fit into the table without scrolling. */
const timesInView = () =>
  Number(getComputedStyle(document.documentElement).getPropertyValue("--times-in-view"));

/** Results share a column if they have the same minute, or the same date without a time. */
const columnOf = (/** @type {Item} */ item) =>
  item.date.includes("T") ? Math.floor(item.ms / MINUTE_MS) : item.date;

/** Times are in the reader's zone, so that the columns of all hospitals are in order. */
function whenOf(/** @type {Item} */ item) {
  if (!item.date.includes("T")) return [dayOf(item.date) || t("record.undated")];
  return [date(item.ms, { dateStyle: "medium" }), time(item.ms)];
}

/** @param {Item} item */
const headOf = (item) => whenOf(item).map((part) => html`<span>${part} </span>`);

/**
 * Returns a row for each test, and a column for each time. The first `urgent` rows are the tests
 * whose latest result is recent and marked.
 * @param {Item[]} items @param {import("../lib/fhir.js").RecordContext} around
 */
function tableOf(items, around) {
  const tests = testsIn(items, around);
  const results = newestFirst(tests.flatMap((test) => test.items));
  const rows = tests.map((test) => {
    const cells = Map.groupBy(test.items, columnOf);
    return { id: test.id, cells, latest: cells.get(columnOf(test.items[0])) ?? [] };
  });
  /** @param {Item} item */
  const isUrgent = ({ resource, ms }) =>
    !(results[0].ms - ms > RECENT_MS) && marksOf(resource, around).length > 0;
  const { urgent = [], other = [] } = Object.groupBy(rows, ({ latest }) =>
    latest.some(isUrgent) ? "urgent" : "other",
  );
  const columns = [...Map.groupBy(results, columnOf)];
  return { rows: [...urgent, ...other], urgent: urgent.length, columns };
}

/**
 * Draws the table just after the rest of the chart, so that the allergies do not wait for it.
 * @param {{items: Item[], label: string}} props `label` tells several charts on a page apart.
 */
export function ResultsTable(props) {
  const load = useLoad(() => new Promise((resolve) => setTimeout(resolve)));
  return html`<${Loaded} load=${load}>${() => html`<${Results} ...${props} />`}<//>`;
}

/** @param {{items: Item[], label: string}} props */
function Results({ items, label }) {
  const around = useContext(Around);
  const [count, setCount] = useState(timesInView);
  const [isWhole, setWhole] = useState(false);
  const { rows, urgent, columns } = useMemo(() => tableOf(items, around), [items]);
  const shown = columns.slice(0, count);
  const listed = isWhole ? rows : rows.slice(0, Math.max(urgent, TESTS_SHOWN));
  /** @param {Item} item */
  const value = ({ resource }) => html`<div><${Value} resource=${resource} /></div>`;

  /** A test that has no result at the times shown still has its latest one. @param {(typeof rows)[0]} test */
  function cellsOf({ cells, latest }) {
    if (shown.some(([column]) => cells.has(column)))
      return shown.map(([column]) => html`<td>${cells.get(column)?.map(value)}</td>`);
    return html`<td colspan=${shown.length}>
      ${latest.map(value)}
      <div class="muted">
        ${t("clinician.results.earlier", { when: whenOf(latest[0]).join(", ") })}
      </div>
    </td>`;
  }

  /** @param {(typeof rows)[0]} test */
  const row = (test) =>
    html`<tr key=${test.id}>
      <th scope="row">${testName(test.latest[0].resource, around)}</th>
      ${cellsOf(test)}
    </tr>`;

  const title = t("record.latest");
  const table = html`<div
    class="flowsheet"
    role="group"
    aria-label="${title}: ${label}"
    tabindex="0"
  >
    <table>
      <thead>
        <tr>
          <th scope="col">${t("clinician.results.test")}</th>
          ${shown.map(([, [first]]) => html`<th scope="col">${headOf(first)}</th>`)}
        </tr>
      </thead>
      <tbody>
        ${listed.map(row)}
      </tbody>
    </table>
  </div>`;
  const times = { shown: shown.length, all: columns.length };
  return html`<section class="card results">
    <h2>${title}</h2>
    ${rows.length ? table : html`<p>${t("clinician.results.none")}</p>`}
    ${
      listed.length < rows.length &&
      html`<p class="muted">
        ${t("clinician.results.hidden", { count: rows.length - listed.length })}${" "}
        <${Button} kind="link" action=${() => setWhole(true)}
          >${t("clinician.results.all_tests", { count: rows.length })}<//
        >
      </p>`
    }
    ${
      shown.length < columns.length &&
      html`<p class="muted">
        ${t("clinician.results.times", times)}${" "}
        <${Button} kind="link" action=${() => setCount(2 * count)}>${t("app.chart.more")}<//>
      </p>`
    }
  </section>`;
}
