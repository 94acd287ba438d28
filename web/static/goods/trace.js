/** Shows the route of a pack or lot as a timeline, and its temperature. */

import { Problem } from "../lib/problems.js";
import { Scanner } from "../lib/scanner.js";
import { Details, Loaded, Page, href, html, useLoad } from "../lib/ui.js";
import { dateTime, hasText, listed, t } from "../lib/i18n.js";
import { Withdraw, mayWithdraw } from "./corrections.js";
import { Finding, OutOfDate } from "./findings.js";
import { Temperature, excursionOf, isCharted, rangeText } from "./temperature.js";
import {
  amountsText,
  conditionText,
  goodsName,
  identify,
  isClass,
  stepName,
  stockText,
} from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Trace({ session, query: { code, after = "0" } }) {
  const load = useLoad(async () => (code ? traceOf(session, code, after) : null));
  const answer = load.data
    ? answerOf(session, load.data)
    : (!code || load.error) && t("goods.trace.ready");
  return html`<${Page} title=${t("goods.trace.title")} answer=${answer}>
    <${Loaded} load=${load}
      >${load.data && html`<${Legs} session=${session} trace=${load.data} code=${code} reload=${load.reload} />`}<//
    >
    <${Scanner}
      samples="packs"
      label=${t("goods.trace.code")}
      submit=${t("goods.trace.show")}
      onCode=${(/** @type {string} */ code) => location.assign(href("goods/trace", { code }))}
    />
  <//>`;
}

/** @param {Session} session @param {string} code @param {string} after */
async function traceOf(session, code, after) {
  const { id, item } = await identify(session, code);
  if (!id) throw new Problem("item.unknown");
  const name = encodeURIComponent(id);
  const { trace, range_mc, current } = await session.get(
    `/v1/items/${name}/trace?${new URLSearchParams({ after })}`,
  );
  trace.legs[0].subject = item; // show the serial number instead of its tag
  const now = await (isClass(id) ? placesOfLot : placesOfItem)(session, name);
  return { ...trace, range_mc, current, now, isWhole: !trace.legs[0].cut && after === "0" };
}

/** @param {Session} session @param {{receiver?: string, organization: string}} place */
const placeText = (session, { receiver, organization }) =>
  t(receiver ? "goods.trace.on_the_way" : "goods.trace.at", {
    who: session.nameOf(receiver ?? organization),
  });

/** @param {Session} session @param {string} name */
async function placesOfItem(session, name) {
  const { status, custodian: organization, shipment } = await session.get(`/v1/items/${name}`);
  const receiver = shipment?.shipment.receiver;
  return status === "active" ? [placeText(session, { receiver, organization })] : [];
}

/** @param {Session} session @param {string} name */
async function placesOfLot(session, name) {
  return (await session.list(`/v1/lots/${name}/holders`, {}, "holders"))
    .filter((each) => each.receiver || each.outcome === "in hand")
    .map((each) => `${placeText(session, each)}: ${stockText(each)}`);
}

/** @param {Session} session @param {{legs: {steps: any[]}[]}} trace */
function answerOf(session, { legs: [{ steps }] }) {
  const effective = steps.filter(({ event }) => event.binding && event.error === null);
  const places = new Set(effective.map(({ event }) => session.nameOf(event.organization)));
  return places.size
    ? t("goods.trace.answer", { places: listed([...places]) })
    : t("goods.trace.no_steps");
}

/** @param {{session: Session, trace: any, code: string, reload: () => unknown}} props */
const Legs = ({ session, trace, code, reload }) => html`
  <${OutOfDate} answer=${trace} />
  <div class="grid top">
    <${Leg}
      session=${session}
      leg=${trace.legs[0]}
      now=${trace.now}
      range=${trace.range_mc}
      reload=${reload}
    />
    <${Temperature} session=${session} trace=${trace} />
  </div>
  ${trace.legs.slice(1).map((/** @type {any} */ leg) => html`<${Leg} session=${session} leg=${leg} reload=${reload} />`)}
  ${trace.cut && html`<p class="notice warning">${t("goods.trace.cut")}</p>`}
  ${trace.after && html`<a class="button secondary" href=${href("goods/trace", { code, after: String(trace.after) })}>${t("goods.trace.later")}</a>`}
`;

