/**
 * Renders FHIR resources in everyday language. They are untrusted, so any field may have any type.
 */

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import {
  all,
  amount,
  between,
  dayOf,
  flagsOf,
  joined,
  limitsOf,
  medicalName,
  money,
  nameOf,
  plain,
  rangeOf,
  text,
  texts,
  valueOf,
} from "../record/values.js";
import { Details, html } from "./ui.js";
import { t } from "./i18n.js";

/**
 * @typedef {object} RecordContext What the rest of the record says about a resource.
 * @property {import("../record/values.js").Person} person
 * @property {(resource: any, path: string) => any} follow Returns the target of a reference.
 * @property {Map<any, string>} [authors] The author of each resource.
 */

/** @type {RecordContext} */
const ALONE = { person: {}, follow: () => undefined };
export const Around = createContext(ALONE);

/** Resource types by heading, the most urgent first. @type {Record<string, string[]>} */
export const GROUPS = {
  allergies: ["AllergyIntolerance"],
  medicines: [
    "MedicationRequest",
    "MedicationStatement",
    "MedicationDispense",
    "MedicationAdministration",
    "Medication",
  ],
  conditions: ["Condition", "Flag", "AdverseEvent", "DetectedIssue", "ClinicalImpression"],
  results: ["Observation", "DiagnosticReport", "ImagingStudy", "Specimen", "RiskAssessment"],
  treatments: [
    "Procedure",
    "ServiceRequest",
    "Device",
    "DeviceRequest",
    "DeviceUseStatement",
    "NutritionOrder",
    "VisionPrescription",
  ],
  vaccinations: ["Immunization"],
  plans: ["CarePlan", "Goal", "CareTeam"],
  visits: ["Encounter", "EpisodeOfCare"],
  documents: ["DocumentReference", "Binary", "Bundle", "Consent", "Contract", "Communication"],
  insurance: [
    "Claim",
    "Coverage",
    "ExplanationOfBenefit",
    "Account",
    "ChargeItem",
    "ClaimResponse",
    "CoverageEligibilityRequest",
    "CoverageEligibilityResponse",
    "Invoice",
  ],
  personal: ["Patient", "RelatedPerson"],
  rest: [],
};
const ONE_TIME = ["Immunization", "Procedure"];
const BILLS = ["Claim", "ClaimResponse", "ExplanationOfBenefit", "Invoice"];
const CONCEPTS = ["code", "medicationCodeableConcept", "vaccineCode", "type", "description"];
const DATES = [
  "effectiveDateTime",
  "effectivePeriod.start",
  "effectiveInstant",
  "effectivePeriod.end",
  "performedDateTime",
  "performedPeriod.start",
  "occurrenceDateTime",
  "onsetDateTime",
  "authoredOn",
  "recordedDate",
  "period.start",
  "date",
  "created",
  "issued",
  "dateTime",
  "recorded",
  "sent",
  "timestamp",
];
/** The elements of a schedule that `howOften` can state or omit without changing its meaning. */
const SIMPLE_SCHEDULE = /^(frequency|period|periodUnit|bounds.*|id)$/;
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

/** @param {any} resource */
export const dateOf = (resource) => text(resource, ...DATES);

/** Returns whether a resource was withdrawn, so that its value is not a result. */
export const isVoid = (/** @type {any} */ resource) =>
  ["entered-in-error", "cancelled"].includes(resource?.status);

/** Returns the texts that mark a result or its components. @param {any} resource */
export function marksOf(resource, { person } = ALONE) {
  const parts = isVoid(resource) ? [] : [resource, ...all(resource, "component")];
  const written = dateOf(resource);
  return [...new Set(parts.flatMap((part) => flagsOf(part, limitsOf(part, person, written))))];
}

/** Formats a Timing, for example as "twice a day". @param {any} timing */
function howOften(timing) {
  const { frequency = 1, period } = timing?.repeat ?? {};
  if (!Object.keys(timing?.repeat ?? {}).every((name) => SIMPLE_SCHEDULE.test(name)))
    return joined(", ", nameOf(timing.code), t("fhir.special_schedule"));
  if (typeof frequency !== "number" || typeof period !== "number") return nameOf(timing?.code);
  const every = plain("every", text(timing, "repeat.periodUnit"), { count: period });
  return every && `${t("fhir.times", { count: frequency })} ${every}`;
}

/** @param {any} dosage */
const dosageOf = (dosage) =>
  text(dosage, "text") ||
  joined(
    ", ",
    ...["dose", "doseAndRate.doseQuantity", "doseAndRate.doseRange", "doseAndRate.rateQuantity"]
      .flatMap((path) => all(dosage, path))
      .map((dose) => amount(dose) || between(dose)),
    howOften(dosage?.timing),
    dosage?.asNeededBoolean || dosage?.asNeededCodeableConcept ? t("fhir.as_needed") : "",
    text(dosage, "patientInstruction"),
  );

/**
 * Returns the statuses that change a resource's meaning, such as stopped or ruled out.
 * @param {any} resource
 */
export const statusesOf = (resource) =>
  ["status", "clinicalStatus.coding.code", "verificationStatus.coding.code"]
    .map((path) => text(resource, path))
    .concat(resource?.doNotPerform ? "do-not-perform" : "")
    .filter((code) => code && !USUAL_STATUSES.includes(code))
    .filter((code) => code !== "completed" || !ONE_TIME.includes(resource.resourceType))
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

