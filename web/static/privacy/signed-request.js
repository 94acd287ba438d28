/** Permits or declines a request whose patient signed a consent form at another hospital. */

import { StaffNote, patientOf } from "../lib/cases.js";
import { staffGrant } from "../lib/staff-consents.js";
import { Button, html } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
/** @import {CaseProps} from "./case.js" */

/** @param {CaseProps} props */
export function SignedRequest({ session, succeed, item: { id, request } }) {
  const { organization, requested_ms, valid_until_ms } = request;
  const patient = patientOf(id);
  const values = {
    name: session.nameOf(organization),
    when: dateTime(requested_ms),
    date: date(valid_until_ms),
  };
  async function permit() {
    const terms = { valid_until_ms, request: id };
    await session.submit([await staffGrant(session, patient, organization, terms)]);
    await succeed(t("privacy.signed.permitted", values));
  }
  async function decline() {
    await session.submit([{ type: "access.decide", request: id, effect: "deny" }]);
    await succeed(t("privacy.signed.declined", values));
  }
  return html`<p>${t("privacy.signed.what", values)}</p>
    <${StaffNote} ...${{ session, patient }} hash=${request.note} />
    <p>${t("privacy.signed.effect", values)}</p>
    <div class="actions">
      <${Button} action=${permit}>${t("privacy.signed.permit")}<//>
      <${Button} kind="secondary" action=${decline}>${t("privacy.signed.decline")}<//>
    </div>`;
}
