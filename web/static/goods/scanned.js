/** The list of scanned goods. It outlasts its page and a reload, until it is recorded or discarded. */

import { Problem } from "../lib/problems.js";
import { SCANNED_GOODS, productNames } from "../lib/session.js";
import { captureEvents } from "./capture.js";
import { isFinding, isRecorded } from "./findings.js";
import { tickOf } from "./receipt.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Tick} from "./receipt.js" */

/** @typedef {{code: string, damaged: boolean, quantity: number}} Scan */
/**
 * @typedef {object} Receipt The ticks that are being recorded. Its events never change, because an
 *   event is stored only once if it is sent again as it was.
 * @property {Tick[]} ticks
 * @property {{announced: object[], others: object[]}} events
 * @property {string[]} report The sentences to show once it is recorded.
 * @property {Record<string, string>} surplus The unannounced amount of each lot, in words.
 */

/** @type {WeakMap<Session, ScannedGoods>} */
const lists = new WeakMap();

/** Ticks with the same key are about the same goods. @param {Tick} tick */
export const keyOf = (tick) =>
  tick.unit === undefined ? tick.name : `${tick.name} ${tick.damaged}`;

/** @param {Session} session */
export function scannedGoods(session) {
  if (!lists.has(session)) lists.set(session, new ScannedGoods(session));
  return /** @type {ScannedGoods} */ (lists.get(session));
}

export class ScannedGoods {
  /** Newest first. @type {Tick[]} */
  ticks = [];
  /** The scans that the node has yet to identify, oldest first. @type {Scan[]} */
  waiting = [];
  /** @type {Receipt | null} */
  receipt = null;
  /** @type {{code: string, error: unknown}[]} */
  failed = [];
  /** Whether the browser has refused to store the list. */
  isUnsaved = false;
  onChange = () => {};
  #session;
  #item;

  /** @param {Session} session */
  constructor(session) {
    this.#session = session;
    this.#item = SCANNED_GOODS + session.wallet.principal;
    const { names, ...kept } = JSON.parse(sessionStorage.getItem(this.#item) ?? "{}");
    Object.assign(this, kept);
    Object.assign(productNames, names);
    this.#identifyWaiting();
  }

  /** Returns at once, so that a fast scanner loses no code. @param {Scan} scan */
  scan(scan) {
    this.waiting.push(scan);
    this.#save();
    if (this.waiting.length === 1) this.#identifyWaiting();
  }

  /** @param {Tick} tick @param {Tick[]} others */
  replace(tick, ...others) {
    this.ticks = this.ticks.flatMap((listed) => (keyOf(listed) === keyOf(tick) ? others : listed));
    this.#save();
  }

  /** Takes a failed scan off the list. @param {string} code */
  dismiss(code) {
    this.failed = this.failed.filter((failure) => failure.code !== code);
    this.onChange();
  }

  discard() {
    this.ticks = [];
    this.failed = [];
    this.#save();
  }

  /** Moves all ticks into a receipt, for `record`. @param {Omit<Receipt, "ticks">} receipt */
  close(receipt) {
    this.receipt = { ...receipt, ticks: this.ticks };
    this.ticks = [];
    this.#save();
  }

  /**
   * Records the receipt, and returns the problems with its events. If it is refused, its ticks are
   * on the list again. After any other error it stays, because some of it may be stored.
   */
  async record() {
    const { ticks, events } = /** @type {Receipt} */ (this.receipt);
    try {
      // Without the check, a receipt that a colleague has already recorded would count twice.
      const found = await captureEvents(this.#session, events.announced, { isChecked: true });
      const refusal = found.find((problem) => !isRecorded(problem));
      if (refusal) {
        for (const tick of ticks.toReversed()) this.#add(tick);
        this.receipt = null;
        throw isFinding(refusal.code) ? new Problem("delivery.changed", refusal) : refusal;
      }
      found.push(...(await captureEvents(this.#session, events.others, { mayWait: true })));
      this.receipt = null;
      this.failed = [];
      return found;
    } finally {
      this.#save();
    }
  }

  async #identifyWaiting() {
    while (this.waiting.length) {
      const [{ code, damaged, quantity }] = this.waiting;
      this.dismiss(code);
      try {
        const tick = await tickOf(this.#session, code, damaged);
        this.#add({ ...tick, quantity: tick.quantity && quantity });
      } catch (error) {
        this.failed.unshift({ code, error });
      }
      this.waiting.shift();
      this.#save();
    }
  }

  /** @param {Tick} tick */
  #add(tick) {
    const before = this.ticks.find((listed) => keyOf(listed) === keyOf(tick));
    const quantity = tick.quantity && tick.quantity + (before?.quantity ?? 0);
    // Scanning a damaged item a second time must not clear the damage.
    const damaged = tick.damaged || Boolean(before?.damaged);
    this.ticks = [{ ...tick, quantity, damaged }, ...this.ticks.filter((it) => it !== before)];
  }

  #save() {
    const { ticks, waiting, receipt } = this;
    this.isUnsaved = false;
    // An earlier state must not come back if this one does not fit.
    sessionStorage.removeItem(this.#item);
    try {
      if (ticks.length || waiting.length || receipt)
        sessionStorage.setItem(
          this.#item,
          JSON.stringify({ ticks, waiting, receipt, names: productNames }),
        );
    } catch (error) {
      if (!(error instanceof DOMException)) throw error;
      this.isUnsaved = true;
    }
    this.onChange();
  }
}
