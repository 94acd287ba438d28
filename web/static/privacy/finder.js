/** Lets a privacy officer find a patient by a number or a card. */

import { useState } from "preact/hooks";
import { inWords } from "../clinician/person.js";
import { readCardCode } from "../lib/card.js";
import { ifUnavailable } from "../lib/cases.js";
import { HideSwitch } from "../lib/findable.js";
import { Problem } from "../lib/problems.js";
import { Button, Details, Field, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { lookUp, mayLookUp, peopleWith } from "./people.js";
/** @import {Person} from "../clinician/person.js" */
/** @import {Session} from "../lib/session.js" */

const PSEUDONYM = /^[0-9a-f]{32}$/i;

/** Returns the pseudonym in a card code or a typed pseudonym. @param {string} code */
export function patientIn(code) {
  const patient = readCardCode(code)?.patient ?? code.trim().toLowerCase();
  if (!PSEUDONYM.test(patient)) throw new Problem("card.malformed");
  return patient;
}

/** @param {Session} session @param {string} code @returns {Promise<Person[]>} */
async function peopleFor(session, code) {
  if (readCardCode(code) || PSEUDONYM.test(code.trim()) || !mayLookUp(session)) {
    const patient = patientIn(code);
    const { merged_into } = await session.get(`/v1/principals/${patient}`);
    return (await peopleWith(session, [merged_into ?? patient])).people;
  }
  const found = await lookUp(session, { number: code }).catch(ifUnavailable(null));
  if (!found) throw new Problem("hold.no_such_number");
  return found.people;
}

/** @param {{session: Session, onFound: (people: Person[]) => void}} props */
export function Finder({ session, onFound }) {
  /** @param {{code: string}} values */
  const find = async ({ code }) => onFound(await peopleFor(session, code));
  const label = t(mayLookUp(session) ? "privacy.holds.number" : "privacy.holds.patient");
  return html`<${Form} submit=${t("privacy.holds.find")} action=${find}>
    <${Field} name="code" required autocomplete="off" label=${label} />
  <//>`;
}

/** Lets other hospitals find a patient again who has no phone. @param {{session: Session}} props */
export function Unhide({ session }) {
  const [people, setPeople] = useState(/** @type {Person[]} */ ([]));
  /** @param {Person} person */
  const card = (person) =>
    html`<div class="card" key=${person.id}>
      <p><strong>${inWords(person)}</strong></p>
      <${HideSwitch} session=${session} patient=${person.id} />
    </div>`;
  const found = html`${people.map(card)}
    <${Button} kind="link" action=${() => setPeople([])}>${t("privacy.hiding.another")}<//>`;
  return html`<section>
    <h2>${t("privacy.hiding.title")}</h2>
    <${Details} summary=${t("privacy.hiding.undo")}>
      ${people.length ? found : html`<${Finder} session=${session} onFound=${setPeople} />`}
    <//>
  </section>`;
}
