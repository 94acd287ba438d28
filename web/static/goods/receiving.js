/** The scanner, the list of scanned goods, and the button that records their receipt. */

import { useState } from "preact/hooks";
import { Problem, explain } from "../lib/problems.js";
import { Scanner } from "../lib/scanner.js";
import { Button, Choice, Field, Form, html } from "../lib/ui.js";
import { listed, t } from "../lib/i18n.js";
import { Findings } from "./findings.js";
import { checkDamage, eventsOf, totalsOf } from "./receipt.js";
import { sentencesOf } from "./scan.js";
import { keyOf } from "./scanned.js";
import { amountOf, amountsText, goodsName, quantityText, stockText, unitName } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Tick, compare} from "./receipt.js" */
/** @import {ScannedGoods} from "./scanned.js" */

/** @typedef {ReturnType<typeof compare>} Compared */
/** @typedef {{report: string[], problems: Problem[], surplus: Record<string, string>}} Outcome */

/** The findings that are normal for goods that have not been received. */
const EXPECTED = ["in_transit", "not_dispenser", "not_custodian", "no_serial", "not_received"];

/** @param {{pieces: number, quantity: number, unit: string}} line */
export const leftText = ({ pieces, quantity, unit }) =>
  stockText({ pieces, amount: quantity ? amountOf(quantity, unit) : null });

/** Returns the events of a receipt, and what to say about it. @param {Tick[]} ticks @param {Compared} compared */
function receiptOf(ticks, compared) {
  const missing = compared.deliveries
    .flatMap((delivery) => (delivery.isTouched ? delivery.left : []))
    .filter((line) => line.pieces || line.quantity)
    .map((line) => `${goodsName(line.lot)}: ${leftText(line)}`);
  const damaged = compared.damaged.map((goods) => withQuantity(goods, goodsName(goods.name)));
  const report = [];
  if (compared.received.length) report.push(t("goods.deliveries.done"));
  if (missing.length) report.push(t("goods.deliveries.missing", { goods: listed(missing) }));
  if (damaged.length) report.push(t("goods.deliveries.held", { goods: listed(damaged) }));
  /** @type {Record<string, string>} */
  const surplus = {};
  for (const { name, quantity, unit = "" } of compared.unannounced)
    if (quantity) surplus[name] = quantityText(quantity, unit);
  const events = eventsOf(Math.max(...ticks.map(({ atMs }) => atMs)), compared);
  return { events, report, surplus };
}

/** @param {{quantity?: number, unit?: string}} goods @param {string} name */
const withQuantity = ({ quantity, unit = "" }, name) =>
  quantity ? `${name}: ${quantityText(quantity, unit)}` : name;

