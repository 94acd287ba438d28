/** Formats goods, quantities and expiry dates for display. */

import { Problem } from "../lib/problems.js";
import { productNames } from "../lib/session.js";
import { date, hasText, listed, number, t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{mantissa: number, exponent: number, unit: string}} Amount The unit "" counts pieces. */

const TRADE_ITEM = /^01\/(\d{14})(?:\/(10|21|235)\/([^/]+))?$/;
const RETAIL_BARCODE = /^(\]E\d)?(\d{8}|\d{12,14})$/;

/**
 * Returns the node's verdict on `code`, which includes the ledger's name for the goods.
 * @param {Session} session @param {string} code
 */
export async function verdictOn(session, code) {
  // A retail barcode's digits could be misread as the GS1 elements of unknown goods.
  if (RETAIL_BARCODE.test(code)) throw new Problem("barcode.no_key");
  return session.get(`/v1/supply/verdict?${new URLSearchParams({ code })}`).catch((error) => {
    const isUnreadable = error.status === 400 && !hasText(`problems.${error.code}`);
    throw isUnreadable ? new Problem("barcode.unreadable", error) : error;
  });
}

/**
 * Like `verdictOn`, but throws if the node cannot tell which goods `code` means.
 * @param {Session} session @param {string} code
 */
export async function identify(session, code) {
  const verdict = await verdictOn(session, code);
  for (const finding of verdict.findings) {
    if (finding.code === "serial_hidden") throw new Problem("product.key_not_shared");
    if (finding.scanner === "separator") throw new Problem("barcode.no_separator");
    // Goods that the node has yet to learn of must not pass for counterfeits.
    if (finding.code === "behind" && !verdict.id) throw new Problem("supply.view_unavailable");
  }
  return verdict;
}

/**
 * Formats a ledger name, for example as "Lot K17 of Amoxicillin 500 mg (…)".
 * @param {string} name
 */
export function goodsName(name) {
  if (name === "*") return t("goods.names.unknown");
  if (name.startsWith("made/")) return t("goods.names.made", { name });
  if (name.startsWith("00/")) return t("goods.names.unit", { number: name.slice(3) });
  const [, gtin, element, escaped] = TRADE_ITEM.exec(name) ?? [];
  if (!gtin) return name;
  // The isolate keeps a name in a right-to-left script from reordering the numbers around it.
  const named = productNames[gtin] && `\u2068${productNames[gtin]}\u2069 (${gtin})`;
  if (!element) return named || t("goods.names.product", { product: gtin });
  const product = named || t("goods.names.unnamed", { product: gtin });
  if (escaped.startsWith("~")) return t("goods.names.hidden", { product });
  const number = unescaped(escaped);
  return t(element === "10" ? "goods.names.lot" : "goods.names.pack", { product, number });
}

/** Formats a ledger name after an amount, if there is one. @param {string} name @param {string} [amount] */
export const goodsText = (name, amount) =>
  amount ? `${amount} · ${goodsName(name)}` : goodsName(name);

/** Returns whether `name` is that of a lot or a product, and not of an item. @param {string} name */
export const isClass = (name) => /^01\/\d{14}(\/10\/[^/]+)?$/.test(name);

/** decodeURIComponent throws for some names that the ledger accepts. @param {string} text */
const unescaped = (text) =>
  text.replace(/%([2-7][0-9A-F])/g, (_, code) => String.fromCharCode(parseInt(code, 16)));

/** Formats a lot without its product, for example as "Lot K17". @param {string} name */
export function lotText(name) {
  const escaped = TRADE_ITEM.exec(name)?.[3];
  return escaped ? t("goods.lot", { number: unescaped(escaped) }) : t("goods.no_lot");
}

/** Rounds to the millionths in which the ledger counts. @param {number} value */
export const exact = (value) => Number(value.toFixed(6));

/**
 * Returns how much of a lot the organization has in stock, and whether the node is up to date.
 * @param {Session} session @param {string} lot
 */
export async function inHand(session, lot, unit = "") {
  /** @type {{rows: any[], current?: boolean}} */
  const { rows, current = true } = await session.get(`/v1/stock/${encodeURIComponent(lot)}`);
  const own = rows.filter((row) => row.organization === session.wallet.organization);
  const lots = own.flatMap((row) => ((row.unit ?? "") === unit ? row.lots : []));
  const entries = lots.filter(({ id }) => id === lot);
  return { quantity: exact(entries.reduce((sum, entry) => sum + entry.in_hand, 0)), current };
}

/** @param {Amount} amount */
export const valueOf = ({ mantissa, exponent }) => Number(`${mantissa}e${exponent}`);

/**
 * Returns a quantity in the ledger's format: up to six decimals, without trailing zeros.
 * @param {number} value @param {string} unit @returns {Amount}
 */
export function amountOf(value, unit) {
  const [whole, fraction] = value.toFixed(6).replace(/0+$/, "").split(".");
  return { mantissa: Number(whole + fraction), exponent: 0 - fraction.length, unit };
}

/** @param {string} unit A UN/CEFACT Recommendation 20 code. */
export function unitName(unit) {
  const key = `goods.units.${unit || "pieces"}`;
  return hasText(key) ? t(key) : unit;
}

/** @param {number} count @param {string} unit A code as in `unitName`, or "doses". */
export const quantityText = (count, unit) =>
  unit && unit !== "doses"
    ? `${number(count, { maximumFractionDigits: 6 })} ${unitName(unit)}`
    : t(`goods.${unit || "pieces"}`, { count });

/** Formats quantities, for example as "98 pieces and 4 kg". @param {Amount[]} amounts */
export const amountsText = (amounts) =>
  listed(amounts.map((each) => quantityText(valueOf(each), each.unit))) || t("goods.nothing");

/**
 * Formats a stock of serialized packs and unserialized goods.
 * @param {{pieces: number, amount: Amount | null}} stock
 */
export const stockText = ({ pieces, amount }) =>
  amountsText([...(pieces ? [amountOf(pieces, "")] : []), ...(amount ? [amount] : [])]);

/**
 * Formats the last day of use as it appears on the label, regardless of the time zone.
 * @param {number | null} expiresMs
 */
export const expiryText = (expiresMs) =>
  expiresMs === null ? "–" : date(expiresMs - 1, { dateStyle: "long", timeZone: "UTC" });

/** Formats the reason for a report or quarantine, or an EPCIS disposition. @param {string} word */
export const conditionText = (word) =>
  hasText(`goods.conditions.${word}`) ? t(`goods.conditions.${word}`) : word.replaceAll("_", " ");

/** Names what an event did, such as "Dispensed". @param {any} event */
export function stepName(event) {
  const key = `goods.trace.steps.${event.kind === "transformation" ? event.kind : event.step}`;
  return hasText(key) ? t(key) : t("goods.trace.other_step", event);
}
