/** Charts this node's throughput, commit latency and mempool size. */

import { useMemo } from "preact/hooks";
import { Chart } from "../lib/chart.js";
import { Loaded, html } from "../lib/ui.js";
import { number, t, time } from "../lib/i18n.js";
/** @import {Load} from "../lib/ui.js" */

/** The fields of a sample, with their units. */
const UNITS = { transactions_per_s: "", commit_latency_ms: "ms", mempool_transactions: "" };

/**
 * Each response replaces all points, so no line joins the samples from before and after a restart.
 * @param {{load: Load<{samples: any[]}>}} props
 */
export function Activity({ load }) {
  // The page renders twice a second, but the samples change far less often.
  const charts = useMemo(() => load.data && chartsOf(load.data.samples), [load.data]);
  return html`<h2>${t("network.activity.title")}</h2>
    <${Loaded} load=${load}>${charts}<//>`;
}

/** @param {any[]} samples */
function chartsOf(samples) {
  // The time axis needs two samples.
  if (samples.length < 2) return html`<p>${t("network.activity.starting")}</p>`;
  const charts = Object.entries(UNITS).map(([field, unit]) => {
    const label = t(`network.activity.${field}`);
    const points = samples.map(({ time_ms: ms, [field]: value }) => ({
      ms,
      value,
      text: value === null ? "–" : `${number(value, { maximumFractionDigits: 2 })} ${unit}`,
    }));
    return html`<${Chart} label=${label} unit=${unit} series=${[{ label, points }]} />`;
  });
  return html`<div class="activity">${charts}</div>
    <p class="muted">${t("network.activity.note", { since: time(samples[0].time_ms) })}</p>`;
}
