/**
 * Renders FHIR resources in everyday language. They are untrusted, so any field may have any type.
 */

import { html } from "./ui.js";
import { date, hasText, language, t } from "./i18n.js";

/** Resource types by heading, the most urgent first. @type {Record<string, string[]>} */
const GROUPS = {
  allergies: ["AllergyIntolerance"],
  medicines: [
    "MedicationRequest",
    "MedicationStatement",
    "MedicationDispense",
    "MedicationAdministration",
    "Medication",
  ],
  conditions: ["Condition"],
  results: ["Observation", "DiagnosticReport", "ImagingStudy", "Specimen"],
  treatments: ["Procedure", "ServiceRequest", "Device"],
  vaccinations: ["Immunization"],
  plans: ["CarePlan", "Goal", "CareTeam"],
  visits: ["Encounter"],
  documents: ["DocumentReference", "Binary"],
  insurance: ["Claim", "Coverage", "ExplanationOfBenefit"],
  personal: ["Patient", "RelatedPerson"],
  rest: [],
};
const CONCEPTS = ["code", "medicationCodeableConcept", "vaccineCode", "type", "description"];
const DATES = [
  "effectiveDateTime",
  "effectivePeriod.start",
  "performedDateTime",
  "performedPeriod.start",
  "occurrenceDateTime",
  "onsetDateTime",
  "authoredOn",
  "recordedDate",
  "period.start",
  "date",
  "created",
];
const SYSTEMS = new Map([
  ["http://loinc.org", "loinc"],
  ["http://snomed.info/sct", "sct"],
]);
/** Any other status changes a resource's meaning, so it is shown even without a translation. */
const USUAL_STATUSES = [
  "active",
  "available",
  "confirmed",
  "current",
  "final",
  "finished",
  "scheduled",
];

/**
 * Returns the values at a path such as "a.b", flattening arrays.
 * @param {any} value @param {string} path @returns {any[]}
 */
const all = (value, path) =>
  path.split(".").reduce((found, name) => found.flatMap((each) => each?.[name] ?? []), [value]);

/** @param {any} value @param {string} path @returns {string[]} */
const texts = (value, path) => all(value, path).filter((each) => typeof each === "string");

/** Returns the first string at any of `paths`. @param {any} value @param {string[]} paths */
const text = (value, ...paths) => paths.flatMap((path) => texts(value, path))[0] ?? "";

/**
 * Returns the everyday name for a code, if there is one.
 * @param {string} table @param {string} code
 */
const plain = (table, code, values = {}) =>
  /^[\w-]+$/.test(code) && hasText(`fhir.${table}.${code}`)
    ? t(`fhir.${table}.${code}`, values)
    : "";

/** @param {string} separator @param {string[]} parts */
const joined = (separator, ...parts) => parts.filter(Boolean).join(separator);

/** @param {any} concept */
const medicalName = (concept) => text(concept, "text", "coding.display", "coding.code");

/** @param {any} concept */
function nameOf(concept) {
  const [coding] = all(concept, "coding");
  const code = `${SYSTEMS.get(text(coding, "system"))}-${text(coding, "code")}`;
  return plain("codes", code) || medicalName(concept);
}

/** Formats a decimal without rounding. @param {unknown} value */
const decimal = (value) =>
  typeof value === "number"
    ? value.toLocaleString(language, { maximumSignificantDigits: 17, useGrouping: false })
    : "";

/** @param {any} quantity */
function amount(quantity) {
  // Strip UCUM annotations and brackets, which people do not write.
  const unit = text(quantity, "unit", "code").replace(/\{[^{}]*\}|[[\]]/g, "");
  return joined(" ", text(quantity, "comparator"), decimal(quantity?.value), unit);
}

/** @param {any} limits */
const range = (limits) =>
  text(limits, "text") ||
  joined(
    ", ",
    limits?.low && `≥ ${amount(limits.low)}`,
    limits?.high && `≤ ${amount(limits.high)}`,
  );

