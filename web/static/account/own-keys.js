/** Forms with which users replace their own keys. */

import { useState } from "preact/hooks";
import { equal } from "../lib/bytes.js";
import { replaceKeptKeys, switchTo, withNewKeys } from "../lib/key-replacement.js";
import { Problem } from "../lib/problems.js";
import { Field, Form, download, html } from "../lib/ui.js";
import { PASSPHRASE_LENGTH_MIN, lock, newFileKey } from "../lib/wallet-file.js";
import { t } from "../lib/i18n.js";
/** @import {Bytes} from "../lib/bytes.js" */
/** @import {Session} from "../lib/session.js" */
/** @import {Wallet} from "../lib/wallet.js" */

/** @typedef {{wallet: Wallet, bytes: Bytes}} Saved */

/**
 * Replaces the session's keys, whether its wallet is on this device or in a file.
 * @param {{session: Session, done: () => void}} props
 */
export function OwnKeys({ session, done }) {
  const [saved, setSaved] = useState(/** @type {Saved | null} */ (null));
  const submit = t("account.own-keys.replace");
  if (session.store) {
    return html`<${Form} submit=${submit} action=${() => replaceKeptKeys(session).then(done)} />`;
  }
  if (!saved)
    return html`<${NewFile} make=${() => withNewKeys(session.wallet)} done=${setSaved} />`;

  // The browser cannot confirm a download, so ask for the file back. Without it, the new key is
  // lost.
  const replace = async (/** @type {{file: File}} */ { file }) => {
    if (!equal(new Uint8Array(await file.arrayBuffer()), saved.bytes))
      throw new Problem("wallet.another_file");
    await switchTo(session, saved.wallet);
    done();
  };
  return html`<${Form} submit=${submit} action=${replace} cancel=${() => setSaved(null)}>
    <${Field}
      label=${t("account.own-keys.file")}
      hint=${t("account.own-keys.file_hint")}
      name="file"
      type="file"
      required
    />
  <//>`;
}

/** Saves a wallet as a file, under a new passphrase. @param {{make: () => Wallet, done: (saved: Saved) => void}} props */
export function NewFile({ make, done }) {
  /** @param {{passphrase: string, again: string}} values */
  async function save({ passphrase, again }) {
    if (passphrase !== again) throw new Problem("passphrase.differs");
    const wallet = make();
    const bytes = lock(wallet, await newFileKey(passphrase));
    download("medlock-new.wallet", bytes);
    done({ wallet, bytes });
  }

  const secret = {
    type: "password",
    autocomplete: "new-password",
    minlength: PASSPHRASE_LENGTH_MIN,
    required: true,
  };
  return html`<${Form} submit=${t("account.own-keys.save")} action=${save}>
    <${Field}
      label=${t("account.own-keys.passphrase")}
      hint=${t("account.own-keys.passphrase_hint", { length: PASSPHRASE_LENGTH_MIN })}
      name="passphrase"
      ...${secret}
    />
    <${Field} label=${t("account.own-keys.again")} name="again" ...${secret} />
  <//>`;
}
