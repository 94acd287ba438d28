/**
 * A chart of values over time, and a table with the same data. `python -m web.libraries --dev`
 * installs uPlot, which loads only when a chart is shown.
 */

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { date, language, number, t } from "./i18n.js";
import { Table, html, useLoad } from "./ui.js";
/** @import uPlot from "uplot" */

/**
 * @typedef {object} Point
 * @property {number} ms Points may come in any order, and several may share a time.
 * @property {number | null} value Null leaves a gap in the line.
 * @property {string} [text] The formatted value with its unit.
 * @property {string} [when] The formatted time, for example if only the day is known.
 * @property {string} [note] Should explain `marked`, which is otherwise only visible.
 * @property {boolean} [marked]
 */
/** @typedef {Point & {line: number}} Row A point and the index of its series. */
/** @typedef {{low?: number | null, high?: number | null}} Range */

/** Larger values would flatten all others and overflow the axis, so only the table lists them. */
const LARGEST = 1e12;
const DAY_MS = 86_400_000;
const TABLE_ROWS = 100;
const MOST_DOTS = 60;
const COLORS = 4;

/** @param {number} ms */
const isTime = (ms) => Number.isFinite(ms) && Math.abs(ms) < 1e14;
/** @param {unknown} value @returns {value is number} */
const fits = (value) => typeof value === "number" && Math.abs(value) <= LARGEST;
/** @param {number} value */
const short = (value) =>
  number(value, { maximumSignificantDigits: 15, notation: fits(value) ? undefined : "scientific" });

/**
 * All series share one axis, so they must have the same `unit`. `range` is drawn as a band.
 * @param {{label: string, unit?: string, series: {label: string, points: Point[]}[],
 *   range?: Range & {note?: string}}} props
 */
export function Chart({ label, unit = "", series, range }) {
  const [pointed, point] = useState(/** @type {number | null | undefined} */ (null));
  const [listed, list] = useState(0);
  const all = series.flatMap(({ points }, line) => points.map((each) => ({ ...each, line })));
  const rows = all.filter((row) => isTime(row.ms)).sort((a, b) => a.ms - b.ms);
  const omitted = all.filter((row) => row.value !== null && !(fits(row.value) && isTime(row.ms)));
  const { low, high } = range ?? {};
  const bounds = [low, high].map((each) => (each == null ? "" : short(each)));
  const band = low == null ? `≤ ${bounds[1]}` : high == null ? `≥ ${bounds[0]}` : "";
  const hasNotes = all.some((row) => row.note);
  const titles = ["time", "value", ...(hasNotes ? ["note"] : [])];
  /** @param {Row} row */
  const cells = ({ ms, when, value, text, note, line }) => [
    when ?? (isTime(ms) ? date(ms, { dateStyle: "medium", timeStyle: "medium" }) : "–"),
    (series.length > 1 ? `${series[line].label}: ` : "") +
      (text ?? (value === null ? "–" : `${short(value)} ${unit}`)),
    ...(hasNotes ? [note] : []),
  ];
  const table = [...rows.toReversed(), ...all.filter((row) => !isTime(row.ms))];
  const current = rows[pointed ?? -1];

  return html`<figure class="chart" aria-label=${label}>
    <figcaption>${label} ${unit && html`<span class="muted">(${unit})</span>`}</figcaption>
    ${
      rows.some((row) => fits(row.value))
        ? html`<${Plot} lines=${series.length} ...${{ label, rows, low, high, point }} />`
        : html`<p class="plot empty">${t("app.chart.empty")}</p>`
    }
    <ul class="legend">
      ${series.length > 1 && series.map((each, line) => html`<li class="series-${line % COLORS}">${each.label}</li>`)}
      ${bounds.some(Boolean) && html`<li class="band">${band || t("app.chart.range", { low: bounds[0], high: bounds[1] })} ${unit}${range?.note && ` (${range.note})`}</li>`}
      ${all.some((row) => row.marked) && html`<li class="marked">${t("app.chart.marked")}</li>`}
    </ul>
    ${current && html`<p class="readout" aria-hidden="true">${cells(current).filter(Boolean).join(" · ")}</p>`}
    ${omitted.length > 0 && html`<p class="notice warning">${t("app.chart.omitted", { count: omitted.length })}</p>`}
    <details onToggle=${(/** @type {any} */ event) => list(event.target.open ? TABLE_ROWS : 0)}>
      <summary>${t("app.chart.table")}</summary>
      ${listed > 0 && html`<${Table} titles=${titles.map((each) => t(`app.chart.${each}`))} rows=${table.slice(0, listed).map(cells)} />`}
      ${listed > 0 && listed < table.length && html`<button type="button" class="secondary" onClick=${() => list(listed * 2)}>${t("app.chart.more")}</button>`}
    </details>
  </figure>`;
}

/**
 * The canvas. Its element has the uPlot instance as `plot`, from which tests read the points.
 * @param {{label: string, rows: Row[], lines: number, point: (index?: number | null) => void}
 *   & Range} props
 */
