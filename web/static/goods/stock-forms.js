/** Forms that count a lot, offer it, or ask for a product. */

import { useLayoutEffect, useRef } from "preact/hooks";
import { Problem } from "../lib/problems.js";
import { Field, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { captureEvents, objectEvent } from "./capture.js";
import { amountOf, exact, lotText, quantityText, unitName, valueOf } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/**
 * @typedef {{session: Session, kind: string, row: any, lot?: any, cancel: () => void,
 *   finish: (text: string) => unknown}} Props `row` is the product's row in the stock list.
 */

const DAY_MS = 86_400_000;
const COUNT = { bizStep: "stock_taking", disposition: "completeness_verified" };

/**
 * A form that starts with a quantity. `limits` are further attributes of that field.
 * @param {Props & {action: (values: any) => unknown, limits: object, children: any}} props
 */
function QuantityForm({ kind, row, lot, cancel, action, limits, children }) {
  const { id, name, unit = "" } = row;
  const card = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => card.current?.querySelector("input")?.focus(), []);
  const step = unit ? "0.000001" : "1";
  return html`<section class="card" ref=${card}>
    <h3>${t(`goods.stock.${kind}.title`, { goods: lot ? lotText(lot.id) : name || id })}</h3>
    <${Form} submit=${t(`goods.stock.${kind}.submit`)} action=${action} cancel=${cancel}>
      <${Field}
        label=${t("goods.stock.quantity", { unit: unitName(unit) })}
        hint=${t(`goods.stock.${kind}.hint`)}
        ...${{ type: "number", name: "quantity", required: true, step, min: step, max: 1e9, ...limits }}
      />
      ${children}
    <//>
  </section>`;
}

/** Captures a count, like `supply count`. @param {Props} props */
export function Count(props) {
  const { session, row, lot, finish } = props;
  /** @param {{quantity: string}} values */
  async function count({ quantity }) {
    // Goods may have moved since the page was loaded.
    const path = `/v1/lots/${encodeURIComponent(lot.id)}/holders`;
    const known = (await session.get(`${path}?limit=1`)).lot;
    if (!known.amount || known.unit !== row.unit) throw new Problem("count.serialized");
    const own = (await session.list(path, {}, "holders")).find(
      (each) => each.organization === session.wallet.organization && each.outcome === "in hand",
    );
    const packs = own && !row.unit ? own.pieces : 0;
    const counted = Number(quantity);
    if (counted < packs) throw new Problem("count.serialized");
    const goods = { name: lot.id, quantity: counted, unit: row.unit };
    // An EPCIS quantity cannot be zero.
    const none = { action: "DELETE", quantityList: [{ epcClass: `https://id.gs1.org/${lot.id}` }] };
    const event = objectEvent(session.clockMs(), counted ? [goods] : [], COUNT);
    const [problem] = await captureEvents(session, [counted ? event : { ...event, ...none }]);
    if (problem?.code === "supply.unverified") throw new Problem("count.too_many");
    if (problem) throw problem;
    const change = exact(counted - packs - (own?.amount ? valueOf(own.amount) : 0));
    if (!change) return finish(t("goods.stock.count.same"));
    const values = { quantity: quantityText(Math.abs(change), row.unit) };
    return finish(t(`goods.stock.count.${change < 0 ? "less" : "more"}`, values));
  }
  return html`<${QuantityForm} ...${props} action=${count} limits=${{ min: 0 }} />`;
}

/** Posts an offer of a lot, or a need for a product. @param {Props} props */
export function PostNotice(props) {
  const { session, kind, row, lot, finish } = props;
  /** @param {Record<string, string>} values */
  async function post({ quantity, days, text }) {
    const amount = amountOf(Number(quantity), row.unit ?? "");
    // The ledger's time is that of the next block, which the node's clock must not overshoot.
    const { at_ms } = await session.get(`/v1/stock/${encodeURIComponent(row.id)}`);
    const notice = { kind, subject: (lot ?? row).id, until_ms: at_ms + Number(days) * DAY_MS };
    await session.submit([{ type: "notice.post", ...notice, quantity: amount, text }]);
    return finish(t("goods.stock.sent"));
  }
  const unused = lot && (row.unit ? lot.will_expire : Math.floor(lot.will_expire));
  const limits = lot && { max: lot.usable, defaultValue: String(unused || "") };
  return html`<${QuantityForm} ...${props} action=${post} limits=${limits}>
    <${Field}
      label=${t("goods.stock.duration")}
      ...${{ type: "number", name: "days", required: true, min: 1, max: 90, defaultValue: "14" }}
    />
    <${Field}
      label=${t("goods.stock.text")}
      hint=${t("goods.stock.public")}
      name="text"
      maxlength="200"
    />
  <//>`;
}

/** @param {Session} session @param {{kind: string, subject: string}} notice */
export const endNotice = (session, { kind, subject }) =>
  session.submit([{ type: "notice.post", kind, subject, text: "" }]);
