/** The form with which a patient agrees to an identity change. */

import { Unlock } from "../account/confirm.js";
import { Fingerprint } from "../lib/cosigning.js";
import { Form, Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { gainingAccess } from "./permissions.js";
/** @import {View} from "./frame.js" */

/** @param {View & {id: string, change: any, close: () => void}} props */
export function ChangeConsent({ patient, done, id, change, close }) {
  const { session } = patient;
  const isRecovery = change.kind === "recovery";
  async function agree() {
    await session.submit([{ type: "identity.complete", change: id }]);
    if (isRecovery && change.status === "waiting") await session.end();
    else await done(t("patient.changes.agreed"));
  }
  const isJoin = change.kind === "join";
  const isCard = isJoin && change.patients[1] === patient.id;
  const gaining = useLoad(async () => (isCard ? gainingAccess(patient) : []));
  const submit = t(isJoin ? "links.agree" : "patient.changes.agree_now");
  return html`<${Loaded} load=${gaining}>
    ${
      isCard &&
      html`<p>${t("links.gaining")}</p>
        <ul>
          ${gaining.data?.map((text) => html`<li>${text}</li>`)}
        </ul>`
    }
    <p>${t(`patient.changes.${isRecovery ? "compare" : "only_if"}`)}</p>
    ${isRecovery && html`<${Fingerprint} card=${{ ...change, id: patient.id }} />`}
    ${session.locked ? html`<${Unlock} entry=${session.locked} submit=${submit} then=${agree} />` : html`<${Form} submit=${submit} action=${agree} cancel=${close} />`}<//
  >`;
}
