/** Lists the organization's events that do not add up yet, and those that its gateway has queued. */

import { Failure, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { Withdraw, mayWithdraw } from "./corrections.js";
import { Finding } from "./findings.js";
import { amountsText, goodsText, stepName } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/** Returns nothing at a node that lacks the organization's gateway. @param {Session} session */
export const waitingEvents = (session) =>
  session.list("/v1/supply/waiting?limit=200").catch((error) => {
    if (![403, 404].includes(error.status)) throw error;
    return [];
  });

/** @param {{session: Session, load: {data?: any[], error?: unknown}, reload: () => unknown}} props */
export function Waiting({ session, load: { data, error }, reload }) {
  if (!error && !data?.length) return null;
  return html`<section class="card waiting">
    <h2>${t("goods.waiting.title")}</h2>
    <p>${t("goods.waiting.hint")}</p>
    ${error && html`<${Failure} error=${error} />`}
    <ul class="list">
      ${data?.map((event) => html`<${Entry} key=${event.job + event.id} ...${{ session, event, reload }} />`)}
    </ul>
  </section>`;
}

/** @param {{session: Session, event: any, reload: () => unknown}} props */
function Entry({ session, event, reload }) {
  const { step, goods, code, number, event_time_ms, until_ms, events, amount } = event;
  const isQueued = code === "capture.queued";
  return html`<li>
    <h3>
      ${stepName(event)}${goods && `: ${goodsText(goods, amount.length && amountsText(amount))}`}
    </h3>
    ${isQueued ? html`<p>${t("goods.waiting.queued", { steps: events })}</p>` : html`<${Finding} code=${code} />`}
    <p class="muted">
      ${t("goods.waiting.happened", { at: dateTime(event_time_ms) })}
      ${until_ms !== null && ` ${t("goods.waiting.until", { until: dateTime(until_ms) })}`}
    </p>
    ${!isQueued && mayWithdraw(session, step) && html`<${Withdraw} ...${{ session, number, reload }} />`}
  </li>`;
}
