/** A patient or proxy replaces their keys. */

import { useState } from "preact/hooks";
import { Page, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { OwnKeys } from "./own-keys.js";
import { Sheet } from "./sheet.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Stolen({ session, query }) {
  const [isDone, setDone] = useState(false);
  if (isDone)
    return html`<${Page} title=${t("account.join.done_title")} answer=${t("account.stolen.done")}>
      <${Sheet} wallet=${session.wallet} kept=${session.store} />
      <div class="notice warning no-print">
        <p>${t("account.stolen.check")}</p>
        <a class="button secondary" href=${href("patient/permissions")}
          >${t("account.stolen.permissions")}</a
        >
      </div>
    <//>`;
  return html`<${Page}
    title=${t("account.stolen.title")}
    answer=${query.from === "sheet" ? t("account.stolen.restored") : t("account.stolen.answer")}
  >
    <section class="card">
      <p>${t("account.stolen.effect")}</p>
      <${OwnKeys} session=${session} done=${() => setDone(true)} />
    </section>
  <//>`;
}
