/** Asks for the passphrase or passkey again, because others may use an unlocked device. */

import { KeptWallet } from "../lib/device.js";
import { Button, Field, Form, Page, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Entry} from "../lib/device.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps & {confirmed: () => void}} props */
export default function Confirm({ session, confirmed }) {
  return html`<${Page} title=${t("account.confirm.title")} answer=${t("account.confirm.answer")}>
    <${Unlock} entry=${session.locked} then=${confirmed} />
  <//>`;
}

/** @param {{entry: Entry, then: (kept: KeptWallet) => unknown, submit?: string}} props */
export function Unlock({ entry, then, submit = t("account.sign-in.unlock") }) {
  const open = async (/** @type {{passphrase?: string}} */ { passphrase }) =>
    then(await KeptWallet.unlock(entry, passphrase));
  return html`${entry.passkey && html`<${Button} action=${() => open({})}>${t("account.sign-in.passkey")}<//>`}
    <${Form} submit=${submit} action=${open}>
      <${Field}
        label=${t("account.sign-in.passphrase")}
        name="passphrase"
        type="password"
        autocomplete="current-password"
        required
      />
    <//>`;
}
