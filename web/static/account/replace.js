/** Staff replace their own keys. */

import { useState } from "preact/hooks";
import { Page, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { OwnKeys } from "./own-keys.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Replace({ session }) {
  const [isDone, setDone] = useState(false);
  const title = t("account.replace.title");
  if (session.isLeased)
    return html`<${Page} title=${title} answer=${t("account.replace.leased")} />`;
  return html`<${Page}
    title=${title}
    answer=${isDone ? t("account.replace.done") : t("account.replace.answer")}
  >
    ${
      isDone
        ? html`<p>${t("account.replace.afterwards")}</p>`
        : html`<section class="card">
            <p>${t("account.replace.copies")}</p>
            <${OwnKeys} session=${session} done=${() => setDone(true)} />
          </section>`
    }
  <//>`;
}