/** @param {any} observed */
const valueOf = (observed) =>
  amount(observed?.valueQuantity) ||
  nameOf(observed?.valueCodeableConcept) ||
  text(observed, "valueString", "valueDateTime", "valueTime") ||
  decimal(observed?.valueInteger) ||
  range(observed?.valueRange) ||
  ["numerator", "denominator"]
    .flatMap((part) => all(observed, `valueRatio.${part}`))
    .map(amount)
    .join(" : ") ||
  (typeof observed?.valueBoolean === "boolean" ? t(`fhir.boolean.${observed.valueBoolean}`) : "");

/** Formats a Timing, for example as "twice a day". @param {any} timing */
function howOften(timing) {
  const { frequency = 1, period } = timing?.repeat ?? {};
  if (typeof frequency !== "number" || typeof period !== "number") return nameOf(timing?.code);
  const every = plain("every", text(timing, "repeat.periodUnit"), { count: period });
  return every && `${t("fhir.times", { count: frequency })} ${every}`;
}

/** @param {any} dosage */
const dosageOf = (dosage) =>
  text(dosage, "text", "patientInstruction") ||
  joined(
    ", ",
    ...all(dosage, "doseAndRate.doseQuantity").map(amount),
    amount(dosage?.dose),
    howOften(dosage?.timing),
    dosage?.asNeededBoolean || dosage?.asNeededCodeableConcept ? t("fhir.as_needed") : "",
  );

/**
 * Returns the statuses that change a resource's meaning, such as stopped or ruled out.
 * @param {any} resource
 */
const statusesOf = (resource) =>
  ["status", "clinicalStatus.coding.code", "verificationStatus.coding.code"]
    .map((path) => text(resource, path))
    .concat(resource?.doNotPerform ? "do-not-perform" : "")
    .filter((code) => code && !USUAL_STATUSES.includes(code))
    .map((code) => plain("statuses", code) || code);

/** @param {any} step */
const stepOf = (step) =>
  joined(
    ", ",
    nameOf(step?.code),
    text(step, "description"),
    text(step, "scheduledString") || howOften(step?.scheduledTiming),
    ...statusesOf(step),
  );

/**
 * Formats a FHIR date in the zone where it was written, keeping month or year precision.
 * @param {string} written
 */
export function dayOf(written) {
  const [day, month, dayOfMonth] = written.match(/^\d{4}(-\d\d)?(-\d\d)?/) ?? [""];
  const ms = Date.parse(day);
  if (Number.isNaN(ms)) return "";
  return date(ms, {
    timeZone: "UTC",
    year: "numeric",
    month: month ? "long" : undefined,
    day: dayOfMonth ? "numeric" : undefined,
  });
}

/** @param {string} kind A resource type. */
export const groupOf = (kind) =>
  Object.keys(GROUPS).find((group) => GROUPS[group].includes(kind)) ?? "rest";

/**
 * Groups `items` by heading.
 * @template T
 * @param {T[]} items @param {(item: T) => string} kindOf
 */
export const grouped = (items, kindOf) =>
  Object.keys(GROUPS)
    .map((group) => ({
      heading: t(`fhir.groups.${group}`),
      items: items.filter((item) => groupOf(kindOf(item)) === group),
    }))
    .filter((group) => group.items.length);

/**
 * Returns a record's title from its label.
 * @param {{kind: string, code: string, title: string}} label
 */
export const titleOf = ({ kind, code, title }) =>
  plain("codes", code) || title || plain("kinds", kind) || t("fhir.entry");

