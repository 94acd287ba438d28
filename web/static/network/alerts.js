/** Lists alerts about this organization's node, votes and goods, and rejected attempts. */

import { Finding, OutOfDate, isFinding } from "../goods/findings.js";
import { senderText } from "../goods/suppliers.js";
import { goodsName, isClass } from "../goods/wording.js";
import { Failure, Page, href, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { proposalsFor, subjectText } from "./proposals.js";
import { Reasons } from "./reasons.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {{text: string, about?: string, link?: string, finding?: {code: string, isOwn: boolean}}} Alert */

const EVERY_MS = 15_000;
const ATTEMPTS_SHOWN = 50;
const ABOUT_A_DELIVERY = new Set(["shipment.incomplete", "shipment.overdue"]);
const ABOUT_A_LOT = new Set(["export.reported", "shipment.corrected", "shipment.unbacked"]);
const GOODS_SHOWN = 3;

/** @param {PageProps} props */
export default function Alerts({ session }) {
  const load = useLoad(() => alertsFor(session), [], EVERY_MS);
  const { reasons = [], node = [], votes = [], goods = [], attempts = [] } = load.data ?? {};
  const failure = load.data?.failure;
  return html`<${Page}
    title=${t("network.alerts.title")}
    load=${load}
    answer=${t("network.alerts.answer", { count: [reasons, node, votes, goods, failure ?? []].flat().length })}
  >
    ${failure && html`<${Failure} error=${failure} />`}
    <${OutOfDate} answer=${load.data} />
    <${Reasons} reasons=${reasons} />
    ${Object.entries({ node, votes, goods, attempts }).map(
      ([group, alerts]) =>
        alerts.length > 0 &&
        html` <h2>${t(`network.alerts.groups.${group}`)}</h2>
          <ul class="list card">
            ${alerts.map(
              (/** @type {Alert} */ { text, about, link, finding }) =>
                html`<li>
                  ${link ? html`<a href=${link}>${text}</a>` : text}${about && html`<div class="muted">${about}</div>`}
                  ${finding && html`<${Finding} ...${finding} />`}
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
    supplyAlerts(session).catch((failure) => {
      // The alerts about the node matter most while it cannot answer for goods.
      if (failure.code !== "supply.view_unavailable") throw failure;
      return { alerts: [], attempts: [], isCut: false, current: true, failure };
    }),
  ]);
  return {
    isCut: found.isCut,
    current: found.current,
    failure: found.failure,
    reasons: status.reasons,
    node: nodeAlerts(session, status),
    votes: proposals
      .filter((each) => each.isWaiting)
      .map((each) => ({
        text: subjectText(session, each.proposal.subject),
        link: href("network/votes"),
      })),
    goods: await Promise.all(found.alerts.map((alert) => goodsAlert(session, alert))),
    attempts: found.attempts.reverse().map((attempt) => attemptAlert(session, attempt)),
  };
}

/** @param {Session} session @param {any} attempt @returns {Alert} */
function attemptAlert(session, { kind, code, organization, timestamp_ms, things }) {
  const isOwn = organization === session.wallet.organization;
  return {
    text: t(`network.alerts.${kind}`, { who: session.nameOf(organization) }),
    about: `${dateTime(timestamp_ms)} · ${someOf(things)}`,
    link: things.length ? href("goods/trace", { code: things[0] }) : undefined,
    finding: isFinding(code) ? { code, isOwn } : undefined,
  };
}

/**
 * Returns all open alerts, most serious first, the latest attempts, and whether earlier ones
 * are omitted.
 * @param {Session} session
 */
async function supplyAlerts(session) {
  let page = await session.get("/v1/supply/alerts");
  /** @type {{attempts: any[], truncated: boolean, current: boolean}} */
  const { attempts, truncated, current } = page;
  const alerts = [...page.alerts];
  while (page.next_alerts) {
    page = await session.get(`/v1/supply/alerts?after=${page.next_alerts}`);
    alerts.push(...page.alerts);
  }
  const isCut = truncated || attempts.length > ATTEMPTS_SHOWN;
  return { alerts, attempts: attempts.slice(-ATTEMPTS_SHOWN), isCut, current, failure: undefined };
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

/**
 * @param {Session} session @param {{subject: string, details: string[], goods: string[]}} alert
 * @returns {Promise<{about: string, link: string}>}
 */
async function aboutDelivery(session, { subject, details: [sender, receiver], goods }) {
  if (receiver !== session.wallet.organization) {
    const route = `${session.nameOf(sender)} → ${session.nameOf(receiver)}`;
    return {
      about: `${someOf(goods)} · ${route}`,
      link: href("goods/trace", { code: goods[0] ?? "" }),
    };
  }
  const from = await senderText(session, Number(subject), { sender, receiver });
  return {
    about: `${someOf(goods)} · ${from}`,
    link: href("goods/deliveries", { number: subject }),
  };
}

/**
 * @param {Session} session
 * @param {{kind: string, subject: string, details: string[], goods: string[]}} alert
 * @returns {Promise<Alert>}
 */
async function goodsAlert(session, alert) {
  const { kind, subject, details } = alert;
  const text = t(`network.alerts.goods.${kind.replace(".", "_")}`);
  if (kind.startsWith("recall."))
    return { text, about: someOf(details), link: href("goods/recalls", { id: subject }) };
  if (ABOUT_A_DELIVERY.has(kind)) return { text, ...(await aboutDelivery(session, alert)) };
  // Unlike a member's ID, an item's has a slash or a colon.
  const namesItem = kind === "shipment.unbacked" && details.some((each) => /[/:]/.test(each));
  if (kind.startsWith("intake.") || namesItem) {
    const [code] = details.slice(-1);
    const members = details.slice(0, -1).map((each) => session.nameOf(each));
    const about = `${goodsName(code)} · ${members.join(", ")}`;
    return { text, about, link: href("goods/trace", { code }) };
  }
  const stock = href("goods/stock", { id: subject });
  if (kind.startsWith("notice.") || ABOUT_A_LOT.has(kind)) {
    // The subject is an item if the node knows no lot for it.
    const link = isClass(subject) ? stock : href("goods/trace", { code: subject });
    return { text, about: `${goodsName(subject)} · ${session.nameOf(details[0])}`, link };
  }
  if (kind.startsWith("stock.")) return { text, about: goodsName(subject), link: stock };
  const code = ["suspect", "verification"].includes(kind) ? details[0] : subject;
  return { text, about: goodsName(code), link: href("goods/trace", { code }) };
}
