/**
 * Renders FHIR resources in everyday language. They are untrusted, so any field may have any type.
 */

import { createContext } from "preact";
import { useContext, useState } from "preact/hooks";
import { dosagesOf, hasEndedStatus, isCurrent } from "../record/current.js";
import { dosageLines } from "../record/dosage.js";
import { completeRows, listOf, modifiersIn, rowsOf } from "../record/elements.js";
import {
  all,
  dayOf,
  flagsOf,
  joined,
  limitsOf,
  medicalName,
  assessmentOf,
  money,
  nameOf,
  plain,
  rangeOf,
  text,
  texts,
  valueOf,
} from "../record/values.js";
import { html } from "./ui.js";
import { t } from "./i18n.js";
/** @import {Row} from "../record/elements.js" */

/**
 * @typedef {object} RecordContext What the rest of the record says about a resource.
 * @property {import("../record/values.js").Person} person
 * @property {(resource: any, link: any) => any} follow Returns the target of a Reference in
 *   `resource`, or of the one at a path.
 * @property {import("../record/attachments.js").FileProps["read"]} [read] Finds a file in the record.
 * @property {boolean} [isFlat] Whether everything is laid out in full, for printing.
 * @property {boolean} [isBrief] Whether an entry takes two lines until it is opened.
 * @property {Set<string>} [erased] The IDs of erased entries, as far as they are known.
 * @property {Map<any, any[]>} [earlier] The Patients that a merge has replaced with each one.
 * @property {Map<any, string>} [authors] The author of each resource.
 * @property {Map<any, {report: string, position: number}>} [places] Where each result is listed.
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
const ONE_TIME = ["Immunization", "Procedure", "FamilyMemberHistory"];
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
export const ON_LEDGER = "urn:medlock:extension:care-plan";
/** The uses of a person's names, the least preferred first. Any other use is in the middle. */
const NAME_RANKS = { old: -1, maiden: -1, usual: 1, official: 2 };
const SHARED_DRUG = "urn:medlock:extension:shared-medication";
const TO_PSEUDONYM = /^Patient\/[0-9a-f]{32}$/;
/** The elements that an entry's title, badges and facts state. */
const STATED =
  /^((clinicalS|verificationS|s)tatus|doNotPerform|medicationReference|dosage(Instruction)?|value[A-Z].*|component|referenceRange|interpretation|dataAbsentReason|serviceProvider|birthDate|address|telecom|note|modifierExtension)$/;
/** The elements that are only in an entry's details. Any other element is shown at once. */
const MINOR = [
  ...["meta", "text", "language", "contained", "identifier", "masterIdentifier", "groupIdentifier"],
  ...["subject", "patient", "encounter", "context", "category", "class", "basedOn", "insurance"],
  ...["issued", "recordedDate", "recorder", "requester", "performer", "participant", "author"],
  ...["custodian", "managingOrganization", "location", "careTeam", "primarySource"],
  ...["content", "presentedForm", "contentType", "data", "securityContext", "photo"],
];
/** The `intent` and `priority` that go without saying. */
const USUAL = ["order", "routine"];
/** The types whose other elements are all minor. */
const PAPERWORK = [...BILLS, "AuditEvent", "Bundle", "Provenance"];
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

/** Returns a status code that has a translation, or else its text. @param {any} resource */
const statusAt = (resource, /** @type {string} */ name) =>
  texts(resource, `${name}.coding.code`).find(
    (it) => plain("statuses", it) || USUAL_STATUSES.includes(it),
  ) ?? text(resource, name, `${name}.text`, `${name}.coding.display`, `${name}.coding.code`);

/** Returns whether only a medicine's dates say that it has ended. @param {any} resource */
const hasRunOut = (resource) =>
  GROUPS.medicines.includes(resource?.resourceType) &&
  !hasEndedStatus(resource) &&
  !isCurrent(resource);

/** Returns a part of what the ledger says about a CarePlan. @param {any} resource */
export const ledgerPart = (resource, /** @type {string} */ name) =>
  all(resource, "extension")
    .flatMap((outer) => (outer?.url === ON_LEDGER ? all(outer, "extension") : []))
    .find((part) => part?.url === name);

/**
 * Returns the statuses that change a resource's meaning, such as stopped or ruled out.
 * @param {any} resource
 */
export const statusesOf = (resource) =>
  ["status", "clinicalStatus", "verificationStatus"]
    .map((name) => statusAt(resource, name))
    .map((code) => (code === "revoked" && text(ledgerPart(resource, "ended"), "valueCode")) || code)
    .concat(hasRunOut(resource) ? "ended" : "")
    .concat(resource?.doNotPerform ? "do-not-perform" : "")
    .filter((code) => code && !USUAL_STATUSES.includes(code))
    .filter((code) => code !== "completed" || !ONE_TIME.includes(resource.resourceType))
    .map((code) => plain("statuses", code) || code)
    .concat(modifiersIn(resource).length ? [t("fhir.modified")] : []);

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

