/** Plots the temperature readings of a trace against the permitted range. */

import { Chart } from "../lib/chart.js";
import { html } from "../lib/ui.js";
import { dateTime, listed, number, t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{min_mc: number, max_mc: number}} Extremes In millidegrees Celsius. */

/**
 * Returns whether an event's readings count. Any member can record a non-binding event, and an
 * error declaration only repeats the readings of another event.
 * @param {any} event
 */
export const isCharted = (event) => event.binding && !event.declares_error && event.min_mc !== null;

/** @param {Extremes} extremes */
export const rangeText = ({ min_mc, max_mc }) =>
  min_mc === max_mc
    ? `${number(min_mc / 1000)} °C`
    : t("goods.trace.temperature", { min: min_mc / 1000, max: max_mc / 1000 });

/**
 * Returns "Too warm", "Too cold" or both, or "" within `range`.
 * @param {Extremes} extremes @param {number[] | null} [range]
 */
export function excursionOf({ min_mc, max_mc }, range) {
  const [low, high] = range ?? [-Infinity, Infinity];
  return listed([
    ...(min_mc < low ? [t("goods.temperature.cold")] : []),
    ...(max_mc > high ? [t("goods.temperature.warm")] : []),
  ]);
}

/**
 * @param {{session: Session, trace: {legs: {steps: any[]}[], range_mc: number[] | null,
 *   isWhole: boolean}}} props
 */
export function Temperature({ session, trace: { legs, range_mc: range, isWhole } }) {
  /** @type {any[]} */
  const readings = legs[0].steps
    .filter(({ event }) => isCharted(event))
    .flatMap(({ event, readings }) => readings.map((/** @type {any} */ it) => ({ ...it, event })));
  if (!readings.length && !range) return null;
  const count = readings.filter((each) => excursionOf(each, range)).length;
  const state = !readings.length ? "none" : range ? "outside" : "no_range";
  const tone = count ? "bad" : state === "outside" && isWhole ? "good" : "";

  /** @param {any} reading @param {number} mc */
  function pointOf({ from_ms, to_ms, event }, mc) {
    const extremes = { min_mc: mc, max_mc: mc };
    const excursion = excursionOf(extremes, range);
    const withdrawn = event.error !== null && t("goods.trace.withdrawn");
    return {
      ms: to_ms,
      when: from_ms < to_ms ? `${dateTime(from_ms)} – ${dateTime(to_ms)}` : undefined,
      value: mc / 1000,
      note: [session.nameOf(event.organization), excursion, withdrawn].filter(Boolean).join(" · "),
      marked: Boolean(excursion),
    };
  }
  // A reading that covers a period does not say when its extremes occurred, so each gets a line.
  const hasSpread = readings.some((each) => each.min_mc < each.max_mc);
  const series = (hasSpread ? ["max_mc", "min_mc"] : ["max_mc"]).map((end) => ({
    label: t(`goods.temperature.${end}`),
    points: readings.map((each) => pointOf(each, each[end])),
  }));
  return html`<section class="card">
    <h2>${t("goods.temperature.title")}</h2>
    <p class="notice ${tone}">
      ${t(`goods.temperature.${state}`, { count, total: readings.length })}
      ${!isWhole && ` ${t("goods.temperature.partial")}`}
    </p>
    ${readings.length > 0 && html`<${Chart} label=${t("goods.temperature.chart")} unit="°C" series=${series} range=${range && { low: range[0] / 1000, high: range[1] / 1000 }} />`}
  </section>`;
}
