/** The switch that hides a patient from other hospitals' questions. */

import { useSuccess } from "./cases.js";
import { Button, Loaded, html, useLoad } from "./ui.js";
import { loadPart, t } from "./i18n.js";
/** @import {Session} from "./session.js" */

await loadPart("forms");

/** @param {{session: Session, patient: string}} props */
export function HideSwitch({ session, patient }) {
  const load = useLoad(() => session.get(`/v1/patients/${patient}/findable`), [patient]);
  const { notice, succeed } = useSuccess(load.reload);
  // Proxies and clinicians can only hide.
  const isOwn = patient === session.wallet.principal;
  const whose = isOwn ? "own" : "other";

  /** @param {boolean} findable */
  async function set(findable) {
    await session.submit([{ type: "discovery.set", owner: patient, findable }]);
    await succeed(t("findable.saved"));
  }
  /** @param {{findable: boolean}} state */
  const content = ({ findable }) => html`
    <p>${t(`findable.${whose}.${findable ? "shown" : "hidden"}`)}</p>
    ${!isOwn && html`<p class="muted">${t("findable.other.undoing")}</p>`}
    ${
      (findable || isOwn) &&
      html`<div class="actions">
        <${Button} kind="secondary" action=${() => set(!findable)}
          >${t(findable ? "findable.hide" : "findable.unhide")}<//
        >
      </div>`
    }
  `;
  return html`<h2>${t("findable.title")}</h2>
    ${notice}<${Loaded} load=${load}>${content}<//>`;
}
