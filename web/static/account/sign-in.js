/** Signs in with a wallet saved on this device or with a wallet file. */

import { KeptWallet, isPending, keptWallets, remove } from "../lib/device.js";
import { Session } from "../lib/session.js";
import { Button, Choice, Field, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { unlock } from "../lib/wallet-file.js";
import { dateTime, t } from "../lib/i18n.js";
import { NODES } from "../lib/node.js";
import { useApproval } from "./approval.js";
import { Unlock } from "./confirm.js";
import { FromProvider } from "./provider.js";
/** @import {Entry} from "../lib/device.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function SignIn(props) {
  return html`<${Page}
    title=${t("account.sign-in.title")}
    answer=${t("account.sign-in.answer")}
    load=${useLoad(keptWallets)}
  >
    ${(/** @type {Entry[]} */ entries) => html`
      ${entries.map((entry) => html`<${FromDevice} key=${entry.id} entry=${entry} ...${props} />`)}
      ${!NODES.length && html`<${FromProvider} ...${props} />`}
      <section class="card">
        <h2>${t("account.sign-in.no_key")}</h2>
        <div class="actions">
          <a class="button secondary" href=${href("account/join")}>${t("account.sign-in.join")}</a>
          <a class="button secondary" href=${href("account/restore")}
            >${t("account.sign-in.restore")}</a
          >
        </div>
      </section>
      <${FromFile} ...${props} />
    `}
  <//>`;
}

/** @param {PageProps & {entry: Entry}} props */
function FromDevice({ entry, network, signIn }) {
  const { status, sentence } = isPending(entry) && entry.invited ? useApproval(entry.invited) : {};
  const discard = () => remove(entry).then(() => location.reload());
  const open = async (/** @type {KeptWallet} */ kept) => signIn(await kept.startSession(network));
  return html`<section class="card">
    <h2>${isPending(entry) ? t("account.sign-in.pending") : t("account.sign-in.kept")}</h2>
    <p class="muted">
      ${t("account.sign-in.since", { kind: t(`kinds.${entry.kind}`), date: dateTime(entry.sinceMs) })}
    </p>
    <p aria-live="polite">${sentence}</p>
    ${
      status === "refused"
        ? html`<${Button} kind="secondary" action=${discard}>${t("account.sign-in.remove")}<//>`
        : html`<${Unlock} entry=${entry} then=${open} />`
    }
    ${status && status !== "refused" && html`<p><a href=${href("account/join", { code: entry.invited?.code ?? "" })}>${t("account.sheet.make")}</a></p>`}
  </section>`;
}

/** @param {PageProps} props */
function FromFile({ network, signIn }) {
  /** @param {{file: File, passphrase: string, keep?: string}} values */
  async function open({ file, passphrase, keep }) {
    const bytes = new Uint8Array(await file.arrayBuffer());
    const { wallet } = await unlock(bytes, passphrase);
    // Sign in before saving, so that an outdated file cannot replace this device's wallet.
    const session = await new Session(network, wallet, null, bytes).start();
    signIn(
      keep
        ? await new Session(network, wallet, await KeptWallet.create(wallet, passphrase)).start()
        : session,
    );
  }

  return html`<section class="card">
    <h2>${t("account.sign-in.from_file")}</h2>
    <${Form} submit=${t("account.sign-in.open")} action=${open}>
      <${Field} label=${t("account.sign-in.file")} name="file" type="file" required />
      <${Field}
        label=${t("account.sign-in.file_passphrase")}
        name="passphrase"
        type="password"
        autocomplete="off"
        required
      />
      <${Choice} label=${t("account.sign-in.keep")} name="keep" />
    <//>
  </section>`;
}
