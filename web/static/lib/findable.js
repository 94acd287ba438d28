/** The switch that hides a patient from other hospitals' questions. */

import { useState } from "preact/hooks";
import { useSuccess } from "./cases.js";
import { Button, Form, Loaded, html, useLoad } from "./ui.js";
import { loadPart, t } from "./i18n.js";
/** @import {Session} from "./session.js" */

await loadPart("forms");

/** @param {{session: Session, patient: string}} props */
export function HideSwitch({ session, patient }) {
  const load = useLoad(() => session.get(`/v1/patients/${patient}/findable`), [patient]);
  const { notice, succeed } = useSuccess(load.reload);
  const [isAsking, ask] = useState(false);
  const isOwn = patient === session.wallet.principal;
  // Proxies and clinicians can only hide.
  const mayUnhide = isOwn || session.wallet.kind === "auditor";
  const whose = isOwn ? "own" : "other";

  /** @param {boolean} findable */
  async function set(findable) {
    await session.submit([{ type: "discovery.set", owner: patient, findable }]);
    await succeed(t("findable.saved"));
    ask(false);
  }
  /** @param {boolean} findable */
  function control(findable) {
    if (isAsking)
      return html`<${Form}
        kind="danger"
        submit=${t("findable.yes")}
        action=${() => set(false)}
        cancel=${() => ask(false)}
      >
        <p role="alert">${t("findable.sure")}</p>
      <//>`;
    if (!findable && !mayUnhide) return null;
    const action = findable && !isOwn ? () => ask(true) : () => set(!findable);
    return html`<div class="actions">
      <${Button} kind="secondary" action=${action}
        >${t(findable ? "findable.hide" : `findable.${whose}.unhide`)}<//
      >
    </div>`;
  }
  /** @param {{findable: boolean}} state */
  const content = ({ findable }) => html`
    <p>${t(`findable.${whose}.${findable ? "shown" : "hidden"}`)}</p>
    ${!isOwn && html`<p class="muted">${t("findable.other.undoing")}</p>`} ${control(findable)}
  `;
  return html`<h2>${t("findable.title")}</h2>
    ${notice}<${Loaded} load=${load}>${content}<//>`;
}
