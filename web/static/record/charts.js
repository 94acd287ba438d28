/** Draws the results of one test over time. */

import { useContext } from "preact/hooks";
import { Chart } from "../lib/chart.js";
import { Around, statusesOf } from "../lib/fhir.js";
import { html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import {
  all,
  dayOf,
  flagsOf,
  joined,
  limitsOf,
  momentOf,
  nameOf,
  partValue,
  quantityOf,
  rangeOf,
  testOf,
  unitKey,
  unitOf,
} from "./values.js";
/** @import {Item} from "./summary.js" */
/** @import {Person} from "./values.js" */

/** @param {{name: string, items: Item[]}} props */
export function Charts({ name, items }) {
  const { charts, leftOut } = chartsOf(items, useContext(Around).person);
  return html`${charts.map((chart) => html`<${Chart} ...${chart} label=${joined(": ", name, chart.part)} />`)}
  ${charts.length > 0 && leftOut > 0 && html`<p class="notice warning">${t("record.not_charted", { count: leftOut })}</p>`}`;
}

/**
 * Returns a chart for each unit, with a line for each component. A component with a range has its
 * own chart, where its band cannot make another's values look normal. `leftOut` counts the results
 * that no point could show truthfully: those without a day or a number, or with a comparator.
 * @param {Item[]} items Newest first. @param {Person} person
 */
function chartsOf(items, person) {
  const points = items.flatMap((item) =>
    [item.resource, ...all(item.resource, "component")]
      .filter((part) => item.date.length >= 10 && quantityOf(part) && !quantityOf(part).comparator)
      .map((part) => ({ item, part, limits: limitsOf(part, person, item.date) })),
  );
  /** @param {(typeof points)[0]} point */
  function drawn({ item: { resource, date, ms, author }, part, limits }) {
    const flags = flagsOf(part, limits);
    const ranges = joined("; ", ...all(part, "referenceRange").map(rangeOf));
    const range = ranges && `${t("fhir.facts.range")}: ${ranges}`;
    return {
      // A day without a time must fall on that day in the reader's zone.
      ms: date.length === 10 ? Date.parse(`${date}T12:00`) : ms,
      value: quantityOf(part).value,
      text: partValue(part, resource),
      when: momentOf(date),
      note: joined(" · ", author, ...flags, ...statusesOf(resource), range),
      marked: flags.length > 0,
    };
  }
  /** @param {(typeof points)[0]} point */
  const hasRange = ({ limits }) => (limits.low ?? limits.high) !== undefined;
  /** Returns the latest range, and whose it is unless all share it. @param {typeof points} same */
  function band(same) {
    const latest = same.find(hasRange);
    if (!latest || new Set(same.map(({ limits }) => JSON.stringify(limits))).size === 1)
      return latest?.limits;
    const { item, part, limits } = latest;
    const result = joined(", ", nameOf(part.code), item.author, dayOf(item.date));
    return { ...limits, note: t("record.range_of", { result }) };
  }
  const banded = new Set(points.filter(hasRange).map(({ part }) => testOf(part)));
  const byChart = Map.groupBy(points, ({ part }) =>
    joined("|", unitKey(quantityOf(part)), banded.has(testOf(part)) ? testOf(part) : ""),
  );
  /** Names the component of a chart that has only one. @param {typeof points} same */
  const partOf = ([{ item, part }, ...others]) =>
    part !== item.resource && others.every((other) => testOf(other.part) === testOf(part))
      ? nameOf(part.code)
      : "";
  const charts = [...byChart.values()].map((same) => ({
    part: partOf(same),
    unit: unitOf(quantityOf(same[0].part)),
    range: band(same),
    series: [...Map.groupBy(same, ({ part }) => testOf(part)).values()].map((line) => ({
      label: nameOf(line[0].part.code),
      points: line.map(drawn),
    })),
  }));
  return { charts, leftOut: items.length - new Set(points.map(({ item }) => item)).size };
}
