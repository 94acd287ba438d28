/** The frame of a case on the To do page. */

import { useId } from "preact/hooks";
import { patientOf, shortId } from "../lib/cases.js";
import { Details, html } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { DAY_MS } from "./parts.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{session: Session, succeed: (text: string) => Promise<void>}} Context */
/** @typedef {Context & {item: any}} CaseProps `item` is as the node lists it; a task has `dueMs`. */

const SOON_DAYS = 3;

/** @param {CaseProps & {title: string, by?: string, children: unknown}} props `by` is the reader. */
export function Case({ session, item, title, by, children }) {
  const heading = useId();
  // An identity change is about an ID, and any other case about a person.
  const patient = item.person ?? patientOf(item.id);
  const days = Math.floor((item.dueMs - session.nowMs()) / DAY_MS);
  return html`<article
    class="notice ${days < 0 ? "bad" : days < SOON_DAYS ? "warning" : ""}"
    aria-labelledby=${heading}
  >
    <h3 id=${heading}>${title} · ${t("cases.patient", { id: shortId(patient) })}</h3>
    ${item.dueMs && html`<p><span class="badge">${days < 0 ? t("privacy.todo.overdue", { date: date(item.dueMs) }) : t("privacy.todo.days_left", { count: days })}</span></p>`}
    ${children}
    <${Details}>
      <dl>
        <dt>${t("cases.pseudonym")}</dt>
        <dd>${patient}</dd>
        <dt>${t("privacy.todo.case")}</dt>
        <dd>${item.id}</dd>
        ${
          by &&
          html`<dt>${t("privacy.todo.reader")}</dt>
            <dd>${by}</dd>`
        }
      </dl>
    <//>
  </article>`;
}
