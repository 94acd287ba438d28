/** Transfers a patient, which lets the receiver read what this hospital wrote. */

import { useState } from "preact/hooks";
import { NoteField, regulators, submitWithNote, useSuccess } from "../lib/cases.js";
import { staffGrant } from "../lib/staff-consents.js";
import { Field, Form, Page, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { BackToRecord, inChart, lookUpInChart } from "./patients.js";
import { inWords } from "./person.js";
import { forgetAccess } from "./banner.js";
import { SharedByStaff } from "./shared.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PatientProps} from "./patients.js" */

export default inChart(Transfer);

/** @param {PatientProps} props */
function Transfer({ session, patient }) {
  const load = useLoad(() => loadPatient(session, patient));
  const [sent, setSent] = useState(0);
  const { notice, succeed } = useSuccess();
  const ownId = load.data?.ownId ?? "";
  const receivers = session.members
    .filter(({ role }) => ["hospital", "clinic"].includes(role))
    .filter(({ id }) => id !== session.wallet.organization)
    .map(({ id, name }) => [id, name]);

  /** @param {{receiver: string, noteText: string}} values */
  async function transfer({ receiver, noteText }) {
    const grant = await staffGrant(session, ownId, receiver);
    const others = [receiver, ...regulators(session)];
    await submitWithNote(session, grant, { noteText, patient: ownId, others, field: "reason" });
    setSent(sent + 1);
    await succeed(t("clinician.transfer.done", { name: session.nameOf(receiver) }));
  }

  function onWithdrawn() {
    forgetAccess();
    return succeed("");
  }

  const form = html`<${Form} submit=${t("clinician.transfer.submit")} action=${transfer}>
    <${Field}
      name="receiver"
      required
      label=${t("clinician.transfer.receiver")}
      options=${[["", ""], ...receivers]}
    />
    <${NoteField}
      required
      label=${t("clinician.transfer.why")}
      hint=${t("clinician.transfer.why_hint")}
    />
  <//>`;
  const answer = () => t(`clinician.transfer.${ownId ? "answer" : "elsewhere"}`, load.data);
  return html`<${Page} title=${t("clinician.transfer.title")} answer=${answer} load=${load}>
    ${ownId && (notice || form)}
    <${SharedByStaff} key=${sent} ...${{ session, patient }} onWithdrawn=${onWithdrawn} />
    <${BackToRecord} patient=${patient} />
  <//>`;
}

/**
 * A hospital transfers under its own ID, which differs from `patient` if that is another's card.
 * @param {Session} session @param {string} patient
 */
async function loadPatient(session, patient) {
  const person = await lookUpInChart(session, patient);
  const { organization } = (await session.get(`/v1/principals/${person.id}`)).principal;
  const ownId = organization === session.wallet.organization ? person.id : "";
  return { person: inWords(person), ownId, hospital: session.nameOf(organization) };
}
