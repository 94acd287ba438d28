/** Shows the route of a pack or lot as a timeline. */

import { Problem } from "../lib/problems.js";
import { Scanner } from "../lib/scanner.js";
import { Details, Loaded, Page, href, html, useLoad } from "../lib/ui.js";
import { dateTime, hasText, listed, t } from "../lib/i18n.js";
import { conditionText, goodsName, verdictOn } from "./wording.js";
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
      >${load.data && html`<${Legs} session=${session} trace=${load.data} code=${code} />`}<//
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
  const { id, item, findings } = await verdictOn(session, code);
  if (findings[0]?.code === "serial_hidden") throw new Problem("product.key_not_shared");
  if (!id) throw new Problem("item.unknown");
  const { trace } = await session.get(
    `/v1/items/${encodeURIComponent(id)}/trace?${new URLSearchParams({ after })}`,
  );
  trace.legs[0].subject = item; // show the serial number instead of its tag
  return trace;
}

/** @param {Session} session @param {{legs: {steps: any[]}[]}} trace */
function answerOf(session, { legs: [{ steps }] }) {
  const effective = steps.filter(({ event }) => event.binding && event.error === null);
  const places = new Set(effective.map(({ event }) => session.nameOf(event.organization)));
  return places.size
    ? t("goods.trace.answer", { places: listed([...places]) })
    : t("goods.trace.no_steps");
}

/** @param {{session: Session, trace: {legs: any[], cut: boolean, after: number | null}, code: string}} props */
const Legs = ({ session, trace, code }) => html`
  ${trace.legs.map(
    ({ subject, way, steps }) =>
      html`<section class="card">
        <h2>${t(`goods.trace.ways.${way}`, { goods: goodsName(subject) })}</h2>
        <ol class="route">
          ${staysOf(steps).map(
            (stay) =>
              html`<li>
                <h3>${session.nameOf(stay[0].event.organization)}</h3>
                ${stay.map((step) => html`<p>${stepText(session, step)}<br /><span class="muted">${dateTime(step.event.event_time_ms)}</span></p>`)}
              </li>`,
          )}
        </ol>
        <${Details} summary=${t("goods.trace.transactions")}>
          <ol>
            ${steps.map((/** @type {any} */ { event }) => html`<li><code>${event.transaction}</code></li>`)}
          </ol>
        <//>
      </section>`,
  )}
  ${trace.cut && html`<p class="notice warning">${t("goods.trace.cut")}</p>`}
  ${trace.after && html`<a class="button secondary" href=${href("goods/trace", { code, after: String(trace.after) })}>${t("goods.trace.later")}</a>`}
`;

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
function stepText(session, { event, level, subject }) {
  const key = `goods.trace.steps.${event.kind === "transformation" ? event.kind : event.step}`;
  return [
    hasText(key) ? t(key) : t("goods.trace.other_step", event),
    event.receiver && t("goods.trace.to", { who: session.nameOf(event.receiver) }),
    hasText(`goods.conditions.${event.disposition}`) && conditionText(event.disposition),
    event.min_mc !== null &&
      t("goods.trace.temperature", { min: event.min_mc / 1000, max: event.max_mc / 1000 }),
    level > 0 && goodsName(subject),
    event.error !== null &&
      t(event.declares_error ? "goods.trace.correction" : "goods.trace.withdrawn"),
    !event.binding && t("goods.trace.not_binding"),
  ]
    .filter(Boolean)
    .join(" · ");
}
