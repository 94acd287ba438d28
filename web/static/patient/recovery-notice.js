/** Notifies a patient and their guardians of a pending or recently completed recovery. */

import { Fingerprint } from "../lib/cosigning.js";
import { Button, Form, href, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { Reveal } from "./frame.js";
/** @import {View} from "./frame.js" */

/** @param {{view: View, recovery: any}} props */
export function RecoveryNotice({ view: { patient, done }, recovery }) {
  const { session, id } = patient;
  const who = session.nameOf(recovery.organization);
  // A thief with the old phone may have appointed themselves as a proxy.
  if (recovery.status === "completed")
    return html`<section class="notice warning">
      <h2>${t("patient.recovery.completed", { who, when: dateTime(recovery.ended_ms) })}</h2>
      <p>${t("account.stolen.check")}</p>
      <a class="button secondary" href=${href("patient/permissions")}
        >${t("account.stolen.permissions")}</a
      >
    </section>`;

  async function object() {
    await session.submit([{ type: "recovery.cancel", patient: id }]);
    await done(t("patient.recovery.objected", { who }));
  }

  async function confirm() {
    await session.submit([
      { type: "recovery.complete", patient: id, signing_key: recovery.signing_key },
    ]);
    await session.end();
  }

  /** @param {() => void} close */
  const form = (close) =>
    html`<${Form} submit=${t("patient.recovery.switch")} action=${confirm} cancel=${close}>
      <p>${t("patient.recovery.compare")}</p>
      <${Fingerprint} card=${{ ...recovery, id }} />
    <//>`;
  const objection =
    !recovery.overruled_by &&
    html`<${Button} kind="danger" action=${object}>${t("patient.recovery.object")}<//>`;
  return html`<section class="notice bad">
    <h2>${t("patient.recovery.heading", { who })}</h2>
    <p>
      ${t("patient.recovery.text", { opened: dateTime(recovery.opened_ms), due: dateTime(recovery.due_ms) })}
    </p>
    ${recovery.overruled_by && html`<p>${t("problems.recovery.overruled")}</p>`}
    ${patient.appointment ? objection : html`<${Reveal} label=${t("patient.recovery.mine")} form=${form}>${objection}<//>`}
  </section>`;
}
