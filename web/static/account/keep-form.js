/** Saves a new wallet on this device, under a passphrase that the user chooses. */

import { KeptWallet, keptWallets } from "../lib/device.js";
import { Problem } from "../lib/problems.js";
import { Choice, Field, Form, Loaded, html, useLoad } from "../lib/ui.js";
import { PASSPHRASE_LENGTH_MIN } from "../lib/wallet-file.js";
import { t } from "../lib/i18n.js";
/** @import {Wallet} from "../lib/wallet.js" */

/** @param {{wallet: Wallet, submit: string, then: (kept: KeptWallet) => unknown, cancel?: () => void, invited?: import("../lib/device.js").Invited}} props */
export function KeepForm({ wallet, submit, then, cancel, invited }) {
  const replaces = useLoad(
    async () => !invited?.change && (await keptWallets()).some(({ id }) => id === wallet.principal),
  );

  /** @param {{passphrase: string, again: string}} values */
  async function keep({ passphrase, again }) {
    if (passphrase !== again) throw new Problem("passphrase.differs");
    await then(await KeptWallet.create(wallet, passphrase, invited));
  }

  const secret = { type: "password", autocomplete: "new-password", required: true };
  return html`<${Loaded} load=${replaces}>
    <${Form} submit=${submit} action=${keep} cancel=${cancel}>
      <${Field}
        label=${t("account.keep.passphrase")}
        hint=${t("account.keep.hint", { count: PASSPHRASE_LENGTH_MIN })}
        name="passphrase"
        minlength=${PASSPHRASE_LENGTH_MIN}
        ...${secret}
      />
      <${Field} label=${t("account.keep.again")} name="again" ...${secret} />
      ${replaces.data && html`<${Choice} label=${t("account.keep.replace")} name="replace" required />`}
    <//>
  <//>`;
}