/** Returns the target of a reference in `resource`. @param {any} resource @param {any} link */
export const targetOf = (resource, link, { follow } = ALONE) =>
  all(resource, "contained").find((each) => `#${text(each, "id")}` === link?.reference) ??
  follow(resource, link);

/**
 * Returns the Medication that a resource refers to. A hospital's shared Medication is not in the
 * patient's record, so the gateway describes it in the reference.
 * @param {any} resource @param {RecordContext} around
 */
export function medicineOf(resource, around) {
  const target = targetOf(resource, resource?.medicationReference, around);
  if (target?.resourceType === "Medication") return target;
  const copy = all(resource, "medicationReference.extension").find((it) => it?.url === SHARED_DRUG);
  /** @param {any} parent @param {string} url */
  const parts = (parent, url) => all(parent, "extension").filter((each) => each?.url === url);
  return {
    code: parts(copy, "code")[0]?.valueCodeableConcept,
    form: parts(copy, "form")[0]?.valueCodeableConcept,
    ingredient: parts(copy, "ingredient").map((each) => ({
      itemCodeableConcept: parts(each, "itemCodeableConcept")[0]?.valueCodeableConcept,
      strength: parts(each, "strength")[0]?.valueRatio,
    })),
  };
}

/** @param {any} value @param {string} path */
const namesAt = (value, path) => joined(", ", ...new Set(all(value, path).map(nameOf)));

/** @param {any} medicine */
const drugName = (medicine) =>
  nameOf(medicine?.code) || namesAt(medicine, "ingredient.itemCodeableConcept");

/** Returns the record ID of the Medication that a resource refers to, or "". @param {any} resource */
export const medicineIdOf = (resource) =>
  /Medication\/([0-9a-f]{64})/.exec(text(resource, "medicationReference.reference"))?.[1] ?? "";

/** @param {any} resource @param {RecordContext} around */
const missingMedicine = (resource, { erased }) =>
  t(erased?.has(medicineIdOf(resource)) ? "fhir.erased_medicine" : "fhir.unnamed_medicine");

/** Returns what a resource is about, without its value. @param {any} resource */
export function subjectOf(resource, around = ALONE) {
  const kind = text(resource, "resourceType");
  const rank = (/** @type {any} */ name) => Object(NAME_RANKS)[text(name, "use")] ?? 0;
  const [name] = all(resource, "name").sort((a, b) => rank(b) - rank(a));
  // A bill's type is only an insurer's code, such as "institutional".
  const [concept] = BILLS.includes(kind) ? [] : CONCEPTS.flatMap((path) => all(resource, path));
  const title =
    (kind === "FamilyMemberHistory" &&
      joined(": ", nameOf(resource.relationship), namesAt(resource, "condition.code"))) ||
    text({ ...resource, name }, "title", "name", "name.text", "medicationReference.display") ||
    (kind === "Bundle" ? text(resource, "entry.resource.title") : "") ||
    joined(" ", ...texts(name, "given"), text(name, "family")) ||
    nameOf(concept) ||
    namesAt(resource, "reaction.substance") ||
    drugName(kind === "Medication" ? resource : medicineOf(resource, around)) ||
    (resource?.medicationReference && missingMedicine(resource, around)) ||
    (kind === "CarePlan" ? medicalName(all(resource, "category")[0]) : "");
  return titleOf({ kind, code: "", title });
}

/** Names the target of a reference in `resource`. @param {any} resource @param {any} link */
export function targetName(resource, link, around = ALONE) {
  const target = targetOf(resource, link, around);
  if (!target) return text(link, "display", "identifier.value");
  const value = isVoid(target) ? "" : valueOf(target);
  return joined(", ", joined(": ", subjectOf(target, around), value), ...statusesOf(target));
}

/** Vendors attach unnamed links to their own departments to every entry. @param {any} extension */
const isMinorExtension = (extension) =>
  text(extension, "url").startsWith("urn:medlock:") ||
  (extension?.valueReference && !extension.valueReference.display);

/**
 * Returns the rows for every element that is neither minor nor stated by `describe`.
 * @param {any} resource @param {RecordContext} around @param {string[]} said The texts so far.
 */
