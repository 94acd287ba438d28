/** Lets an administrator replace the organization's encryption key and follow the progress. */

import { Choice, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { fromGateway } from "./principals.js";
/** @import {PageProps} from "../lib/ui.js" */

const OVERLAP_MS = 3_600_000;
const COMMAND =
  "medlock consortium organization rotate-key --service-wallet FILE --as ADMINISTRATOR";

/** @param {PageProps} props */
export default function Organization({ session }) {
  const load = useLoad(() => fromGateway(session, "keys"), [], 30_000);

  async function replace() {
    const encryption_key = await session.get("/v1/gateway/keys/organization", { method: "POST" });
    await session.submit([{ type: "organization.rekey", encryption_key, overlap_ms: OVERLAP_MS }]);
    await load.reload();
  }

  /** @param {any} keys */
  function content(keys) {
    if (!keys) return html`<p><code>${COMMAND}</code></p>`;
    if (keys.overlap && keys.has_organization_key) {
      return html`<p class="notice warning">${t("account.organization.backup")}</p>`;
    }
    return html`<section class="card">
      <h2>${t("account.organization.new")}</h2>
      <p>${t("account.organization.effect")}</p>
      <p><a href=${href("account/services")}>${t("account.organization.gateway_first")}</a></p>
      <${Form} submit=${t("account.organization.replace")} action=${replace}>
        <${Choice} label=${t("account.organization.sure")} name="sure" required />
      <//>
    </section>`;
  }

  return html`<${Page} title=${t("account.organization.title")} answer=${answer} load=${load}
    >${content}<//
  >`;
}

/** @param {any} keys The response of `GET /v1/gateway/keys`. */
function answer(keys) {
  if (!keys) return t("account.organization.no_gateway");
  if (!keys.has_organization_key) return t("account.organization.missing");
  if (keys.replaced_ms === null) return t("account.organization.never");
  const until = dateTime(keys.overlap_until_ms);
  return keys.overlap
    ? t("account.organization.overlap", { until })
    : t("account.organization.complete", { until });
}
