/** Lists one row for each test, with its latest value. A row opens the test's history. */

import { useContext, useMemo } from "preact/hooks";
import { Around, Badges, isVoid, marksOf, subjectOf, targetName } from "../lib/fhir.js";
import { unreachable } from "../lib/problems.js";
import { Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Entries, Fold, Paged, newestFirst } from "./summary.js";
import { all, assessmentOf, dayOf, joined, nameOf, testOf, texts, valueOf } from "./values.js";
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

/** @param {ViewProps & {heading: string, most?: number}} props */
export function Results({ items, Entry, heading, most }) {
  const around = useContext(Around);
  const tests = useMemo(() => {
    const results = newestFirst(items.filter(isResult));
    const byTest = Map.groupBy(results, ({ id, resource }) =>
      joined("|", testOf(resource) || id, ...sourcesOf(resource, around)),
    );
    return [...byTest].map(([id, history]) => ({ id, items: history })).slice(0, most);
  }, [items]);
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
  const { resource, date, author } = items.find((it) => valueOf(it.resource)) ?? items[0];
  const subject = subjectOf(resource);
  const unsaid = sourcesOf(resource, around).filter((each) => !subject.includes(each));
  const name = joined(" · ", subject, ...unsaid);
  const marks = marksOf(resource, around);
  const assessments = marks.length ? [] : all(resource, "interpretation").map(assessmentOf);
  const summary = html`<span class="what"> ${name}<span class="visually-hidden">: </span> </span>
    <span class="value">
      <strong>${valueOf(resource) || t("fhir.no_value")}</strong>${" "}
      <${Badges} warnings=${marks} resource=${resource} />
    </span>
    <span class="muted">
      ${joined(" · ", dayOf(date) || t("record.undated"), author, items.length > 1 ? t("record.results", { count: items.length }) : "", ...assessments, ...texts(resource, "note.text"))}
    </span>`;
  return html`<${Fold} summary=${summary}
    >${() => html`<${History} ...${{ name, items, Entry }} />`}<//
  >`;
}

/** The chart's code loads only when a row opens. @param {ViewProps & {name: string}} props */
function History({ name, items, Entry }) {
  const load = useLoad(() => import("./charts.js").catch(unreachable));
  return html`<${Loaded} load=${load}
      >${() => html`<${load.data?.Charts} ...${{ name, items }} />`}<//
    >
    <${Entries} items=${items} Entry=${Entry} first=${3} />`;
}
