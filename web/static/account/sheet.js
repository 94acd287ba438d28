/** The recovery sheet, which is generated on the device and never uploaded. */

import { useState } from "preact/hooks";
import { grouped } from "../lib/base32.js";
import { QrCode } from "../lib/qr.js";
import { sheetCode } from "../lib/sheet.js";
import { Button, Loaded, Page, href, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { StorageWarning } from "./reminder.js";
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Wallet} from "../lib/wallet.js" */

/** Earlier keys open earlier notes. They are too long to type, so only the QR code has them. */
const SCANNED_KEYS_MAX = 8;

/** @param {PageProps} props */
export default function SheetPage({ session }) {
  return html`<${Page} title=${t("account.sheet.title")} answer=${t("account.sheet.answer")}>
    <${Sheet} wallet=${session.wallet} kept=${session.store} />
    ${session.store && html`<${StorageWarning} advice="after" />`}
  <//>`;
}

/**
 * Shows the sheet only on request, because users are often at a public desk.
 * @param {{wallet: Wallet, kept: import("../lib/device.js").KeptWallet | null}} props
 */
export function Sheet({ wallet, kept }) {
  const [isNoted, setNoted] = useState(false);
  const note = () => kept?.noteSheet().then(() => setNoted(true));
  const [isShown, show] = useState(false);
  const codes = useLoad(
    () => Promise.all([SCANNED_KEYS_MAX, 1].map((keys) => sheetCode(wallet, keys))),
    [wallet],
  );
  return html`<section class="card">
    <h2>${t("account.sheet.heading")}</h2>
    <p>${t("account.sheet.warning")}</p>
    ${
      isShown &&
      html`<${Loaded} load=${codes}>
        ${(/** @type {string[]} */ [scanned, typed]) =>
          html` <${QrCode} text=${scanned} label=${t("account.sheet.code")} />
            <p class="sheet-code" translate=${false}>${grouped(typed, " ")}</p>
            <p>
              ${t("account.sheet.use")}<br />
              <code>${location.origin}${location.pathname}${href("account/restore")}</code>
            </p>
            <p class="muted">${t("account.sheet.made", { date: date(Date.now()) })}</p>`}
      <//>`
    }
    <div class="actions">
      <${Button} action=${() => (isShown ? print() : show(true))}
        >${isShown ? t("account.sheet.print") : t("account.sheet.show")}<//
      >
      ${isShown && kept && html`<${Button} kind="secondary" action=${note}>${t("account.sheet.note")}<//>`}
    </div>
    <p class="no-print" aria-live="polite">${isNoted && t("account.sheet.noted")}</p>
  </section>`;
}
