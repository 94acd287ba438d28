/** Lists alerts about this organization's node, votes and goods, and rejected attempts. */

import { goodsName } from "../goods/wording.js";
import { Page, href, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { proposalsFor, subjectText } from "./proposals.js";
import { Reasons } from "./reasons.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {{text: string, about?: string, link?: string}} Alert */

const EVERY_MS = 15_000;
const ATTEMPTS_SHOWN = 50;
const UNANNOUNCED = "shipment.unannounced";
const ABOUT_A_LOT = new Set(["export.reported", "shipment.corrected", "shipment.unbacked"]);
const GOODS_SHOWN = 3;

/** @param {PageProps} props */
export default function Alerts({ session }) {
  const load = useLoad(() => alertsFor(session), [], EVERY_MS);
  const { reasons = [], node = [], votes = [], goods = [], attempts = [] } = load.data ?? {};
  return html`<${Page}
    title=${t("network.alerts.title")}
    load=${load}
    answer=${t("network.alerts.answer", { count: [reasons, node, votes, goods].flat().length })}
  >
    <${Reasons} reasons=${reasons} />
    ${Object.entries({ node, votes, goods, attempts }).map(
      ([group, alerts]) =>
        alerts.length > 0 &&
        html` <h2>${t(`network.alerts.groups.${group}`)}</h2>
          <ul class="list card">
            ${alerts.map(
              (/** @type {Alert} */ { text, about, link }) =>
                html`<li>
                  ${link ? html`<a href=${link}>${text}</a>` : text}${about && html`<div class="muted">${about}</div>`}
                </li>`,
            )}
          </ul>`,
    )}
    ${load.data?.isCut && html`<p class="muted">${t("network.alerts.cut")}</p>`}
  <//>`;
}

/** @param {Session} session */
async function alertsFor(session) {
  const [status, { proposals }, found] = await Promise.all([
    session.get("/v1/status"),
    proposalsFor(session),
    supplyAlerts(session),
  ]);
  return {
    isCut: found.isCut,
    reasons: status.reasons,
    node: nodeAlerts(session, status),
    votes: proposals
      .filter((each) => each.isWaiting)
      .map((each) => ({
        text: subjectText(session, each.proposal.subject),
        link: href("network/votes"),
      })),
    goods: found.alerts.map((each) => goodsAlert(session, each)),
    attempts: found.attempts.reverse().map(({ kind, organization, timestamp_ms, things }) => ({
      text: t(`network.alerts.${kind}`, { who: session.nameOf(organization) }),
      about: `${dateTime(timestamp_ms)} · ${someOf(things)}`,
    })),
  };
}

/**
 * Returns all open alerts, most serious first, the latest attempts, and whether earlier ones
 * are omitted.
 * @param {Session} session
 */
async function supplyAlerts(session) {
  const alerts = new Map();
  /** @type {any[]} */
  let attempts = [];
  let page = await session.get("/v1/supply/alerts");
  let [after, isCut] = ["", page.truncated];
  for (;;) {
    // A page that continues one of the two lists repeats the other.
    for (const each of page.alerts) alerts.set(JSON.stringify(each), each);
    if (page.next_alerts) after = `&after=${page.next_alerts}`;
    else attempts = attempts.concat(page.attempts);
    isCut ||= attempts.length > ATTEMPTS_SHOWN;
    attempts = attempts.slice(-ATTEMPTS_SHOWN);
    const from = page.next_alerts ? page.from_height : page.next;
    if (from === null) return { alerts: [...alerts.values()], attempts, isCut };
    page = await session.get(`/v1/supply/alerts?from=${from}${after}`);
  }
}

/** @param {string[]} names */
const someOf = (names) =>
  names.slice(0, GOODS_SHOWN).map(goodsName).join(", ") + (names.length > GOODS_SHOWN ? ", …" : "");

/** @param {Session} session @param {{equivocators: string[], validator_removal: any, gateway: any, warnings: {code: string}[], rules: any}} status @returns {Alert[]} */
function nodeAlerts(session, { equivocators, validator_removal, gateway, warnings, rules }) {
  const texts = validator_removal ? [t("network.alerts.validator_removal")] : [];
  const { activation } = rules;
  for (const code of new Set(warnings.map((each) => each.code)))
    texts.push(
      t(`network.warnings.${code}`, {
        ...activation,
        when: activation && dateTime(activation.at_ms),
        who: equivocators.map((each) => session.nameOf(each)).join(", "),
        count: gateway?.failures.count,
      }),
    );
  return texts.map((text) => ({ text }));
}

/** @param {Session} session @param {{kind: string, subject: string, details: string[]}} alert @returns {Alert} */
function goodsAlert(session, { kind, subject, details }) {
  const text = t(`network.alerts.goods.${kind.replace(".", "_")}`);
  if (kind.startsWith("recall."))
    return { text, about: someOf(details), link: href("goods/recalls", { id: subject }) };
  if (kind.startsWith("shipment.") && kind !== UNANNOUNCED && !ABOUT_A_LOT.has(kind))
    return { text, about: details.map((each) => session.nameOf(each)).join(" → ") };
  // Unlike a member's ID, an item's has a slash or a colon.
  const namesItem = kind === "shipment.unbacked" && details.some((each) => /[/:]/.test(each));
  if (kind.startsWith("intake.") || namesItem) {
    const [code] = details.slice(-1);
    const members = details.slice(0, -1).map((each) => session.nameOf(each));
    const about = `${goodsName(code)} · ${members.join(", ")}`;
    return { text, about, link: href("goods/trace", { code }) };
  }
  const stock = href("goods/stock", { id: subject });
  if (kind.startsWith("notice.") || ABOUT_A_LOT.has(kind))
    return { text, about: `${goodsName(subject)} · ${session.nameOf(details[0])}`, link: stock };
  if (kind.startsWith("stock.")) return { text, about: goodsName(subject), link: stock };
  const code = ["suspect", "verification"].includes(kind) ? details[0] : subject;
  return { text, about: goodsName(code), link: href("goods/trace", { code }) };
}
