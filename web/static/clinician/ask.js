/** The form that asks for access: the patient, or their hospital if they signed on paper. */

import { useState } from "preact/hooks";
import { NoteField, regulators, submitWithNote, useSuccess } from "../lib/cases.js";
import { Choice, Field, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** @param {{session: Session, patient: string}} props */
export function Ask({ session, patient }) {
  const { notice, succeed } = useSuccess();
  const [signed, setSigned] = useState(false);
  /** @param {{noteText: string, days: string}} values */
  async function ask({ noteText, days }) {
    const request = {
      type: "access.request",
      request: await session.newId(patient),
      purposes: ["TREAT"],
      categories: [],
      valid_until_ms: session.nowMs() + Number(days) * 86_400_000,
      signed,
    };
    if (!signed) {
      await submitWithNote(session, request, { noteText, patient });
      return succeed(t("clinician.ask.done"));
    }
    const { organization } = (await session.get(`/v1/principals/${patient}`)).principal;
    const others = [organization, ...regulators(session)];
    await submitWithNote(session, request, { noteText, patient, others });
    return succeed(t("clinician.ask.signed_done", { name: session.nameOf(organization) }));
  }
  const askedDays = [30, 7, signed ? 90 : 365];
  return (
    notice ||
    html`<${Form} submit=${t("clinician.ask.submit")} action=${ask}>
      <${Choice}
        label=${t("clinician.ask.signed")}
        checked=${signed}
        onChange=${() => setSigned(!signed)}
      />
      <${NoteField}
        required
        label=${t(`clinician.ask.${signed ? "which_form" : "why"}`)}
        hint=${t(signed ? "clinician.ask.form_hint" : "cases.note_hint")}
      />
      <${Field}
        name="days"
        label=${t("clinician.ask.how_long")}
        options=${askedDays.map((count) => [count, t("clinician.ask.days", { count })])}
      />
    <//>`
  );
}