/** @param {{session: Session, list: ScannedGoods, compared: Compared, reload: () => unknown}} props */
export function Receiving({ session, list, compared, reload }) {
  const [isDamaged, setDamaged] = useState(false);
  const [outcome, setOutcome] = useState(/** @type {Outcome | null} */ (null));
  const [isRecording, setRecording] = useState(false);
  const { ticks, receipt } = list;

  /** @param {string} code */
  function scan(code) {
    setOutcome(null);
    list.scan({ code, damaged: isDamaged, quantity: 1 });
  }

  async function record() {
    if (!list.receipt) {
      await checkDamage(session, compared);
      if (list.waiting.length || list.ticks !== ticks) throw new Problem("delivery.checking");
      list.close(receiptOf(ticks, compared));
    }
    const { report, surplus } = /** @type {NonNullable<typeof receipt>} */ (list.receipt);
    setRecording(true);
    try {
      setOutcome({ report, surplus, problems: await list.record() });
      setDamaged(false);
    } finally {
      // The next list must be compared with what is still open.
      if (!list.receipt) await reload();
      setRecording(false);
    }
  }

  /** @param {Tick} tick */
  const row = (tick) =>
    html`<${Ticked}
      key=${keyOf(tick)}
      extra=${compared.surplus.get(tick)}
      ...${{ session, tick, list }}
    />`;
  const failures = list.failed.map(
    (it) => html`<${Failed} key=${it.code} list=${list} ...${it} />`,
  );
  const lines = [...failures, ...ticks.map(row)];
  const rows =
    lines.length > 0 &&
    html`<ul class="list ticks">
      ${lines}
    </ul>`;
  const shown = receipt?.ticks ?? ticks;
  const totals = { count: shown.length, goods: amountsText(totalsOf(shown)) };
  const isInDoubt = receipt && !isRecording;
  const submit = t(isInDoubt ? "goods.deliveries.finish" : "goods.deliveries.submit");
  return html`<section class="card receiving">
    <h2 class="visually-hidden">${t("goods.deliveries.receive")}</h2>
    <${Scanner}
      samples="cases"
      label=${t("goods.deliveries.code")}
      submit=${t("goods.deliveries.add")}
      onCode=${scan}
    />
    <${Choice}
      label=${t("goods.deliveries.damaged")}
      checked=${isDamaged}
      onChange=${() => setDamaged(!isDamaged)}
    />
    ${list.isUnsaved && html`<p class="notice warning">${t("goods.deliveries.unsaved")}</p>`}
    <div aria-busy=${list.waiting.length > 0}>
      ${
        ticks.length || receipt || isRecording
          ? html`<${Form} submit=${submit} action=${record}>
              ${isInDoubt && html`<p class="notice warning">${t("goods.deliveries.in_doubt")}</p>`}
              ${rows}
              <p class="sum" aria-live="polite">
                ${shown.length > 0 && t("goods.deliveries.totals", totals)}
              </p>
            <//>`
          : rows || html`<p class="muted">${t("goods.deliveries.hint")}</p>`
      }
    </div>
    ${ticks.length > 0 && html`<${Discard} list=${list} />`}
    <div role="status">
      ${Boolean(outcome?.report.length) && html`<div class="notice">${outcome?.report.map((text) => html`<p>${text}</p>`)}</div>`}
      ${outcome && html`<${Findings} problems=${outcome.problems} amounts=${outcome.surplus} />`}
    </div>
  </section>`;
}

/** @param {{list: ScannedGoods, code: string, error: unknown}} props */
const Failed = ({ list, code, error }) =>
  html`<li class="failed">
    <div>
      <code>${code}</code>
      <div role="alert">${explain(error).sentences}</div>
    </div>
    <${Button} kind="link" action=${() => list.dismiss(code)}>${t("goods.deliveries.remove")}<//>
  </li>`;

/** @param {{list: ScannedGoods}} props */
function Discard({ list }) {
  const [isAsking, ask] = useState(false);
  return html`<div class="actions">
    <${Button} kind="link" action=${() => ask(!isAsking)}
      >${t(isAsking ? "app.cancel" : "goods.deliveries.discard")}<//
    >
    ${isAsking && html`<${Button} kind="danger" action=${() => list.discard()}>${t("goods.deliveries.discard_sure")}<//>`}
  </div>`;
}

/**
 * `extra` is the quantity of a lot that nobody announced.
 * @param {{session: Session, tick: Tick, extra?: number, list: ScannedGoods}} props
 */
function Ticked({ session, tick, extra, list }) {
  const { name, verdict, unit, damaged, contents = [] } = tick;
  const isUnannounced = unit === undefined ? !tick.item && !tick.isInStock : extra;
  const [state, tone] = isUnannounced
    ? ["unannounced", "warning"]
    : damaged
      ? ["damaged", "bad"]
      : ["received", "good"];
  const findings = verdict.findings.filter((/** @type {any} */ it) => !EXPECTED.includes(it.code));
  /** @param {any} finding */
  function warning(finding) {
    const isUnknown = finding.code === "unknown";
    const text = isUnknown
      ? t("goods.deliveries.unknown")
      : sentencesOf(session, verdict, finding).join(" ");
    return html`<p class="notice warning">${text}</p>`;
  }
  /** @param {any} content */
  const line = (content) =>
    html`<div><strong>${stockText(content)}</strong> · ${goodsName(content.item_class)}</div>`;
  return html`<li>
    <div>
      ${contents.map(line)}
      <span class=${contents.length > 0 && "muted"}>${goodsName(name)}</span>
      <span class="badge ${tone}"
        >${t(`goods.deliveries.states.${state}`)}${extra ? `: ${quantityText(extra, unit ?? "")}` : ""}</span
      >
      ${Boolean(isUnannounced) && damaged && html`<span class="badge bad">${t("goods.deliveries.states.damaged")}</span>`}
      ${findings.map(warning)}
      ${unit !== undefined && html`<${Quantity} ...${{ tick, unit, list }} />`}
    </div>
    <${Button} kind="link" action=${() => list.replace(tick)}>${t("goods.deliveries.remove")}<//>
  </li>`;
}

/** @param {{tick: Tick, unit: string, list: ScannedGoods}} props */
function Quantity({ tick, unit, list }) {
  const label = tick.damaged ? "goods.deliveries.of_these" : "goods.stock.quantity";
  const smallest = unit ? 1e-6 : 1;
  /** @param {any} event */
  const onInput = (event) => list.replace(tick, { ...tick, quantity: Number(event.target.value) });
  return html`<${Field}
    label=${t(label, { unit: unitName(unit) })}
    type="number"
    name=${keyOf(tick)}
    required
    min=${smallest}
    step=${smallest}
    max=${1e9}
    value=${tick.quantity || ""}
    onInput=${onInput}
    data-no-draft
  />`;
}