function Plot(props) {
  const { label, rows, lines, low, high } = props;
  const box = useRef(/** @type {any} */ (null));
  const latest = useRef(props);
  latest.current = props;
  const { data: library, error } = useLoad(() => import("uplot"));
  // uPlot draws a line through `undefined`, and a gap at null.
  const values = Array.from({ length: lines }, (_, line) =>
    rows.map((row) => (row.line !== line ? undefined : fits(row.value) ? row.value : null)),
  );
  const data = /** @type {uPlot.AlignedData} */ ([rows.map((row) => row.ms), ...values]);

  useLayoutEffect(() => {
    if (!library) return;
    const element = box.current;
    const size = () => ({ width: element.clientWidth, height: element.clientHeight });
    const plot = new library.default({ ...size(), ...options(element, latest) }, data, element);
    element.plot = plot;
    const resized = new ResizeObserver(() => plot.setSize(size()));
    const scheme = matchMedia("(prefers-color-scheme: dark)");
    resized.observe(element);
    scheme.onchange = () => plot.redraw(false, true);
    return () => {
      scheme.onchange = null;
      resized.disconnect();
      plot.destroy();
    };
  }, [library, lines, language]);
  const drawn = JSON.stringify([data, low, high, rows.map((row) => row.marked)]);
  useLayoutEffect(() => void box.current?.plot?.setData(data), [drawn]);

  if (error) return html`<p class="plot empty">${t("app.chart.failed")}</p>`;
  return html`<div class="plot" role="img" aria-label=${label} aria-busy=${!library} ref=${box} />`;
}

/**
 * @param {HTMLElement} element @param {{current: Parameters<typeof Plot>[0]}} latest
 * @returns {Omit<uPlot.Options, "width" | "height">}
 */
function options(element, latest) {
  /** A canvas cannot resolve CSS variables, so the element does. @param {string} name */
  const color = (name) => () => {
    element.style.color = `var(--${name})`;
    return getComputedStyle(element).color;
  };
  const axis = { stroke: color("muted"), font: "12px system-ui", ticks: { show: false } };

  /** @param {uPlot} plot */
  function drawBand({ ctx, bbox, scales, valToPos }) {
    const { low, high } = latest.current;
    const { min = 0, max = 0 } = scales.y;
    if (low == null && high == null) return;
    const [top, bottom] = [high ?? max, low ?? min].map((value) =>
      valToPos(Math.min(max, Math.max(min, value)), "y", true),
    );
    ctx.save();
    ctx.fillStyle = color("band")();
    ctx.fillRect(bbox.left, top, bbox.width, Math.max(0, bottom - top));
    ctx.restore();
  }

  /** Draws marked points as diamonds, so that they do not rely on color. @param {uPlot} plot */
  function drawDots({ ctx, valToPos }) {
    ctx.save();
    for (let line = 0; line < latest.current.lines; line++) {
      const own = latest.current.rows.filter((row) => row.line === line);
      const [plain, bad] = [color(`series-${line % COLORS}`)(), color("bad")()];
      own.forEach(({ ms, value, marked }, index) => {
        const isAlone = !fits(own[index - 1]?.value) && !fits(own[index + 1]?.value);
        if (!fits(value) || !(marked || isAlone || own.length <= MOST_DOTS)) return;
        const [x, y] = [valToPos(ms, "x", true), valToPos(value, "y", true)];
        const r = (marked ? 6 : 3) * devicePixelRatio;
        ctx.fillStyle = marked ? bad : plain;
        const diamond = `M${x - r} ${y}l${r} ${-r} ${r} ${r} ${-r} ${r}z`;
        ctx.fill(new Path2D(marked ? diamond : `M${x - r} ${y}a${r} ${r} 0 1 0 0 -.01z`));
      });
    }
    ctx.restore();
  }

  /** @type {uPlot.Range.Function} */
  function valueRange(_, min, max) {
    const ends = [min, max, latest.current.low, latest.current.high].filter(fits);
    const [least, most] = [Math.min(...ends), Math.max(...ends)];
    const margin = Math.max((most - least || Math.abs(most) || 5) / 8, Math.abs(most) / 1e4, 1e-9);
    return [least >= 0 ? Math.max(0, least - margin) : least - margin, most + margin];
  }

  /** @type {uPlot.Range.Function} */
  function timeRange() {
    const { rows } = latest.current;
    const [first, last] = [rows[0].ms, rows[rows.length - 1].ms];
    const margin = first === last ? 2 * DAY_MS : Math.max((last - first) / 40, 2000);
    return [first - margin, last + margin];
  }

  return {
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: { x: { range: timeRange }, y: { range: valueRange } },
    axes: [
      {
        ...axis,
        size: 28,
        space: 80,
        grid: { show: false },
        values: (_, ticks, _axis, _space, step) => ticks.map((ms) => date(ms, tickStyle(ms, step))),
      },
      {
        ...axis,
        size: (_, texts) => 16 + 7 * Math.max(2, ...(texts ?? []).map((text) => text.length)),
        grid: { stroke: color("line"), width: 1 },
        values: (_, ticks) => ticks.map(short),
      },
    ],
    series: [
      {},
      ...Array.from({ length: latest.current.lines }, (_, line) => ({
        stroke: color(`series-${line % COLORS}`),
        width: 2,
        points: { show: false },
      })),
    ],
    hooks: {
      drawClear: [drawBand],
      draw: [drawDots],
      setCursor: [({ cursor }) => latest.current.point(cursor.idx)],
    },
  };
}

/** @param {number} ms @param {number} stepMs @returns {Intl.DateTimeFormatOptions} */
function tickStyle(ms, stepMs) {
  if (stepMs >= 365 * DAY_MS) return { year: "numeric" };
  if (stepMs >= 28 * DAY_MS) return { year: "numeric", month: "short" };
  const isMidnight = new Date(ms).setHours(0, 0, 0, 0) === ms;
  if (stepMs >= DAY_MS || isMidnight) return { month: "short", day: "numeric" };
  return { timeStyle: stepMs < 60_000 ? "medium" : "short" };
}
