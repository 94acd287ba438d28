/** What several pages of privacy officers show. */

import { useState } from "preact/hooks";
import { Button, html } from "../lib/ui.js";
import { t } from "../lib/words.js";
/** @import {Session} from "../lib/session.js" */

export const DAY_MS = 86_400_000;
const SHOWN_AT_ONCE = 20;

/** A patient is owed an answer within a month (GDPR article 12(3)). @param {number} askedMs */
export function answerDueMs(askedMs) {
  const due = new Date(askedMs);
  due.setMonth(due.getMonth() + 1);
  // A month after 31 January is the last day of February.
  if (due.getDate() !== new Date(askedMs).getDate()) due.setDate(0);
  return due.getTime();
}

/** The organizations whose patients somebody looks after. @param {Session} session */
export function supervised(session) {
  const own = String(session.wallet.organization);
  if (session.member(own)?.role !== "regulator") return [own];
  return session.organizations.filter(({ role }) => role !== "regulator").map(({ id }) => id);
}

/** How much an access has opened. @param {{records: string[]}} access */
export const extentOf = ({ records }) => t("privacy.extent", { count: records.length });

/**
 * Its child, a function, with the first of `items`; a button shows more.
 * @param {{items: any[], children: (shown: any[]) => unknown}} props
 */
export function InPortions({ items, children }) {
  const [shown, setShown] = useState(SHOWN_AT_ONCE);
  return html`${children(items.slice(0, shown))}
  ${shown < items.length && html`<${Button} kind="secondary" action=${() => setShown(2 * shown)}>${t("privacy.more", { count: items.length - shown })}<//>`}`;
}
