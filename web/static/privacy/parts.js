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
 * @param {{records: string[], contents: {category: string, author: string}[]}[]} accesses
 */
export function extentOf(...accesses) {
  const wholly = accesses.flatMap(({ records, contents }) => (records.length ? [] : contents));
  const count = new Set(wholly.map(({ category, author }) => category + author)).size;
  const records = new Set(accesses.flatMap(({ records }) => records));
  if (count) return t("privacy.whole_parts", { count });
  return t("privacy.extent", { count: records.size });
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
