/** Shows one recall: the members' responses and this organization's stock and patients. */

import { useState } from "preact/hooks";
import { Details, Loaded, Page, Table, html, useLoad } from "../lib/ui.js";
import { date, dateTime, listed, t } from "../lib/i18n.js";
import { Acknowledge, Manage, mayRecall } from "./recall-forms.js";
import { Patients } from "./recall-patients.js";
import { amountsText, expiryText, goodsName, stockText, valueOf } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/**
 * @typedef {{id: string, recall: any, scope: string[], outcomes: any[], progress: any[],
 *   distribution: Share[], cut: boolean, gaps: string[]}} Progress
 * @typedef {{place: string, amount: import("./wording.js").Amount}} Share
 */

/**
 * Returns a sentence with the recall's author, date and class.
 * @param {Session} session @param {any} recall
 */
export const headline = (session, { organization, opened_ms, recall_class }) =>
  `${t("goods.recall.opened", { who: session.nameOf(organization), date: date(opened_ms) })} ${t(`goods.recall.classes.${recall_class}`)}`;

/** @param {{session: Session, id: string}} props */
export function Recall({ session, id }) {
  const load = useLoad(() => session.get(`/v1/recalls/${encodeURIComponent(id)}`));
  return html`<${Page}
    title=${t("goods.recall.title")}
    load=${load}
    answer=${() => answerOf(session, load.data)}
  >
    <${Parts} session=${session} found=${load.data} reload=${load.reload} />
  <//>`;
}

/** @param {Session} session @param {Progress} found */
function answerOf(session, { recall, progress }) {
  if (recall.closed_ms !== null)
    return t(recall.lifted ? "goods.recall.lifted" : "goods.recall.closed", {
      date: date(recall.closed_ms),
    });
  const { silent = [], unfinished = [] } = Object.groupBy(
    progress.filter(({ awaited }) => awaited),
    ({ acknowledgment }) => (acknowledgment?.incomplete ? "unfinished" : "silent"),
  );
  /** @param {any[]} rows */
  const named = (rows) => ({
    count: rows.length,
    who: listed(rows.map(({ organization }) => session.nameOf(organization))),
  });
  const sentences = [];
  if (silent.length || !unfinished.length) sentences.push(t("goods.recall.answer", named(silent)));
  if (unfinished.length) sentences.push(t("goods.recall.unfinished", named(unfinished)));
  return sentences.join(" ");
}

/** @param {{session: Session, found: Progress, reload: () => unknown}} props */
function Parts({ session, found, reload }) {
  const { id, recall, scope, outcomes, progress, cut, gaps } = found;
  const [recipients, setRecipients] = useState(null);
  const own = progress.find((each) => each.organization === session.wallet.organization);
  const isOpen = recall.closed_ms === null;
  return html`
    <section class="notice ${isOpen ? "bad" : ""}">
      <p>${headline(session, recall)}</p>
      <ul>
        ${scope.map((name) => html`<li><strong>${goodsName(name)}</strong></li>`)}
        ${outcomes.map((each) => html`<li>${t("goods.recall.outcome", { goods: goodsName(each.id) })}</li>`)}
      </ul>
      ${recall.note && html`<${Note} session=${session} id=${id} />`}
      <${Details}><code>${id}</code><//>
    </section>
    ${cut && html`<p class="notice warning">${t("goods.recall.cut")}</p>`}
    ${(found.distribution.length > 0 || !progress.length) && html`<${Distribution} shares=${found.distribution} />`}
    ${
      progress.length > 0 &&
      html`<h2>${t("goods.recall.who")}</h2>
        <${Answers} session=${session} progress=${progress} />`
    }
    <h2>${t("goods.recall.our_packs")}</h2>
    <${Stock}
      key=${recall.covered}
      session=${session}
      isConcerned=${Boolean(own)}
      lots=${own || cut ? [...scope, ...outcomes.map((each) => each.id)] : []}
    />
    <${Patients}
      key=${recall.covered}
      ...${{ session, id, gaps }}
      count=${own?.dispensings ?? 0}
      onFound=${setRecipients}
    />
    ${isOpen && html`<${Acknowledge} ...${{ session, id, own, recipients, reload }} />`}
    ${isOpen && mayRecall(session, recall) && html`<${Manage} ...${{ session, id, reload }} />`}
  `;
}

/** @param {{session: Session, id: string}} props */
function Note({ session, id }) {
  const { data, error } = useLoad(() => session.get(`/v1/recalls/${id}/note`));
  return error
    ? html`<p>${t("goods.recall.note_closed")}</p>`
    : data && html`<blockquote>${data.text}</blockquote>`;
}

