/** Forms that count a lot, offer it, or ask for a product. */

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Field, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { captureEvents, objectEvent } from "./capture.js";
import { Findings } from "./findings.js";
import { amountOf, exact, inHand, lotText, quantityText, unitName } from "./wording.js";
/** @import {Problem} from "../lib/problems.js" */
/** @import {Session} from "../lib/session.js" */

/**
 * @typedef {{session: Session, kind: string, row: any, lot?: any, cancel: () => void,
 *   finish: (text: string, tone?: string) => unknown, reload: () => unknown}} Props `row` is the product's row in
 *   the stock list.
 */

const DAY_MS = 86_400_000;
/** A count has to be confirmed if it differs by more than this share of the recorded stock. */
const LARGE_SHARE = 0.1;
const COUNT = { bizStep: "stock_taking", disposition: "completeness_verified" };

/**
 * A form that starts with a quantity. `limits` are further attributes of that field.
 * @param {Props & {action: (values: any) => unknown, limits: object, submit?: string, children: any}} props
 */
function QuantityForm({ kind, row, lot, cancel, action, limits, submit, children }) {
  const { id, name, unit = "" } = row;
  const card = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => card.current?.querySelector("input")?.focus(), []);
  const step = unit ? "0.000001" : "1";
  return html`<section class="card" ref=${card}>
    <h3>${t(`goods.stock.${kind}.title`, { goods: lot ? lotText(lot.id) : name || id })}</h3>
    <${Form} submit=${submit ?? t(`goods.stock.${kind}.submit`)} action=${action} cancel=${cancel}>
      <${Field}
        label=${t("goods.stock.quantity", { unit: unitName(unit) })}
        hint=${t(`goods.stock.${kind}.hint`)}
        ...${{ type: "number", name: "quantity", required: true, step, min: step, max: 1e9, ...limits }}
      />
      ${children}
    <//>
  </section>`;
}

/** @param {number} atMs @param {string} name @param {number} quantity @param {string} unit */
function countEvent(atMs, name, quantity, unit) {
  if (quantity) return objectEvent(atMs, [{ name, quantity, unit }], COUNT);
  // An EPCIS quantity cannot be zero.
  const none = { action: "DELETE", quantityList: [{ epcClass: `https://id.gs1.org/${name}` }] };
  return objectEvent(atMs, [], { ...COUNT, ...none });
}

/** Captures a count, like `supply count`. @param {Props} props */
export function Count(props) {
  const { session, row, lot, finish } = props;
  const [doubt, setDoubt] = useState(
    /** @type {{counted: number, recorded: number} | null} */ (null),
  );
  const [problems, setProblems] = useState(/** @type {Problem[]} */ ([]));
  /** @param {number} quantity */
  const text = (quantity) => quantityText(quantity, row.unit);

  /** @param {{quantity: string}} values */
  async function count({ quantity }) {
    setProblems([]);
    const counted = Number(quantity);
    // Goods may have moved since the page was loaded.
    const recorded = (await inHand(session, lot.id, row.unit)).quantity;
    const isConfirmed = doubt?.counted === counted && doubt.recorded === recorded;
    if (Math.abs(counted - recorded) > LARGE_SHARE * recorded && !isConfirmed)
      return setDoubt({ counted, recorded });
    const event = countEvent(session.clockMs(), lot.id, counted, row.unit);
    const found = await captureEvents(session, [event]);
    setDoubt(null);
    setProblems(found);
    // A count takes effect even if it gives a later step a finding.
    if (found.length) return props.reload();
    const after = await inHand(session, lot.id, row.unit);
    if (!after.current) return finish(t("goods.stock.count.unsure"), "warning");
    // A later event, or one from a clock that is ahead, changes the stock after the count.
    if (after.quantity !== counted)
      return finish(t("goods.stock.count.moved", { quantity: text(after.quantity) }), "warning");
    const change = exact(after.quantity - recorded);
    if (!change) return finish(t("goods.stock.count.same"));
    const key = change < 0 ? "goods.stock.count.less" : "goods.stock.count.more";
    return finish(t(key, { quantity: text(Math.abs(change)) }));
  }

  return html`<${QuantityForm}
    ...${props}
    action=${count}
    limits=${{ min: 0, onInput: () => setDoubt(null) }}
    submit=${doubt && t("goods.stock.count.confirm")}
  >
    ${lot.on_the_way > 0 && html`<p class="notice">${t("goods.stock.count.on_the_way", { quantity: text(lot.on_the_way) })}</p>`}
    <div role="status">
      ${doubt && html`<p class="notice warning">${t("goods.stock.count.large", { counted: text(doubt.counted), recorded: text(doubt.recorded) })}</p>`}
      <${Findings} problems=${problems} />
    </div>
  <//>`;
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
