/** Compares scanned goods with the announced deliveries, and words the result as EPCIS events. */

import { Problem } from "../lib/problems.js";
import { objectEvent } from "./capture.js";
import { exact, identify, isClass, valueOf } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Goods} from "./capture.js" */

/**
 * @typedef {object} Tick One scanned item, or a `quantity` of a lot without serial numbers.
 * @property {string} name
 * @property {boolean} damaged
 * @property {number} atMs
 * @property {any} verdict
 * @property {any} [item] The item's details, if it is on its way to this organization.
 * @property {boolean} [isInStock] Whether the item has been received, so that only damage is news.
 * @property {number} [quantity]
 * @property {string} [unit]
 */

/** @param {any[]} contents */
const linesOf = (contents) =>
  contents.map(({ item_class: lot, pieces, amount }) => {
    return { lot, pieces, quantity: amount ? valueOf(amount) : 0, unit: amount?.unit ?? "" };
  });

/**
 * Returns the tick for a scanned code. The label of a lot counts as one piece.
 * @param {Session} session @param {string} code @param {boolean} damaged @returns {Promise<Tick>}
 */
export async function tickOf(session, code, damaged) {
  const verdict = await identify(session, code);
  const tick = { name: verdict.item, damaged, atMs: session.clockMs(), verdict };
  if (isClass(tick.name)) {
    const id = encodeURIComponent(verdict.id);
    const lot = verdict.id && (await session.get(`/v1/lots/${id}/holders?limit=1`)).lot;
    if (!lot?.amount) throw new Problem(lot ? "barcode.no_key" : "lot.unknown");
    return { ...tick, quantity: 1, unit: lot.unit };
  }
  const item = verdict.id && (await session.get(`/v1/items/${encodeURIComponent(verdict.id)}`));
  const { organization } = session.wallet;
  if (item?.custodian === organization && item.status === "active") {
    if (!damaged) throw new Problem("delivery.received");
    return { ...tick, isInStock: true };
  }
  if (item?.shipment?.shipment.receiver !== organization) return tick;
  return { ...tick, item };
}

/**
 * Returns each delivery with the part of its open goods that no tick covers (`left`), the goods to
 * receive, the damaged part of them, and the goods that nobody announced. `surplus` has the
 * unannounced quantity of each tick of a lot.
 * @param {any[]} shipments @param {Tick[]} ticks
 */
export function compare(shipments, ticks) {
  const deliveries = shipments.map(({ number, shipment }) => {
    /** @type {{item_class: string}[]} */
    const all = shipment.open;
    const open = all.filter(({ item_class }) => !shipment.packaging.includes(item_class));
    return { ...shipment, number, open, left: linesOf(open) };
  });
  /** Returns the quantity that was still open. @param {any} delivery @param {string} lot */
  function deduct(delivery, lot, pieces = 0, quantity = 0) {
    const line = delivery?.left.find((/** @type {any} */ each) => each.lot === lot);
    if (!line) return 0;
    const taken = Math.min(line.quantity, quantity);
    line.pieces = Math.max(0, line.pieces - pieces);
    line.quantity = exact(line.quantity - taken);
    delivery.isTouched ||= pieces + taken > 0;
    return taken;
  }
  /** @type {Goods[][]} */
  const [received, damaged, unannounced] = [[], [], []];
  const scanned = new Set(ticks.map((each) => each.item?.id));
  for (const { name, item, ...tick } of ticks) {
    if (tick.unit !== undefined) continue;
    if (!item && !tick.isInStock) unannounced.push({ name });
    else if (tick.damaged) damaged.push({ name });
    if (!item || item.containers.some((/** @type {string} */ each) => scanned.has(each))) continue;
    received.push({ name });
    const delivery = deliveries.find((each) => each.number === item.shipment.number);
    deduct(delivery, item.lot, 1);
    for (const each of linesOf(item.contents))
      deduct(delivery, each.lot, each.pieces, each.quantity);
  }
  // The ledger takes goods without serial numbers from the oldest delivery first.
  const oldest = deliveries.toSorted((a, b) => a.number - b.number);
  /** @type {Map<Tick, number>} */
  const surplus = new Map();
  const expected = new Set(
    shipments.flatMap(({ shipment }) => linesOf(shipment.open)).map((line) => line.lot),
  );
  for (const tick of ticks) {
    const { name, quantity, unit } = tick;
    if (!quantity) continue;
    if (tick.damaged && !expected.has(name)) {
      // The goods have been received earlier. If not, the report still holds their lot.
      add(damaged, { name, quantity, unit });
      continue;
    }
    const rest = oldest.reduce((open, each) => exact(open - deduct(each, name, 0, open)), quantity);
    const taken = exact(quantity - rest);
    surplus.set(tick, rest);
    add(received, { name, quantity: taken, unit });
    add(unannounced, { name, quantity: rest, unit });
    if (tick.damaged) add(damaged, { name, quantity: taken, unit });
  }
  return { deliveries, received, damaged, unannounced, surplus };
}

/** An event may list each lot only once. @param {Goods[]} list @param {Goods} goods */
function add(list, goods) {
  const same = list.find((each) => each.name === goods.name);
  if (same) same.quantity = exact(Number(same.quantity) + Number(goods.quantity));
  else if (goods.quantity) list.push(goods);
}

/**
 * Returns the events of a receipt. Unannounced goods have one each, so that each can be withdrawn.
 * @param {number} atMs @param {ReturnType<typeof compare>} compared
 */
export function eventsOf(atMs, { received, damaged, unannounced }) {
  const receiving = { bizStep: "receiving", disposition: "in_progress" };
  const inspecting = { bizStep: "inspecting", disposition: "damaged" };
  const announced = [];
  if (received.length) announced.push(objectEvent(atMs, received, receiving));
  if (damaged.length) announced.push(objectEvent(atMs, damaged, inspecting));
  // A later time keeps a surplus from having the hash of an equal quantity that was announced.
  const others = unannounced.map((goods) => objectEvent(atMs + 1, [goods], receiving));
  return { announced, others };
}
