/** Appoints a proxy, who co-signs on their own device. */

import { useState } from "preact/hooks";
import { Invitation } from "../lib/invitation.js";
import { Problem } from "../lib/problems.js";
import { Choice, Choices, Field, Form, Page, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { shortNumber } from "./patient.js";
import { RestrictedBox } from "./permit-form.js";
import { ProxyName } from "./proxy-name.js";
/** @import {Card} from "../lib/cosigning.js" */
/** @import {PageProps} from "../lib/ui.js" */

const TYPE = "proxy.appoint";
const PERMISSIONS = ["read", "consent", "care", "erasure"];

/** @param {PageProps} props */
export default function Appoint({ session }) {
  const [invited, setInvited] = useState(
    /** @type {{code: string, scope: object} | null} */ (null),
  );
  const [appointed, setAppointed] = useState(/** @type {Card | null} */ (null));

  /** @param {{until: string, guardian?: string}} values @param {FormData} all */
  async function invite({ until, guardian }, all) {
    const scope = {
      permissions: all.getAll("permissions").sort(),
      categories: [],
      valid_from_ms: null,
      valid_until_ms: until ? Date.parse(`${until}T23:59:59`) : null,
      guardian: Boolean(guardian),
      except_restricted: !all.has("restricted"),
    };
    if (!scope.permissions.length) throw new Problem("proxy.no_permission");
    const { code } = await session.post("/v1/cosignings", {
      purpose: TYPE,
      patient: session.wallet.principal,
    });
    setInvited({ code, scope });
  }

  /** @param {Card} card @param {boolean} enrolled */
  const actionFor = ({ id, signing_key, encryption_key }, enrolled) => ({
    type: TYPE,
    proxy: id,
    keys: enrolled ? null : { signing_key, encryption_key },
    ...invited?.scope,
  });

  const title = t("patient.appoint.title");
  if (appointed)
    return html`<${Page}
      key="done"
      title=${title}
      answer=${t("patient.appoint.done", { number: shortNumber(appointed.id) })}
    >
      <${ProxyName}
        session=${session}
        proxy=${appointed.id}
        saved=${() => location.assign(href("patient/permissions"))}
      />
      <a class="button secondary" href=${href("patient/permissions")}
        >${t("patient.appoint.back")}</a
      >
    <//>`;
  if (invited)
    return html`<${Page} key="invited" title=${title} answer=${t("patient.appoint.invited")}>
      <${Invitation}
        ...${{ session, actionFor }}
        code=${invited.code}
        done=${setAppointed}
        cancelled=${() => setInvited(null)}
      />
    <//>`;
  return html`<${Page} title=${title} answer=${t("patient.appoint.answer")}>
    <${Form} submit=${t("invitation.show")} action=${invite}>
      <${Choices}
        legend=${t("patient.appoint.permissions")}
        name="permissions"
        several
        chosen=${["read"]}
        options=${PERMISSIONS.map((each) => [each, t(`patient.proxies.permissions.${each}`)])}
      />
      <${Choice} label=${t("patient.appoint.guardian")} name="guardian" />
      <${RestrictedBox} />
      <${Field}
        label=${t("patient.appoint.until")}
        name="until"
        type="date"
        min=${new Date(session.nowMs()).toISOString().slice(0, 10)}
        max="9998-12-31"
      />
    <//>
  <//>`;
}
