/** Creates a replacement wallet for staff, a device or a service, from an administrator's link. */

import { useState } from "preact/hooks";
import { cardOf } from "../lib/key-replacement.js";
import { Button, Page, download, html } from "../lib/ui.js";
import { newWallet } from "../lib/wallet.js";
import { t } from "../lib/i18n.js";
import { NewFile } from "./own-keys.js";
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Saved} from "./own-keys.js" */

const KINDS = ["administrator", "auditor", "clinician", "device", "service"];

/** @param {PageProps} props */
export default function NewKey({ query: { id = "", kind, organization = "" } }) {
  const [saved, setSaved] = useState(/** @type {Saved | null} */ (null));
  const title = t("account.new-key.title");
  if (!/^[0-9a-f]{32}$/.test(id) || !KINDS.includes(kind) || !/^[a-z0-9-]+$/.test(organization)) {
    return html`<${Page} title=${title} answer=${t("account.new-key.no_link")} />`;
  }
  if (!saved) {
    return html`<${Page} title=${title} answer=${t("account.new-key.answer")}>
      <section class="card">
        <${NewFile} make=${() => newWallet(kind, organization, id)} done=${setSaved} />
      </section>
    <//>`;
  }
  const saveCard = async () =>
    download("medlock-card.json", JSON.stringify(await cardOf(saved.wallet)));
  return html`<${Page} title=${title} answer=${t("account.new-key.saved")}>
    <section class="card">
      <p>${t("account.new-key.card")}</p>
      <${Button} action=${saveCard}>${t("account.new-key.save_card")}<//>
    </section>
  <//>`;
}
