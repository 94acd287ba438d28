/** Shows who a patient is. The gateway decides that, in `gateway/fhir/person_details.py`. */

import { shortId } from "../lib/cases.js";
import { date, t } from "../lib/i18n.js";

/**
 * @typedef {object} Person What one Patient says about its person.
 * @property {string} id The ID under which this hospital sees the person.
 * @property {string} [name]
 * @property {string} [birth_date]
 * @property {string} [sex]
 * @property {string} [number] The hospital's own number.
 * @property {number} [name_index] The position of `name` in the Patient.
 * @property {number} [rank] The Patient with the lowest rank stands for the person.
 * @property {boolean} [merged] Whether a merge has retired the Patient's ID.
 * @property {any} [resource] The Patient.
 */

export const SEXES = ["unknown", "female", "male", "other"];
/** The header that asks the gateway to say whom each Patient in a Bundle describes. */
export const WITH_PERSON = { Prefer: "person" };

/** Returns the gateway's description of each Patient. @param {any} bundle @returns {Person[]} */
export function describedIn({ entry = [] }) {
  const described = [];
  for (const { search, resource } of entry) {
    if (search.extension?.[0].url !== "urn:medlock:extension:person") continue;
    /** @type {any} */
    const person = { resource };
    for (const { url, ...value } of search.extension[0].extension)
      person[url] = Object.values(value)[0];
    described.push(person);
  }
  return described;
}

/**
 * Returns the description that stands for one person, or only their ID if there is none.
 * @param {string} id @param {Person[]} described @returns {Person}
 */
export const leading = (id, described) =>
  described.toSorted((a, b) => Number(a.rank) - Number(b.rank))[0] ?? { id };

/** @param {string} born A FHIR date. */
export function bornInWords(born) {
  const isDay = /^\d{4}-\d\d-\d\d$/.test(born);
  return t("clinician.born", { date: isDay ? date(Date.parse(`${born}T12:00`)) : born });
}

/** Returns a name with the birth date and number. @param {Person} person @param {string[]} more */
export function inWords({ id, name, birth_date: born, number }, ...more) {
  const called = name || t("cases.patient", { id: shortId(id) });
  const facts = [born && bornInWords(born), ...more, number].filter(Boolean);
  return facts.length ? `${called} (${facts.join(", ")})` : called;
}
