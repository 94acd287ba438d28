/** Shows a privacy officer whom a case is about. Each lookup is in that patient's access log. */

import { useState } from "preact/hooks";
import { inWords } from "../clinician/person.js";
import { ifUnavailable, shortId } from "../lib/cases.js";
import { Button, Loaded, html, useLoad } from "../lib/ui.js";
import { dateTime, listed, t } from "../lib/i18n.js";
/** @import {Person} from "../clinician/person.js" */
/** @import {Session} from "../lib/session.js" */

/** @typedef {Person & {corrected_ms?: Record<string, number>}} Found */

/** @param {Session} session */
export const mayLookUp = ({ wallet }) => wallet.kind === "auditor";

/**
 * @param {Session} session @param {{patients: string[]} | {number: string}} wanted
 * @returns {Promise<{people: Found[], differs: string[]}>}
 */
export const lookUp = (session, wanted) => session.post("/v1/gateway/lookups", wanted);

/**
 * Returns the people with these pseudonyms, by name if the user may see it. A node without a
 * gateway knows no names.
 * @param {Session} session @param {string[]} patients
 */
export async function peopleWith(session, patients) {
  /** @type {Awaited<ReturnType<typeof lookUp>>} */
  const unnamed = { people: patients.map((id) => ({ id })), differs: [] };
  if (!mayLookUp(session)) return unnamed;
  return lookUp(session, { patients }).catch(ifUnavailable(unnamed));
}

/** @param {string} element Such as "name.given". */
const elementInWords = (element) => t(`privacy.people.elements.${element.replace(".", "_")}`);

/** Details that agree prove little if one of them was changed to fit. @param {Found} person */
const corrections = ({ id, corrected_ms = {} }) =>
  Object.entries(corrected_ms).map(([element, ms]) => {
    const values = { id: shortId(id), detail: elementInWords(element), when: dateTime(ms) };
    return html`<p class="notice warning">${t("privacy.people.corrected", values)}</p>`;
  });

/**
 * Names one patient, or compares two. Unless a decision `isDue`, the lookup waits for a click.
 * @param {{session: Session, patients: string[], isDue: boolean}} props
 */
export function People({ session, patients, isDue }) {
  const [isWanted, want] = useState(isDue);
  if (isDue && !isWanted) want(true);
  const load = useLoad(async () => isWanted && peopleWith(session, patients), [isWanted]);
  /** @param {Awaited<ReturnType<typeof lookUp>>} found */
  function show({ people, differs }) {
    const named = people.filter(({ name, birth_date, number }) => name || birth_date || number);
    const details = listed(differs.map(elementInWords));
    return html`<ul>
        ${people.map((person) => html`<li><strong>${inWords(person)}</strong>${person.name && people.length > 1 && ` · ${t("cases.patient", { id: shortId(person.id) })}`}</li>`)}
      </ul>
      ${differs.length > 0 && html`<p class="notice bad">${t("privacy.people.differ", { details })}</p>`}
      ${named.length === 2 && named.flatMap(corrections)}
      ${named.length === 2 && !differs.length && html`<p>${t("privacy.people.agree")}</p>`}
      ${named.length < people.length && html`<p class="muted">${t("privacy.people.unnamed")}</p>`}
      ${named.length > 0 && html`<p class="muted">${t("privacy.people.logged")}</p>`}`;
  }
  if (!mayLookUp(session)) return null;
  if (isWanted) return html`<${Loaded} load=${load}>${load.data && show}<//>`;
  return html`<p>
    <${Button} kind="link" action=${() => want(true)}>${t("privacy.people.show")}<//>
  </p>`;
}
