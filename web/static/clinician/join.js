/** Proposes to join this hospital's own record of a patient to the one on their card. */

import { useSuccess } from "../lib/cases.js";
import { Button, Page, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { BackToRecord, PatientSearch, inChart } from "./patients.js";
/** @import {PatientProps} from "./patients.js" */

export default inChart(Join);

/** @param {PatientProps} props */
function Join({ session, patient: into }) {
  const load = useLoad(() => session.get(`/v1/principals/${into}`));
  const { notice, succeed } = useSuccess();
  /** @param {string} patient */
  async function join(patient) {
    await session.post("/v1/gateway/patients/join", { patient, into });
    await succeed(t("clinician.join.done"));
  }
  /** @param {string} id @param {string} person */
  const offer = (id, person) =>
    id === into
      ? t("clinician.join.card", { person })
      : html`<p>${person}</p>
          <${Button} action=${() => join(id)}>${t("clinician.join.propose")}<//>`;
  const answer = () =>
    t("clinician.join.answer", { hospital: session.nameOf(load.data.principal.organization) });

  return html`<${Page} title=${t("clinician.join.title")} answer=${answer} load=${load}>
    ${
      notice ||
      html`<p>${t("clinician.join.effect")}</p>
        <${PatientSearch} session=${session}>${offer}<//>`
    }
    <${BackToRecord} patient=${into} />
  <//>`;
}
