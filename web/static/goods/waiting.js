/** Lists the organization's events that its gateway has accepted, but not captured yet. */

import { Failure, html } from "../lib/ui.js";
import { dateTime, hasText, t } from "../lib/i18n.js";
import { goodsName } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/** Returns nothing at a node that lacks the organization's gateway. @param {Session} session */
export const waitingEvents = (session) =>
  session.list("/v1/supply/waiting?limit=200").catch((error) => {
    if (![403, 404].includes(error.status)) throw error;
    return [];
  });

/** @param {string} step */
const stepText = (step) =>
  hasText(`goods.trace.steps.${step}`)
    ? t(`goods.trace.steps.${step}`)
    : t("goods.trace.other_step", { step });

/** @param {any} event */
const timesText = ({ event_time_ms, until_ms, events }) =>
  until_ms === null
    ? t("goods.waiting.queued", { at: dateTime(event_time_ms), steps: events })
    : t("goods.waiting.times", { at: dateTime(event_time_ms), until: dateTime(until_ms) });

/** @param {{load: {data?: any[], error?: unknown}}} props */
export function Waiting({ load: { data, error } }) {
  if (!error && !data?.length) return null;
  return html`<section class="card">
    <h2>${t("goods.waiting.title")}</h2>
    <p>${t("goods.waiting.hint")}</p>
    ${error && html`<${Failure} error=${error} />`}
    <ul class="list">
      ${data?.map(
        ({ step, goods, code, ...event }) =>
          html`<li>
            ${stepText(step)}${goods && `: ${goodsName(goods)}`}
            <div class="muted">${timesText(event)}${" "}<code>${code}</code></div>
          </li>`,
      )}
    </ul>
  </section>`;
}
