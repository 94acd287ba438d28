/** Corrects the name, birth date or sex in this hospital's Patient. */

import { birthDates, useSuccess } from "../lib/cases.js";
import { Field, Form, Page, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { text, texts } from "../record/values.js";
import { BackToRecord, inChart, lookUpInChart } from "./patients.js";
import { SEXES, inWords } from "./person.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PatientProps} from "./patients.js" */
/** @import {Person} from "./person.js" */

export default inChart(Correct);

/** @param {PatientProps} props */
function Correct({ session, patient }) {
  const load = useLoad(() => lookUpInChart(session, patient));
  const { notice, succeed } = useSuccess(load.reload);
  /** @param {Person} person */
  const isOurs = ({ resource }) =>
    resource?.meta.source.endsWith(`:${session.wallet.organization}`);
  /** @param {Person} person */
  const answer = (person) =>
    t(`clinician.correct.${isOurs(person) ? "answer" : "elsewhere"}`, { person: inWords(person) });
  return html`<${Page} title=${t("clinician.correct.title")} answer=${answer} load=${load}>
    ${(/** @type {Person} */ person) => html`
      ${notice}
      ${isOurs(person) && html`<${Correction} key=${person.resource.meta.versionId} ...${{ session, person, succeed }} />`}
      <${BackToRecord} patient=${patient} />
    `}
  <//>`;
}

/** @param {{session: Session, person: Person, succeed: (text: string) => unknown}} props */
function Correction({ session, person: { resource, name_index = 0 }, succeed }) {
  const name = resource.name?.[name_index];
  /** @type {Record<string, string>} */
  const stored = {
    given: texts(name, "given").join(" "),
    family: text(name, "family"),
    birthDate: text(resource, "birthDate"),
    gender: text(resource, "gender") || "unknown",
  };

  /** @param {Record<string, string>} values */
  async function save(values) {
    const changed = Object.keys(stored).filter((key) => values[key].trim() !== stored[key]);
    if (!changed.length) return succeed(t("clinician.correct.unchanged"));
    const patch = [];
    for (const key of changed.filter((key) => ["birthDate", "gender"].includes(key)))
      patch.push({ op: "add", path: `/${key}`, value: values[key] });
    // Its extensions, such as the time of birth, would repeat the mistake.
    if (changed.includes("birthDate") && resource._birthDate)
      patch.push({ op: "remove", path: "/_birthDate" });
    if (changed.includes("given") || changed.includes("family")) {
      const corrected = { ...name, text: undefined };
      if (changed.includes("given")) corrected.given = values.given.match(/\S+/g) ?? undefined;
      if (changed.includes("family")) corrected.family = values.family.trim();
      // A part's extensions, such as a partner's name, describe its old value.
      for (const part of changed) delete corrected[`_${part}`];
      const names = (resource.name ?? []).toSpliced(name_index, 1, corrected);
      patch.push({ op: "add", path: "/name", value: names });
    }
    // The narrative would repeat the mistake.
    if (resource.text) patch.push({ op: "remove", path: "/text" });
    const headers = {
      "Content-Type": "application/json-patch+json",
      "If-Match": `W/"${resource.meta.versionId}"`,
      // Only a change of one detail may make the Patient match another, as a merge requires.
      ...(changed.length > 1 && { "Medlock-Correction": "true" }),
    };
    await session.write(`/fhir/R4/Patient/${resource.id}`, patch, headers, "PATCH");
    await succeed(t("clinician.correct.done"));
  }

  /** @param {string} name @param {string} label */
  const field = (name, label, more = {}) =>
    html`<${Field}
      label=${t(`clinician.desk.${label}`)}
      autocomplete="off"
      defaultValue=${stored[name]}
      ...${{ name, ...more }}
    />`;
  // A date field would empty a birth date of which only the year is known.
  const isDay = /^(\d{4}-\d\d-\d\d)?$/.test(stored.birthDate);
  const born = isDay ? { type: "date", ...birthDates(session) } : {};
  // A select has no default value, and starts with its first option.
  const sexes = [...new Set([stored.gender, ...SEXES])];
  return html`<p>${t("clinician.correct.how")}</p>
    <${Form} submit=${t("clinician.correct.save")} action=${save}>
      ${field("given", "given")} ${field("family", "family", { required: Boolean(stored.family) })}
      ${field("birthDate", "born", { required: Boolean(stored.birthDate), ...born })}
      ${field("gender", "sex", { options: sexes.map((sex) => [sex, t(`clinician.desk.sexes.${sex}`)]) })}
    <//>`;
}
