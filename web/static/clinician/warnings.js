/** Words the causes for which a record or a list may be incomplete. */

import { href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { all } from "../record/values.js";
import { EntryLinks } from "./inbox-links.js";
/** @import {Session} from "../lib/session.js" */

const CAUSES = "urn:medlock:incomplete";
const EXTENSION = "urn:medlock:extension:";
/** These have a sentence of their own. Any other warning counts as `unavailable`. */
const WORDED = ["unchecked", "linked-id", "other-authors", "other-patient", "unidentified"];
/** The sentences of these come from the warnings' extensions. */
const NAMING_MEMBERS = ["unchecked", "other-patient", "unidentified"];

/** Returns the issues of a Bundle's OperationOutcomes. @param {any} bundle */
export const issuesIn = (bundle) =>
  all(bundle, "entry")
    .filter(({ search }) => search.mode === "outcome")
    .flatMap((entry) => all(entry, "resource.issue"));

/**
 * Returns the causes of the warnings, except the one that every emergency result carries.
 * @param {any[]} issues @returns {string[]}
 */
export function causesOf(issues) {
  const causes = issues
    .map((issue) => all(issue, "details.coding"))
    .filter((codings) => !codings.some(({ code }) => code === "search.emergency"))
    .map((codings) => codings.find(({ system }) => system === CAUSES)?.code)
    .map((cause) => (WORDED.includes(cause) ? cause : "unavailable"));
  return [...new Set(causes)];
}

/** Returns the values of one extension of the issues. @param {any[]} issues @param {string} name */
export function namedIn(issues, name) {
  const values = issues
    .flatMap((issue) => all(issue, "extension"))
    .filter(({ url }) => url === EXTENSION + name)
    .map((extension) => extension.valueString ?? extension.valueIdentifier.value);
  return /** @type {string[]} */ ([...new Set(values)]);
}

/** @param {{session: Session, causes: string[], issues: any[]}} props */
export function RecordWarnings({ session, causes, issues }) {
  const entries = namedIn(issues, "inbox-entry");
  const sentences = causes
    .filter((cause) => !NAMING_MEMBERS.includes(cause))
    .map((cause) => t(`clinician.read.causes.${cause}`));
  for (const member of namedIn(issues, "unchecked-at"))
    sentences.push(t("record.unchecked_at", { member: session.nameOf(member) }));
  const unidentified = issues.filter((issue) => causesOf([issue]).includes("unidentified"));
  for (const member of namedIn(unidentified, "shared-by"))
    sentences.push(t("clinician.read.unidentified", { member: session.nameOf(member) }));
  return html`
    ${namedIn(issues, "other-patient").map((patient) => html`<${OtherPatient} ...${{ session, patient, issues }} />`)}
    ${sentences.map((sentence) => html`<p class="notice bad">${sentence}</p>`)}
    ${
      entries.length > 0 &&
      html`<div class="notice bad">
        <p>${t("clinician.read.unstored")}</p>
        <${EntryLinks} ids=${entries} />
      </div>`
    }
  `;
}

/** @param {{session: Session, patient: string, issues: any[]}} props */
function OtherPatient({ session, patient, issues }) {
  const naming = issues.filter((issue) => namedIn([issue], "other-patient").includes(patient));
  const member = session.nameOf(namedIn(naming, "shared-by")[0]);
  return html`<div class="notice bad">
    <p>${t("clinician.read.other_patient", { member })}</p>
    <a class="button" href=${href("clinician/read", { patient })}
      >${t("clinician.read.open_other", { member })}</a
    >
  </div>`;
}