/** Returns what a resource is about, without its value. @param {any} resource */
export function subjectOf(resource, { follow } = ALONE) {
  const kind = text(resource, "resourceType");
  const [name] = all(resource, "name");
  // A bill's type is only an insurer's code, such as "institutional".
  const [concept] = BILLS.includes(kind) ? [] : CONCEPTS.flatMap((path) => all(resource, path));
  const medicine =
    all(resource, "contained").find(
      (each) => `#${text(each, "id")}` === text(resource, "medicationReference.reference"),
    ) ?? follow(resource, "medicationReference");
  const title =
    text(resource, "title", "name", "name.text", "medicationReference.display") ||
    (kind === "Bundle" ? text(resource, "entry.resource.title") : "") ||
    joined(" ", ...texts(name, "given"), text(name, "family")) ||
    nameOf(concept) ||
    (medicine?.resourceType === "Medication" && nameOf(medicine.code)) ||
    (kind === "CarePlan" ? medicalName(all(resource, "category")[0]) : "");
  return titleOf({ kind, code: "", title });
}

/**
 * Names the provider of a visit or a bill. A hospital's own resources are not in a patient's
 * record, so a bill falls back to its visit's provider, and then to its author.
 * @param {any} resource @param {RecordContext} around
 */
function providerOf(resource, { follow, authors }) {
  /** @param {any} from @param {string} path */
  const named = (from, path) =>
    text(from, `${path}.display`) || (follow(from, path) ? subjectOf(follow(from, path)) : "");
  if (!BILLS.includes(resource?.resourceType)) return named(resource, "serviceProvider");
  return (
    named(resource, "provider") ||
    named(follow(resource, "item.encounter"), "serviceProvider") ||
    (authors?.get(resource) ?? "")
  );
}

/** Summarizes a resource. `facts` and `details` are lists by name. @param {any} resource */
export function describe(resource, around = ALONE) {
  /** @param {string} path */
  const at = (path) => all(resource, path);
  const kind = text(resource, "resourceType");
  const [concept] = BILLS.includes(kind) ? [] : CONCEPTS.flatMap(at);
  const total = at("total").find(
    (each) => !each?.category || text(each, "category.coding.code") === "submitted",
  );
  const [value, exact] = [false, true].map((isExact) =>
    isVoid(resource)
      ? ""
      : valueOf(resource, isExact) || money(total?.amount ?? total ?? resource?.totalGross),
  );
  const facts = {
    description: [text(resource, "description", "conclusion", "detail", "payload.contentString")],
    range: at("referenceRange")
      .map(rangeOf)
      .concat(
        at("component").flatMap((part) =>
          all(part, "referenceRange").map((each) => joined(": ", nameOf(part.code), rangeOf(each))),
        ),
      ),
    assessment: at("interpretation").map(medicalName),
    absent: at("dataAbsentReason").map(nameOf),
    provider: [providerOf(resource, around)],
    paid: at("payment.amount").map(money),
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
  };
  const details = {
    exact: exact === value ? [] : [exact],
    medical_name: nameOf(concept) === medicalName(concept) ? [] : [medicalName(concept)],
  };
  return {
    kind,
    title: joined(": ", subjectOf(resource, around), value),
    warnings: [
      ...(resource?.criticality === "high" ? [t("fhir.critical")] : []),
      ...marksOf(resource, around),
    ],
    facts,
    details,
  };
}

/** @param {{warnings: string[], resource: any}} props */
export const Badges = ({ warnings, resource }) => [
  warnings.map((warning) => html`<span class="badge bad">${warning}</span>`),
  statusesOf(resource).map((status) => html`<span class="badge warning">${status}</span>`),
];

/** Lists the facts that have a value, or returns false. @param {Record<string, string[]>} facts */
function factList(facts) {
  const known = Object.entries(facts).filter(([, values]) => values.some(Boolean));
  return (
    known.length > 0 &&
    html`<dl>
      ${known.map(
        ([fact, values]) =>
          html`<dt>${t(`fhir.facts.${fact}`)}</dt>
            ${values.filter(Boolean).map((value) => html`<dd>${value}</dd>`)}`,
      )}
    </dl>`
  );
}

/**
 * Renders one resource, for use below a level 2 heading.
 * @param {{resource: any, source?: string}} props
 */
export function Resource({ resource, source = "" }) {
  const { kind, title, warnings, facts, details } = describe(resource, useContext(Around));
  const noun = plain("kinds", kind);
  const more = factList(details);
  return html`<div class="resource">
    <h3>${title}</h3>
    <${Badges} ...${{ warnings, resource }} />
    <p class="muted">
      ${joined(" · ", title.startsWith(noun) ? "" : noun, dayOf(dateOf(resource)), source)}
    </p>
    ${factList(facts)} ${more && html`<${Details}>${more}<//>`}
  </div>`;
}

/** Returns the files embedded in a resource. `data` is base64. @param {any} resource */
export const filesOf = (resource) =>
  [resource, ...all(resource, "content.attachment"), ...all(resource, "presentedForm")]
    .map((each) => ({ type: text(each, "contentType"), data: text(each, "data") }))
    .filter((file) => file.data);
