/** Manages the wallet on this device: adds a passkey, saves a backup or removes it. */

import { useState } from "preact/hooks";
import { KeptWallet, forget } from "../lib/device.js";
import { Button, Choice, Details, Form, Page, download, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Unlock } from "./confirm.js";
import { StorageWarning } from "./reminder.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Device({ session, network }) {
  const kept = session.store instanceof KeptWallet ? session.store : null;
  const [hasPasskey, setHasPasskey] = useState(Boolean(kept?.entry.passkey));
  const { principal, kind } = session.wallet;
  return html`<${Page}
    title=${t("account.device.title")}
    answer=${kept ? t("account.device.kept") : t("account.device.not_kept")}
  >
    ${
      kept &&
      html`
        <${StorageWarning} advice="after" />
        <section class="card">
          <h2>${t("account.device.passkey")}</h2>
          <p aria-live="polite">
            ${hasPasskey ? t("account.device.has_passkey") : t("account.device.no_passkey")}
          </p>
          ${!hasPasskey && html`<${Unlock} entry=${kept.entry} submit=${t("account.device.add_passkey")} then=${() => kept.addPasskey(network.name).then(() => setHasPasskey(true))} />`}
        </section>
        <section class="card">
          <h2>${t("account.device.copy")}</h2>
          <p>${t("account.device.copy_why")}</p>
          <${Button} kind="secondary" action=${() => download("medlock.wallet", kept.entry.file)}
            >${t("account.device.download")}<//
          >
        </section>
        <section class="card">
          <h2>${t("account.device.removal")}</h2>
          <${Form}
            kind="danger"
            submit=${t("account.device.remove")}
            action=${() => forget(principal).then(() => session.end())}
          >
            <${Choice} label=${t("account.device.sure")} name="sure" required />
          <//>
        </section>
      `
    }
    <${Details}>
      <dl>
        <dt>${t(`kinds.${kind}`)}</dt>
        <dd><code>${principal}</code></dd>
        <dt>${t("account.device.network")}</dt>
        <dd>${network.chain_id} <code>${network.genesis_hash}</code></dd>
      </dl>
    <//>
  <//>`;
}
