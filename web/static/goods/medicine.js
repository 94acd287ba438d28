/** Shows the stock of a product and its equivalents: projection, lots, notices and other holders. */

import { useState } from "preact/hooks";
import { Chart } from "../lib/chart.js";
import { Button, Page, href, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { OutOfDate } from "./findings.js";
import { LiftHold, PlaceHold } from "./holds.js";
import { SortedTable } from "./sorted-table.js";
import { Count, PostNotice, endNotice } from "./stock-forms.js";
import { expiryText, goodsName, lotText, quantityText, unitName } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

const DAY_MS = 86_400_000;
/** As in `client/models/stock.py`. */
const LOW_DAYS = 7;
/** @type {Record<string, any>} */
const FORMS = {
  count: Count,
  offer: PostNotice,
  need: PostNotice,
  place: PlaceHold,
  lift: LiftHold,
};
export const FIGURES = ["days", "usable", "held", "on_the_way", "use", "will_expire"];

/** @param {any} row */
export const isLow = (row) => row.days_of_supply !== null && row.days_of_supply < LOW_DAYS;
/** @param {any} row */
const unitOf = (row) => row.unit || (row.id === row.group ? "doses" : "");
/** @param {any} row */
const nameOf = (row) => row.name || goodsName(row.id);
/** Rounds down, so that stock never seems to last longer than it does. @param {any} row */
const daysText = ({ days_of_supply: days }) =>
  t("goods.stock.days", { count: days < 1 ? Math.floor(days * 10) / 10 : Math.floor(days) });
/** @param {any} row @param {number} value */
const estimate = (row, value) =>
  quantityText(Number(value.toFixed(value >= 10 ? 0 : row.unit ? 3 : 1)), unitOf(row));

/**
 * Returns one member's medicines in the order of `rows`, each with the rows of its `products`.
 * A group with a single product is shown as that product, so that it is counted in packs.
 * @param {any[]} rows
 */
export function medicinesIn(rows) {
  const byGroup = Map.groupBy(rows, (row) => `${row.group || row.id} ${row.unit}`);
  return rows
    .filter((row) => !row.group || row.id === row.group)
    .map((total) => {
      const related = byGroup.get(`${total.id} ${total.unit}`) ?? [];
      const products = related.filter((row) => row.id !== row.group);
      const name = total.name || nameOf(products[0]);
      return products.length > 1
        ? { row: total, products, name: t("goods.stock.group", { name }) }
        : { row: products[0], products, name };
    });
}

/** Lists each amount that is on hold with its reason. @param {any[]} held @param {string} unit */
const heldText = (held, unit) =>
  held.map(
    ({ reason, quantity }) =>
      html`<div class="held">
        ${quantityText(quantity, unit)}${" "}
        <span class="badge bad">${t(`goods.stock.holds.${reason}`)}</span>
      </div>`,
  );

/** Returns what the `FIGURES` are sorted by. @param {any} row */
export const keysOf = (row) => [
  row.days_of_supply,
  ...[row.usable, row.held, row.on_the_way, row.use_per_day, row.will_expire],
];

/** Returns the cells for `FIGURES`. @param {any} row */
export const figuresOf = (row) => [
  row.days_of_supply === null
    ? t("goods.stock.unused")
    : html`<span class=${isLow(row) && "badge bad"}>${daysText(row)}</span>`,
  quantityText(row.usable, unitOf(row)),
  row.held ? heldText(row.held_for, unitOf(row)) : "–",
  row.on_the_way ? quantityText(row.on_the_way, unitOf(row)) : "–",
  row.use_per_day ? estimate(row, row.use_per_day) : "–",
  row.will_expire
    ? html`<span class="badge warning">${estimate(row, row.will_expire)}</span>`
    : "–",
];

/** @param {any} lot */
const lotKeys = (lot) => [
  ...[lotText(lot.id), lot.expires_ms],
  ...[lot.in_hand, lot.usable, lot.in_hand - lot.usable, lot.will_expire],
];

/** Returns a lot's holds besides that which is the reason for its held amount. @param {any} lot @returns {string[]} */
const furtherHolds = (lot) => lot.holds.slice(lot.held_for.length);

/** @param {{session: Session, id: string}} props */
export function Medicine({ session, id }) {
  const load = useLoad(() => session.get(`/v1/stock/${encodeURIComponent(id)}`));
  /** @type {{rows: any[], notices: any[], products: string[], at_ms: number}} */
  const { rows = [], notices = [], products = [], at_ms } = load.data ?? {};
  const byMember = Map.groupBy(rows, (row) => row.organization);
  const own = medicinesIn(byMember.get(session.wallet.organization) ?? []);
  const others = [...byMember.values()]
    .flatMap(medicinesIn)
    .filter(({ row }) => row.organization !== session.wallet.organization && row.usable)
    .sort((a, b) => b.row.will_expire - a.row.will_expire);
  const known = rows.find((row) => id.startsWith(row.id) && row.id !== row.group);
  const name = own[0]?.name ?? nameOf(known ?? { id, name: rows[0]?.name });
  const [first] = own.map((each) => each.row);
  const state = !first ? "absent" : first.days_of_supply === null ? "idle" : "lasts";
  const wanted = own.flatMap((each) => each.products)[0] ?? known ?? { id: `01/${products[0]}` };
  const [form, setForm] = useState(/** @type {any} */ (null));
  const [done, setDone] = useState({ text: "", tone: "" });
  /** @param {string} kind @param {any} row @param {any} [lot] */
  const opener = (kind, row, lot, texts = "goods.stock") =>
    html`<${Button}
      kind="secondary"
      action=${() => (setDone({ text: "", tone: "" }), setForm({ kind, row, lot, subject: lot?.id }))}
      >${t(`${texts}.${kind}.open`)}<//
    >`;
  /** @param {string} text */
  async function finish(text, tone = "good") {
    await load.reload();
    setForm(null);
    setDone({ text, tone });
  }
  /** @param {any} row @param {any} lot */
  const lotCells = (row, lot) => [
    html`<strong>${lotText(lot.id)}</strong><br /><span class="muted">${nameOf(row)}</span>`,
    expiryText(lot.expires_ms),
    quantityText(lot.in_hand, row.unit),
    quantityText(lot.usable, row.unit),
    html`${heldText(lot.held_for, row.unit)}
    ${furtherHolds(lot).map((hold) => html`<span class="badge bad">${t(`goods.stock.holds.${hold}`)}</span>`)}`,
    lot.will_expire ? estimate(row, lot.will_expire) : "–",
    html`<div class="filter">
      ${session.wallet.kind !== "auditor" && opener("count", row, lot)}
      ${lot.usable > 0 && opener("offer", row, lot)}
      ${lot.usable > 0 && opener("place", row, lot, "goods.holds")}
      ${lot.liftable && opener("lift", row, lot, "goods.holds")}
    </div>`,
  ];
  const lots = own
    .flatMap((each) => each.products)
    .flatMap((row) =>
      row.lots.map((/** @type {any} */ lot) => ({
        keys: lotKeys(lot),
        cells: () => lotCells(row, lot),
      })),
    );
  const holders = others.map(({ row, name }) => {
    const member = session.nameOf(row.organization);
    const who = html`<strong>${member}</strong><br /><span class="muted">${name}</span>`;
    return { keys: [member, ...keysOf(row)], cells: () => [who, ...figuresOf(row)] };
  });
  /** @param {string[]} names */
  const titles = (...names) => names.map((each) => t(`goods.stock.columns.${each}`));

  return html`<${Page}
    title=${t("goods.stock.one")}
    load=${load}
    answer=${t(`goods.stock.${state}`, { name, days: state === "lasts" && daysText(first) })}
  >
    <${OutOfDate} answer=${load.data} />
    ${own.map((each) => html`<${Outlook} ...${each} atMs=${at_ms} />`)}
    <h2>${t("goods.stock.lots")}</h2>
    ${lots.length > 0 && html`<${SortedTable} titles=${titles("lot", "expiry", "in_hand", "usable", "held", "will_expire", "actions")} rows=${lots} />`}
    <div class="actions">${opener("need", wanted)}</div>
    ${form && html`<${FORMS[form.kind]} key=${form.kind + form.lot?.id} session=${session} ...${form} finish=${finish} reload=${load.reload} cancel=${() => setForm(null)} />`}
    <div role="status">${done.text && html`<p class="notice ${done.tone}">${done.text}</p>`}</div>
    <${Notices} session=${session} notices=${notices} reload=${load.reload} />
    <h2>${t("goods.stock.others")}</h2>
    ${
      others.length
        ? html`<div class="stock">
            <${SortedTable} titles=${titles("member", ...FIGURES)} rows=${holders} />
          </div>`
        : html`<p>${t("goods.stock.nobody")}</p>`
    }
    <p><a href=${href("goods/stock")}>${t("goods.stock.back")}</a></p>
  <//>`;
}

/** @param {{row: any, products: any[], atMs: number}} props */
function Outlook({ row, products, atMs }) {
  /** @param {{projection: number[][], doses: number}} each @param {string} label */
  const line = (each, label, factor = each === row ? 1 : each.doses) => ({
    label,
    points: each.projection.map(([days, quantity], index) => {
      const isLoss = days === each.projection[index - 1]?.[0];
      const [ms, value] = [Math.round(atMs + days * DAY_MS), quantity * factor];
      const note = isLoss ? t("goods.stock.expires") : undefined;
      return { ms, when: date(ms), value, text: estimate(row, value), note, marked: isLoss };
    }),
  });
  const stocked = products.filter((each) => each.usable);
  const parts = stocked.length > 1 ? stocked.map((each) => line(each, nameOf(each))) : [];
  return html`<dl class="tiles figures">
      ${figuresOf(row).map(
        (figure, index) =>
          html`<div class="tile">
            <dt>${t(`goods.stock.columns.${FIGURES[index]}`)}</dt>
            <dd>${figure}</dd>
          </div>`,
      )}
    </dl>
    <section class="card">
      <${Chart}
        label=${t("goods.stock.chart")}
        unit=${unitName(unitOf(row))}
        series=${[line(row, t("goods.stock.together")), ...parts]}
      />
      <p class="muted">${t("goods.stock.assumes")}</p>
    </section>`;
}

/** @param {{session: Session, notices: any[], reload: () => unknown}} props */
export const Notices = ({ session, notices, reload }) =>
  notices.length > 0 &&
  html`<h2>${t("goods.stock.notices")}</h2>
    <ul class="list card">
      ${notices.map((each) => {
        const { kind, organization, quantity, unit, subject, until_ms, text } = each;
        const who = session.nameOf(organization);
        // The node lists an offer of nothing only to its author, who can then end it.
        const state = kind === "offer" && quantity === 0 ? "empty" : kind;
        return html`<li key=${[kind, organization, subject].join()}>
          <a href=${href("goods/stock", { id: subject })}
            >${t(`goods.stock.posted.${state}`, { who, quantity: quantityText(quantity ?? 0, unit), name: each.name || goodsName(subject) })}</a
          >
          <div class="muted">
            ${subject.includes("/10/") && `${lotText(subject)} · `}${t("goods.stock.until", { date: date(until_ms) })}
          </div>
          ${text && html`<blockquote>${text}</blockquote>`}
          ${organization === session.wallet.organization && html`<${Button} kind="link" action=${() => endNotice(session, each).then(reload)}>${t("goods.stock.end")}<//>`}
        </li>`;
      })}
    </ul>`;
