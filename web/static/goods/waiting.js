/** Lists the organization's events that wait in its gateway for an earlier event. */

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

/** @param {{load: {data?: any[], error?: unknown}}} props */
export function Waiting({ load: { data, error } }) {
  if (!error && !data?.length) return null;
  return html`<section class="card">
    <h2>${t("goods.waiting.title")}</h2>
    <p>${t("goods.waiting.hint")}</p>
    ${error && html`<${Failure} error=${error} />`}
    <ul class="list">
      ${data?.map(
        ({ step, goods, code, event_time_ms, until_ms }) =>
          html`<li>
            ${stepText(step)}${goods && `: ${goodsName(goods)}`}
            <div class="muted">
              ${t("goods.waiting.times", { at: dateTime(event_time_ms), until: dateTime(until_ms) })}
              ${" "}<code>${code}</code>
            </div>
          </li>`,
      )}
    </ul>
  </section>`;
}
