/** Warnings that this device may hold the only copy of a key. */

import { href, html, useLoad } from "../lib/ui.js";
import { loadPart, t } from "../lib/i18n.js";

await loadPart("account");

/**
 * Asks the browser to keep this site's data, and warns if it will not. An app on an iPhone's Home
 * Screen has its own storage, so the advice depends on whether the key exists yet.
 * @param {{advice: "before" | "after"}} props
 */
export function StorageWarning({ advice }) {
  const { data, error } = useLoad(async () => Boolean(await navigator.storage?.persist?.()));
  if (data !== false && !error) return null;
  return html`<div class="notice warning no-print">
    <p>${t("account.storage.warning")}</p>
    <p>${t(`account.storage.${advice}`)}</p>
  </div>`;
}

export const SheetReminder = () =>
  html`<section class="notice">
    <h2>${t("account.sheet.missing")}</h2>
    <a class="button" href=${href("account/sheet")}>${t("account.sheet.make")}</a>
  </section>`;