/**
 * `now` lists the places where the goods are at present.
 * @param {{session: Session, leg: {subject: string, way: string, steps: any[]}, now?: string[],
 *   range?: number[], reload: () => unknown}} props
 */
function Leg({ session, leg: { subject, way, steps }, now, range, reload }) {
  /** @param {any} step */
  const excursion = ({ event }) => isCharted(event) && excursionOf(event, range);
  // Routine sensor reports would hide the handovers, and the chart already shows them.
  const shown = steps.filter(
    (step) =>
      !(step.readings.length && isCharted(step.event) && step.event.step === "sensor_reporting") ||
      excursion(step) ||
      step.findings.length > 0,
  );
  return html`<section class="card">
    <h2>${t(`goods.trace.ways.${way}`, { goods: goodsName(subject) })}</h2>
    <ol class="route">
      ${staysOf(shown).map(
        (stay) =>
          html`<li>
            <h3>${session.nameOf(stay[0].event.organization)}</h3>
            ${stay.map((step) => html`<${Step} key=${step.number} excursion=${excursion(step)} ...${{ session, step, reload }} />`)}
          </li>`,
      )}
      ${
        now &&
        html`<li class="now">
          <h3>${t("goods.trace.now")}</h3>
          ${(now.length ? now : [t("goods.trace.gone")]).map((place) => html`<p>${place}</p>`)}
        </li>`
      }
    </ol>
    <${Details} summary=${t("goods.trace.transactions")}>
      <ol>
        ${shown.map(({ event }) => html`<li><code>${event.transaction}</code></li>`)}
      </ol>
    <//>
  </section>`;
}

/** @param {{session: Session, step: any, excursion: string | false, reload: () => unknown}} props */
function Step({ session, step, excursion, reload }) {
  const { event, number, findings, level, subject, stock } = step;
  const isOwn = event.organization === session.wallet.organization;
  // A supplier's file and a divided event are corrected as a whole, by sending them again.
  const standsAlone = event.binding && event.error === null && !event.vouched && !event.whole;
  return html`<div class="step">
    <p>
      ${stepText(session, step)}
      ${excursion && html`<span class="badge bad">${excursion}</span>`}<br />
      <span class="muted"
        >${dateTime(event.event_time_ms)}${level > 0 && ` · ${goodsName(subject)}`}</span
      >
    </p>
    ${stock && html`<p class="stock-after">${t("goods.trace.stock_after", { stock: amountsText(stock) })}</p>`}
    ${findings.length > 0 && html`<div class="notice warning">${findings.map((/** @type {string} */ code) => html`<${Finding} code=${code} isOwn=${isOwn} />`)}</div>`}
    ${isOwn && standsAlone && mayWithdraw(session, event.step) && html`<${Withdraw} ...${{ session, number, reload }} />`}
  </div>`;
}

/** Groups consecutive steps at the same organization. @param {any[]} steps */
function staysOf(steps) {
  /** @type {any[][]} */
  const stays = [];
  for (const step of steps) {
    const last = stays.at(-1);
    if (last && last[0].event.organization === step.event.organization) last.push(step);
    else stays.push([step]);
  }
  return stays;
}

/** @param {Session} session @param {any} step */
function stepText(session, { event, amount }) {
  return [
    stepName(event),
    amount.length > 0 && amountsText(amount),
    event.receiver && t("goods.trace.to", { who: session.nameOf(event.receiver) }),
    hasText(`goods.conditions.${event.disposition}`) && conditionText(event.disposition),
    event.min_mc !== null
      ? rangeText(event)
      : event.step === "sensor_reporting" && t("goods.temperature.unreadable"),
    event.error !== null &&
      t(event.declares_error ? "goods.trace.correction" : "goods.trace.withdrawn"),
    event.vouched && t("goods.trace.vouched", { who: session.nameOf(event.organization) }),
    !event.binding && t("goods.trace.not_binding"),
  ]
    .filter(Boolean)
    .join(" · ");
}
