/** Tells a patient and their guardians about an identity change, and lets them object or agree. */

import { unreachable } from "../lib/problems.js";
import { Button, Loaded, href, html, useLoad } from "../lib/ui.js";
import { dateTime, loadPart, t } from "../lib/i18n.js";
import { Reveal } from "./frame.js";
import { shortNumber } from "./patient.js";
/** @import {View} from "./frame.js" */

await loadPart("access");

/** @param {{view: View, id: string, change: any}} props */
export function ChangeNotice({ view: { patient, done }, id, change }) {
  const { session, appointment } = patient;
  const { kind, status } = change;
  const values = {
    who: session.nameOf(change.organization),
    asked: dateTime(change.proposer.signed_ms),
    due: status === "waiting" && dateTime(change.due_ms),
    number: shortNumber(change.patients[1] ?? ""),
    count: change.records.length,
  };
  const isProvisional = kind === "first_keys" && status === "waiting";
  const isInEffect = isProvisional || ["completed", "unconfirmed"].includes(status);
  const isOpen = patient.mayObjectTo(change);

  async function object() {
    await session.submit([{ type: "identity.cancel", change: id }]);
    await done(t("patient.changes.objected", values));
  }

  const form = (/** @type {() => void} */ close) =>
    html`<${LazyConsent} ...${{ patient, done, id, change, close }} />`;
  const objection =
    !change.overruled_by &&
    html`<${Button} kind="danger" action=${object}>${t("patient.changes.object")}<//>`;
  const mayAgree = !appointment && !change.agreed.includes(patient.id);
  const join = change.patients[1] === patient.id ? "links.join" : "links.second";
  const texts = change.undoes_join
    ? "links.undo"
    : kind === "join"
      ? join
      : `patient.changes.${kind}`;
  const progress =
    kind === "join" && status === "waiting"
      ? `links.${change.agreed.includes(patient.id) ? "awaits_other" : "awaits_you"}`
      : `patient.changes.statuses.${isProvisional ? "provisional" : status}`;
  return html`<section class="notice ${isOpen ? "bad" : ""}">
    <h2>${t(`${texts}.${isInEffect ? "done" : "asked"}`, values)}</h2>
    <p>${t(progress, values)}</p>
    ${(isOpen || isInEffect) && html`<p>${t(`${texts}.effect`, values)}</p>`}
    ${
      // A thief with the old phone may have appointed themselves as a proxy.
      kind === "recovery" &&
      isInEffect &&
      html`<p>${t("account.stolen.check")}</p>
        <a class="button secondary" href=${href("patient/permissions")}
          >${t("account.stolen.permissions")}</a
        >`
    }
    ${isOpen && change.overruled_by && html`<p>${t("problems.identity.overruled")}</p>`}
    ${isOpen && (mayAgree ? html`<${Reveal} label=${t("patient.changes.agree")} form=${form}>${objection}<//>` : objection)}
  </section>`;
}

/** Loads the form on demand, because it needs the code that unlocks a wallet. @param {any} props */
function LazyConsent(props) {
  const load = useLoad(() => import("./change-consent.js").catch(unreachable));
  return html`<${Loaded} load=${load}
    >${() => html`<${load.data?.ChangeConsent} ...${props} />`}<//
  >`;
}