/**
 * Shows one bar for each unit, because pieces and kilograms cannot be added.
 * @param {{shares: Share[]}} props
 */
function Distribution({ shares }) {
  const units = [...new Set(shares.map(({ amount }) => amount.unit))].sort();
  const bars = units.map((unit) => shares.filter(({ amount }) => amount.unit === unit));
  /** Flex factors that add up to less than 1 would not fill the bar. @param {Share} share */
  const growth = (share) => ({ flexGrow: valueOf(share.amount) * 1e6 });
  return html`<section class="card distribution">
    <h2>${t("goods.recall.distribution")}</h2>
    ${!bars.length && html`<p>${t("goods.recall.no_goods")}</p>`}
    ${bars.map(
      (bar) =>
        html`<div class="shares" aria-hidden="true">
            ${bar.map((share) => html`<i class=${share.place} style=${growth(share)} />`)}
          </div>
          <ul class="legend">
            ${bar.map(({ place, amount }) => html`<li class=${place}>${t(`goods.recall.places.${place}`)}: <strong>${amountsText([amount])}</strong></li>`)}
          </ul>`,
    )}
  </section>`;
}

/** @param {{session: Session, progress: any[]}} props */
function Answers({ session, progress }) {
  const rows = progress.map(({ organization, held, dispensed, awaited, acknowledgment: said }) => [
    html`<strong>${session.nameOf(organization)}</strong>`,
    amountsText(held),
    amountsText(dispensed),
    html`${answerBadge(awaited, said)}
    ${
      said &&
      html`<p class="muted">
        ${dateTime(said.acknowledged_ms)}<br />${t("goods.recall.reported", { ...said, held: amountsText(said.held), dispensed: amountsText(said.dispensed) })}
      </p>`
    }`,
  ]);
  return html`<${Table}
    rows=${rows}
    titles=${["organization", "held", "dispensed", "answer"].map((each) => t(`goods.recall.columns.${each}`))}
  />`;
}

/** @param {boolean} awaited @param {any} said */
function answerBadge(awaited, said) {
  if (!said) return html`<span class="badge bad">${t("goods.recall.not_answered")}</span>`;
  if (said.incomplete)
    return html`<span class="badge warning">${t("goods.recall.incomplete")}</span>`;
  if (awaited) return html`<span class="badge bad">${t("goods.recall.outdated")}</span>`;
  return html`<span class="badge good">${t("goods.recall.answered")}</span>`;
}

/**
 * Shows this organization's stock of `lots`, including inbound shipments.
 * @param {{session: Session, lots: string[], isConcerned: boolean}} props
 */
function Stock({ session, lots, isConcerned }) {
  const load = useLoad(async () => {
    const rows = [];
    for (const lot of lots) {
      const holders = await holdersOf(session, lot).catch((error) => {
        if (![400, 404].includes(error.status)) throw error;
        // The ledger accepts names that no label could have. They must not hide the other lots.
        rows.push([goodsName(lot), "–", "–", t("goods.recall.not_counted")]);
        return [];
      });
      for (const each of holders) {
        const holder = each.receiver ?? (each.outcome === "in hand" && each.organization);
        if (holder !== session.wallet.organization) continue;
        const where = t(each.receiver ? "goods.recall.incoming" : "goods.recall.in_stock");
        rows.push([goodsName(lot), expiryText(each.expires_ms), stockText(each), where]);
      }
    }
    return rows;
  });
  const titles = [
    t("goods.recall.columns.goods"),
    t("goods.expiry"),
    t("goods.recall.columns.amount"),
    t("goods.recall.columns.where"),
  ];
  const none = t(isConcerned ? "goods.recall.no_stock" : "goods.recall.no_packs");
  return html`<${Loaded} load=${load}>
    ${load.data?.length ? html`<${Table} titles=${titles} rows=${load.data} />` : html`<p>${none}</p>`}
  <//>`;
}

/** Lists who has a lot, a product or a pack. @param {Session} session @param {string} name */
async function holdersOf(session, name) {
  const path = encodeURIComponent(name);
  if (!/^01\/\d{14}\/(21|235)\//.test(name))
    return session.list(`/v1/lots/${path}/holders`, {}, "holders");
  const { status, custodian, shipment, expires_ms } = await session.get(`/v1/items/${path}`);
  const place = { organization: custodian, receiver: shipment?.shipment.receiver };
  return status === "active" ? [{ ...place, outcome: "in hand", pieces: 1, expires_ms }] : [];
}
