/** Asks for access: the patient, or their hospital if they have no phone and signed on paper. */

import { NoteField, ifUnavailable, regulators, submitWithNote, useSuccess } from "../lib/cases.js";
import { openUntilMs } from "../lib/requests.js";
import { Choice, Details, Field, Form, Loaded, href, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {Awaited<ReturnType<typeof loadAsking>>} Asking */

/**
 * Returns whether the person can answer, their hospital, and this organization's open requests.
 * @param {Session} session @param {string} patient
 */
async function loadAsking(session, patient) {
  const { principal, card, governors } = await session.get(`/v1/principals/${patient}`);
  const onCard = (await session.get(`/v1/principals/${card}`)).principal;
  const lists = [...new Set([patient, card, ...governors])].map((id) =>
    session.list(`/v1/patients/${id}/requests?limit=200`).catch(ifUnavailable([])),
  );
  const hasPhone = Boolean(principal.encryption_key || onCard.encryption_key);
  const pending = (await Promise.all(lists))
    .flat()
    .map(({ request }) => request)
    .filter(({ organization, effect }) => organization === session.wallet.organization && !effect)
    // The patient cannot answer without a phone, and a signed form cannot be permitted with one.
    .filter((request) => request.signed !== hasPhone && session.nowMs() < openUntilMs(request));
  const hospital = session.actingFor(principal.organization) ?? principal.organization;
  return { hasPhone, hospital, pending };
}

/** @param {{session: Session, patient: string}} props */
export function Ask({ session, patient }) {
  const load = useLoad(() => loadAsking(session, patient));
  const { notice, succeed } = useSuccess();
  /** @param {Asking} asking */
  function content({ hasPhone, hospital, pending }) {
    if (!hasPhone && hospital === session.wallet.organization)
      return html`<p>${t("clinician.ask.own_without_phone")}</p>
        <a href=${href("clinician/desk", { patient })}>${t("clinician.desk.nav")}</a>`;
    const form = html`<${Request}
      ...${{ session, patient, hospital, succeed }}
      signed=${!hasPhone}
    />`;
    /** @param {any} request */
    function waiting({ signed, requested_ms }) {
      const values = { when: dateTime(requested_ms), name: session.nameOf(hospital) };
      const text = t(signed ? "clinician.ask.signed_pending" : "clinician.ask.pending", values);
      return html`<p class="notice">${text}</p>`;
    }
    if (pending.length)
      return html`${pending.map(waiting)}<${Details} summary=${t("clinician.ask.again")}
          >${form}<//
        >`;
    return html`${!hasPhone && html`<p class="notice warning">${t("clinician.ask.no_phone")}</p>`}${form}`;
  }
  return notice || html`<${Loaded} load=${load}>${content}<//>`;
}

/**
 * @param {{session: Session, patient: string, hospital: string, signed: boolean,
 *   succeed: (text: string) => unknown}} props
 */
function Request({ session, patient, hospital, signed, succeed }) {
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
    const others = signed ? [hospital, ...regulators(session)] : [];
    await submitWithNote(session, request, { noteText, patient, others });
    const name = session.nameOf(hospital);
    return succeed(t(signed ? "clinician.ask.signed_done" : "clinician.ask.done", { name }));
  }
  const askedDays = [30, 7, signed ? 90 : 365];
  return html`<${Form} submit=${t("clinician.ask.submit")} action=${ask}>
    ${signed && html`<${Choice} name="signed" required label=${t("clinician.ask.signed")} />`}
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
  <//>`;
}
