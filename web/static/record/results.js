/** Lists one row for each test, with its latest value. A row opens the test's history. */

import { useContext, useMemo } from "preact/hooks";
import { Around, Badges, isVoid, marksOf, subjectOf } from "../lib/fhir.js";
import { unreachable } from "../lib/problems.js";
import { Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Entries, Fold, Paged, newestFirst } from "./summary.js";
import { dayOf, joined, testOf, valueOf } from "./values.js";
/** @import {Item, ViewProps} from "./summary.js" */

const TESTS_SHOWN = 40;

/** @param {Item} item */
export const isResult = ({ kind, resource }) =>
  kind === "Observation" && Boolean(resource) && !isVoid(resource);

/** @param {ViewProps & {heading: string, most?: number}} props */
export function Results({ items, Entry, heading, most }) {
  const tests = useMemo(() => {
    const results = newestFirst(items.filter(isResult));
    const byTest = Map.groupBy(results, ({ id, resource }) => testOf(resource) || id);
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
  const name = subjectOf(resource);
  const summary = html`<span class="what"> ${name}<span class="visually-hidden">: </span> </span>
    <span class="value">
      <strong>${valueOf(resource) || t("fhir.no_value")}</strong>${" "}
      <${Badges} warnings=${marksOf(resource, around)} resource=${resource} />
    </span>
    <span class="muted">
      ${joined(" · ", dayOf(date) || t("record.undated"), author, items.length > 1 ? t("record.results", { count: items.length }) : "")}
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
