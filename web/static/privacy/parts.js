/** Helpers shared by the privacy officer's pages. */

import { useState } from "preact/hooks";
import { Button, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

export const DAY_MS = 86_400_000;
const SHOWN_AT_ONCE = 20;

/**
 * Returns the deadline for responding to a patient: one month (GDPR Article 12(3)).
 * @param {number} askedMs
 */
export function answerDueMs(askedMs) {
  const due = new Date(askedMs);
  due.setMonth(due.getMonth() + 1);
  // One month after January 31 is the last day of February.
  if (due.getDate() !== new Date(askedMs).getDate()) due.setDate(0);
  return due.getTime();
}

/** Returns the organizations whose patients the user supervises. @param {Session} session */
export function supervised(session) {
  const own = String(session.wallet.organization);
  if (session.member(own)?.role !== "regulator") return [own];
  return session.organizations.filter(({ role }) => role !== "regulator").map(({ id }) => id);
}

/**
 * Describes how much some accesses opened together.
 * @param {{access: {records: string[]}, parts: {category: string, author: string}[]}[]} listed
 */
export function extentOf(listed) {
  /** @param {(typeof listed)[0]} read */
  const partsOf = ({ parts }) => parts.map(({ category, author }) => category + author);
  const whole = new Set(listed.filter(({ access }) => !access.records.length).flatMap(partsOf));
  const others = listed.filter((read) => !partsOf(read).every((part) => whole.has(part)));
  const records = new Set(others.flatMap(({ access }) => access.records));
  const entries = t("privacy.extent", { count: records.size });
  if (!whole.size) return entries;
  const parts = t("privacy.whole_parts", { count: whole.size });
  return records.size ? t("privacy.parts_and_entries", { parts, entries }) : parts;
}

/**
 * Calls its child with the first `items`, and offers a button that shows more.
 * @param {{items: any[], first?: number, children: (shown: any[]) => unknown}} props
 */
export function ShowMore({ items, first = SHOWN_AT_ONCE, children }) {
  const [shown, setShown] = useState(first);
  return html`${children(items.slice(0, shown))}
  ${shown < items.length && html`<${Button} kind="secondary" action=${() => setShown(2 * shown)}>${t("privacy.more", { count: items.length - shown })}<//>`}`;
}
