/** Withdraws an event that the organization has recorded by mistake. */

import { useState } from "preact/hooks";
import { Button, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { captureEvents } from "./capture.js";
import { isRecorded } from "./findings.js";
/** @import {Session} from "../lib/session.js" */

/** The steps that these pages record. The system that sent any other step has to correct it. */
const OWN_STEPS = ["receiving", "inspecting", "stock_taking"];

/** @param {Session} session @param {string} step */
export const mayWithdraw = (session, step) =>
  session.wallet.kind !== "auditor" && OWN_STEPS.includes(step);

/** Sends the event again, with an error declaration. @param {Session} session @param {number} number */
async function withdraw(session, number) {
  const { id } = await session.get(`/v1/supply/events/${number}/identifiers`);
  const found = await session.get(`/epcis/events/${encodeURIComponent(id)}`);
  const [event] = found.epcisBody.queryResults.resultsBody.eventList;
  const errorDeclaration = { declarationTime: new Date(session.clockMs()).toISOString() };
  const problems = await captureEvents(session, [{ ...event, errorDeclaration }]);
  // Findings that the withdrawal causes for other steps appear with those steps.
  const refusal = problems.find((problem) => !isRecorded(problem));
  if (refusal) throw refusal;
}

/** @param {{session: Session, number: number, reload: () => unknown}} props */
export function Withdraw({ session, number, reload }) {
  const [isOpen, setOpen] = useState(false);
  async function confirm() {
    await withdraw(session, number);
    await reload();
    setOpen(false);
  }
  if (!isOpen)
    return html`<${Button} kind="link" action=${() => setOpen(true)}
      >${t("goods.withdraw.open")}<//
    >`;
  return html`<${Form}
    submit=${t("goods.withdraw.submit")}
    kind="danger"
    action=${confirm}
    cancel=${() => setOpen(false)}
  >
    <p role="status">${t("goods.withdraw.hint")}</p>
  <//>`;
}
