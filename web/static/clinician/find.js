/** Finds a patient by card or by search. */

import { readCardCode } from "../lib/card.js";
import { ifUnavailable } from "../lib/cases.js";
import { Problem } from "../lib/problems.js";
import { Scanner } from "../lib/scanner.js";
import { Page, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { loadEmergency } from "./emergency.js";
import { IncomingTransfers } from "./incoming.js";
import { AskOthers } from "./others.js";
import { PatientSearch } from "./patients.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Find({ session, query }) {
  /** @param {string} text */
  async function open(text) {
    const card = readCardCode(text);
    if (!card) throw new Problem("card.malformed");
    const known = await session.get(`/v1/principals/${card.patient}`).catch(ifUnavailable(null));
    if (known?.principal.kind !== "patient") throw new Problem("patient.unknown");
    if ((await loadEmergency(session, card.patient)).open)
      return location.assign(href("clinician/emergency", { patient: card.patient }));
    // An outdated card must still work, because it may be all that an unconscious patient has.
    const warning = known.card_code !== card.code && { card: "old" };
    const away = known.principal.organization !== session.wallet.organization && { home: "other" };
    location.assign(href("clinician/read", { patient: card.patient, ...warning, ...away }));
  }

  return html`<${Page} title=${t("clinician.find.title")} answer=${t("clinician.find.answer")}>
    <${IncomingTransfers} session=${session} />
    <section class="card">
      <h2>${t("clinician.find.by_card")}</h2>
      <${Scanner}
        samples="cards"
        label=${t("clinician.find.code")}
        submit=${t("clinician.find.open")}
        onCode=${open}
      />
    </section>
    <section class="card">
      <h2>${t("clinician.find.by_name")}</h2>
      <p class="muted">${t("clinician.find.logged")}</p>
      <${PatientSearch} session=${session}>
        ${(/** @type {string} */ patient, /** @type {string} */ person) => html`<a href=${href("clinician/read", { patient })}>${person}</a>`}
      <//>
    </section>
    <${AskOthers} session=${session} isWanted=${query.ask === "others"} />
  <//>`;
}