/** Summarizes a resource. `facts` are pairs of a name and its values. @param {any} resource */
export function describe(resource) {
  /** @param {string} path */
  const at = (path) => all(resource, path);
  const kind = text(resource, "resourceType");
  const [concept] = CONCEPTS.flatMap(at);
  const [name] = at("name");
  const title =
    text(resource, "title", "name", "name.text", "medicationReference.display") ||
    joined(" ", ...texts(name, "given"), text(name, "family")) ||
    nameOf(concept) ||
    nameOf(at("contained").find((each) => each?.resourceType === "Medication")?.code);
  const facts = {
    description: [text(resource, "description", "conclusion")],
    values: at("component").map((each) => joined(": ", nameOf(each?.code), valueOf(each))),
    range: at("referenceRange").map(range),
    assessment: at("interpretation").map(nameOf),
    reaction: at("reaction.manifestation").map(nameOf),
    dosage: ["dosageInstruction", "dosage"].flatMap(at).map(dosageOf),
    steps: [...at("activity.detail").map(stepOf), ...texts(resource, "activity.reference.display")],
    goals: texts(resource, "goal.display"),
    reason: at("reasonCode").map(nameOf),
    born: [dayOf(text(resource, "birthDate"))],
    address: at("address").map((each) =>
      joined(", ", ...["line", "postalCode", "city"].flatMap((path) => texts(each, path))),
    ),
    contact: texts(resource, "telecom.value"),
    notes: texts(resource, "note.text"),
    medical_name: nameOf(concept) === medicalName(concept) ? [] : [medicalName(concept)],
  };
  return {
    kind,
    title: joined(": ", titleOf({ kind, code: "", title }), valueOf(resource)),
    date: text(resource, ...DATES),
    isCritical: resource?.criticality === "high",
    statuses: statusesOf(resource),
    facts: Object.entries(facts)
      .map(
        ([fact, values]) =>
          /** @type {const} */ ([t(`fhir.facts.${fact}`), values.filter(Boolean)]),
      )
      .filter(([, values]) => values.length),
  };
}

/**
 * Renders one resource, for use below a level 2 heading.
 * @param {{resource: any, source?: string}} props
 */
export function Resource({ resource, source = "" }) {
  const { kind, title, date, isCritical, statuses, facts } = describe(resource);
  const noun = plain("kinds", kind);
  return html`<div class="resource">
    <h3>${title}</h3>
    ${isCritical && html`<span class="badge bad">${t("fhir.critical")}</span>`}
    ${statuses.map((status) => html`<span class="badge warning">${status}</span>`)}
    <p class="muted">${joined(" · ", noun === title ? "" : noun, dayOf(date), source)}</p>
    ${
      facts.length > 0 &&
      html`<dl>
        ${facts.map(
          ([name, values]) =>
            html`<dt>${name}</dt>
              ${values.map((value) => html`<dd>${value}</dd>`)}`,
        )}
      </dl>`
    }
  </div>`;
}

/**
 * Renders the gateway's resources grouped by type, newest first, each with its author.
 * @param {{session: import("./session.js").Session, resources: any[]}} props
 */
export function Resources({ session, resources }) {
  /** @param {any} resource */
  function sourceOf(resource) {
    const [, member] = text(resource, "meta.source").split("urn:medlock:organization:");
    return member
      ? t("patient.record.source", { author: session.nameOf(member) })
      : t("fhir.self_reported");
  }
  const sorted = resources.toSorted((a, b) => text(b, ...DATES).localeCompare(text(a, ...DATES)));
  return grouped(sorted, (each) => text(each, "resourceType")).map(
    ({ heading, items }) =>
      html`<section class="card">
        <h2>${heading}</h2>
        <ul class="list">
          ${items.map((resource) => html`<li><${Resource} resource=${resource} source=${sourceOf(resource)} /></li>`)}
        </ul>
      </section>`,
  );
}

/** Returns the files embedded in a resource. `data` is base64. @param {any} resource */
export const filesOf = (resource) =>
  [resource, ...all(resource, "content.attachment"), ...all(resource, "presentedForm")]
    .map((each) => ({ type: text(each, "contentType"), data: text(each, "data") }))
    .filter((file) => file.data);
