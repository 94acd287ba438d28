/** Lists one row for each test, with its latest value. A row opens the test's history. */

import { useContext, useMemo } from "preact/hooks";
import { Around, Badges, isVoid, marksOf, subjectOf, targetName } from "../lib/fhir.js";
import { unreachable } from "../lib/problems.js";
import { Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Entries, Fold, Paged, byReport } from "./summary.js";
import {
  all,
  assessmentOf,
  dayOf,
  joined,
  nameOf,
  rangeOf,
  testOf,
  texts,
  valueOf,
} from "./values.js";
/** @import {Item, ViewProps} from "./summary.js" */

const TESTS_SHOWN = 40;

/** @param {Item} item */
export const isResult = ({ kind, resource }) =>
  kind === "Observation" && Boolean(resource) && !isVoid(resource);

/**
 * Names what was tested, such as the specimen or the organism. Results that differ in this are not
 * one series.
 * @param {any} resource @param {import("../lib/fhir.js").RecordContext} around
 */
function sourcesOf(resource, around) {
  const links = ["specimen", "focus", "derivedFrom"].flatMap((name) => all(resource, name));
  const names = links.map((link) => targetName(resource, link, around));
  return [...new Set([...names, nameOf(resource.bodySite)])];
}

/**
 * Returns the results of each test, newest first, and the tests with the latest results first.
 * @param {Item[]} items @param {import("../lib/fhir.js").RecordContext} around
 */
export function testsIn(items, around) {
  const results = byReport(items.filter(isResult), around).flat();
  const byTest = Map.groupBy(results, ({ id, resource }) =>
    joined("|", testOf(resource) || id, ...sourcesOf(resource, around)),
  );
  return [...byTest].map(([id, history]) => ({ id, items: history }));
}

/** Names a result's test. @param {any} resource @param {import("../lib/fhir.js").RecordContext} around */
export function testName(resource, around) {
  const subject = subjectOf(resource);
  const unsaid = sourcesOf(resource, around).filter((source) => !subject.includes(source));
  return joined(" · ", subject, ...unsaid);
}

/** @param {ViewProps & {heading: string}} props */
export function Results({ items, Entry, heading }) {
  const around = useContext(Around);
  const tests = useMemo(() => testsIn(items, around), [items]);
  return (
    tests.length > 0 &&
    html`<section class="card entries">
      <h2>${heading}</h2>
      <${Paged} items=${tests} first=${TESTS_SHOWN}
        >${(/** @type {{items: Item[]}} */ test) => html`<${Test} items=${test.items} Entry=${Entry} />`}<//
      >
    </section>`
  );
}

/** @param {ViewProps} props The results of one test, newest first. */
function Test({ items, Entry }) {
  const around = useContext(Around);
  // A report can have several results of one test, such as two organisms, and all must be seen.
  const groups = byReport(items, around);
  const latest = groups.find((group) => group.some((item) => valueOf(item.resource))) ?? groups[0];
  const { resource, date, author } = latest[0];
  const name = testName(resource, around);
  const count = items.length > 1 ? t("record.results", { count: items.length }) : "";
  const remarks = new Set(latest.flatMap((item) => remarksOf(item.resource, around)));
  const summary = html`<span class="what"> ${name}<span class="visually-hidden">: </span> </span>
    <span class="value">
      ${latest.map(({ resource }, index) => html`${index > 0 && html`<br />`}<${Value} resource=${resource} />`)}
    </span>
    <span class="muted">
      ${joined(" · ", dayOf(date) || t("record.undated"), author, count, ...remarks)}
    </span>`;
  return html`<${Fold} summary=${summary}
    >${() => html`<${History} ...${{ name, items, Entry }} />`}<//
  >`;
}

/** @param {{resource: any}} props */
export function Value({ resource }) {
  const marks = marksOf(resource, useContext(Around));
  return html`<strong>${valueOf(resource) || t("fhir.no_value")}</strong>${" "}
    <${Badges} warnings=${marks} resource=${resource} />`;
}

/**
 * Returns a result's reference range, any assessment that no mark shows, and its notes.
 * @param {any} resource @param {import("../lib/fhir.js").RecordContext} around
 */
function remarksOf(resource, around) {
  const range = joined("; ", ...all(resource, "referenceRange").map(rangeOf));
  const isMarked = marksOf(resource, around).length > 0;
  return [
    range && `${t("fhir.facts.range")}: ${range}`,
    ...(isMarked ? [] : all(resource, "interpretation").map(assessmentOf)),
    ...texts(resource, "note.text"),
  ];
}

/** The chart's code loads only when a row opens. @param {ViewProps & {name: string}} props */
function History({ name, items, Entry }) {
  const load = useLoad(() => import("./charts.js").catch(unreachable));
  return html`<${Loaded} load=${load}
      >${() => html`<${load.data?.Charts} ...${{ name, items }} />`}<//
    >
    <${Entries} items=${items} Entry=${Entry} first=${3} />`;
}
