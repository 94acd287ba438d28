/** Restores access after a lost phone, with the recovery sheet or through the hospital. */

import { useState } from "preact/hooks";
import { Scanner } from "../lib/scanner.js";
import { Session } from "../lib/session.js";
import { walletOfSheet } from "../lib/sheet.js";
import { Page, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { KeepForm } from "./keep-form.js";
import { StorageWarning } from "./reminder.js";
/** @import {KeptWallet} from "../lib/device.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Wallet} from "../lib/wallet.js" */

/** @param {PageProps} props */
export default function Restore({ network, signIn }) {
  const [wallet, setWallet] = useState(/** @type {Wallet | null} */ (null));

  /**
   * Checks the sheet first, because an outdated one must not replace this device's wallet.
   * @param {string} code
   */
  async function check(code) {
    setWallet((await new Session(network, await walletOfSheet(code)).start()).wallet);
  }

  /** @param {KeptWallet} kept */
  async function open(kept) {
    await kept.noteSheet();
    signIn(await kept.startSession(network));
    location.assign(href("account/stolen", { from: "sheet" }));
  }

  if (wallet)
    return html`<${Page}
      title=${t("account.restore.found_title")}
      answer=${t("account.restore.found")}
    >
      <${KeepForm} wallet=${wallet} submit=${t("account.restore.keep")} then=${open} />
    <//>`;
  return html`<${Page} title=${t("account.restore.title")} answer=${t("account.restore.answer")}>
    <${StorageWarning} advice="before" />
    <section class="card">
      <h2>${t("account.restore.with_sheet")}</h2>
      <${Scanner}
        label=${t("account.sheet.code")}
        submit=${t("account.join.continue")}
        onCode=${check}
        isLong
      />
    </section>
    <section class="card">
      <h2>${t("account.restore.without_sheet")}</h2>
      <p>${t("account.restore.hospital")}</p>
      <p>${t("account.restore.proxy")}</p>
      <div class="actions">
        <a class="button secondary" href=${href("account/join")}>${t("account.restore.scan")}</a>
      </div>
    </section>
  <//>`;
}