function otherRows(resource, around, said) {
  const kind = text(resource, "resourceType");
  const group = groupOf(kind);
  /** @param {any} element */
  const rows = (element) => rowsOf(element, (link) => targetName(resource, link, around));
  /** @param {any} source */
  const major = (source) =>
    Object.fromEntries(
      Object.entries(source ?? {}).filter(
        ([name, value]) => !MINOR.includes(name) && !STATED.test(name) && !USUAL.includes(value),
      ),
    );
  const shown = PAPERWORK.includes(kind) ? {} : major(resource);
  // The gateway links a person's IDs, which the pages show as one person.
  shown.link &&= all(resource, "link").filter(
    (it) => !TO_PSEUDONYM.test(text(it, "other.reference")),
  );
  if (group === "personal") delete shown.extension;
  else shown.extension &&= all(resource, "extension").filter((it) => !isMinorExtension(it));
  // The line below the title has the day. For a result or a dose that was given, the time matters.
  const dated = DATES.find((path) => text(resource, path)) ?? "";
  if (!dated.startsWith("effective") || !dateOf(resource).includes("T")) delete shown[dated];
  if (group === "allergies") shown.category = resource.category;
  const isUnnamed =
    [t("fhir.entry"), plain("kinds", kind)].includes(said[0]) && !PAPERWORK.includes(kind);
  if (resource?.text?.status === "additional" || isUnnamed) shown.text = resource?.text;
  return [major(medicineOf(resource, around)), shown, { extension: modifiersIn(resource) }]
    .flatMap(rows)
    .filter(([, values]) => !values.every((each) => said.includes(String(each))));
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

/** Returns the numbers that only the Patients which `resource` replaces have. */
function earlierNumbers(/** @type {any} */ resource, /** @type {RecordContext} */ { earlier }) {
  /** @param {any} patient */
  const numbersOf = (patient) => texts(patient, "identifier.value");
  const numbers = new Set(earlier?.get(resource)?.flatMap(numbersOf));
  return [...numbers].filter((number) => !numbersOf(resource).includes(number));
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
  /** @param {string} name @param {(element: any) => string} format */
  const withParts = (name, format) => [
    ...at(name).map(format),
    ...at("component").flatMap((part) =>
      all(part, name).map((each) => joined(": ", nameOf(part.code), format(each))),
    ),
  ];
  const facts = {
    description: [text(resource, "description", "conclusion", "detail", "payload.contentString")],
    range: withParts("referenceRange", rangeOf),
    assessment: withParts("interpretation", assessmentOf),
    absent: withParts("dataAbsentReason", nameOf),
    provider: [providerOf(resource, around)],
    paid: at("payment.amount").map(money),
    dosage: dosageLines(dosagesOf(resource)),
    born: [dayOf(text(resource, "birthDate"))],
    address: at("address").map((each) =>
      joined(", ", ...["line", "postalCode", "city"].flatMap((path) => texts(each, path))),
    ),
    contact: [...new Set(texts(resource, "telecom.value"))],
    earlier_number: earlierNumbers(resource, around),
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

/** @param {Record<string, string[]>} lists @returns {Row[]} */
const labeled = (lists) =>
  Object.entries(lists).map(([name, values]) => [t(`fhir.facts.${name}`), values]);

/** Puts rows on one line, which the dose begins. @param {string[]} dosage @param {Row[]} rows */
function lineOf(dosage, rows) {
  const known = rows.filter(([, values]) => values.some(Boolean));
  const phrases = known.map(([label, values]) => `${label}: ${values.filter(Boolean).join(", ")}`);
  return joined(" · ", ...dosage, ...phrases);
}

/**
 * Renders one resource, for use below a level 2 heading. `mark` follows its badges.
 * @param {{resource: any, source?: string, mark?: unknown}} props
 */
export function Resource({ resource, source = "", mark }) {
  const around = useContext(Around);
  const [isOpen, setOpen] = useState(false);
  const { kind, title, warnings, facts, details } = describe(resource, around);
  const noun = plain("kinds", kind);
  const said = [subjectOf(resource, around), ...Object.values(facts).flat()];
  const others = otherRows(resource, around, said);
  const heading = html`<h3>${title}</h3>
    <${Badges} ...${{ warnings, resource }} />${mark}`;
  const origin = html`<p class="muted">
    ${joined(" · ", title.startsWith(noun) ? "" : noun, dayOf(dateOf(resource)), source)}
  </p>`;
  /** @param {any} event */
  const onToggle = (event) => setOpen(event.target.open);
  function everything() {
    const earlier = around.earlier?.get(resource)?.map((it) => listOf(completeRows(it))) ?? [];
    const replaced = /** @type {Row} */ ([t("fhir.facts.earlier"), earlier]);
    return listOf([...labeled(details), ...completeRows(resource), replaced]);
  }

  if (around.isBrief) {
    const { dosage, ...rest } = facts;
    return html`<details class="resource brief" onToggle=${onToggle}>
      <summary>${heading}<span>${lineOf(dosage, [...labeled(rest), ...others])}</span></summary>
      ${origin} ${isOpen && everything()}
    </details>`;
  }
  return html`<div class="resource">
    ${heading} ${origin} ${listOf([...labeled(facts), ...others])}
    <details class="no-print" onToggle=${onToggle}>
      <summary>${t("app.details")}</summary>
      ${isOpen && everything()}
    </details>
  </div>`;
}
