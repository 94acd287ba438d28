/**
 * Reads and formats FHIR data types, and compares results with their reference ranges. Resources
 * are untrusted, so any field may have any type.
 */

import { date, hasText, number, t } from "../lib/i18n.js";

/** @typedef {{gender?: string, birthDate?: string}} Person Selects among reference ranges. */

const SYSTEMS = new Map([
  ["http://loinc.org", "loinc"],
  ["http://snomed.info/sct", "sct"],
]);
const RIGHT_TO_LEFT = /[\u0590-\u08ff\u200f\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{1efff}]/u;
const DIRECTION_CONTROLS = /[\u202a-\u202e\u2066-\u2069]/g;
const SNOMED_SUFFIX = / \((procedure|finding|disorder|situation|substance|regime\/therapy)\)$/;
const LOINC_JARGON = / \[[\w #]+\/volume\]| \[(Entitic|Volume) \w+\]| by Automated count$/g;
/** A laboratory reports at most this many digits. Longer values come from a calculation. */
const REPORTED_DIGITS = 5;
const SEXES = new Map(Object.entries({ 248152002: "female", 248153007: "male" }));
/** The interpretation codes that mark a result, by the name of their text. */
const FLAGS = {
  high: ["H", "HU"],
  low: ["L", "LU"],
  abnormal: ["A"],
  critical: ["HH", "LL", "AA"],
};

/**
 * Returns the values at a path such as "a.b", flattening arrays.
 * @param {any} value @param {string} path @returns {any[]}
 */
export function all(value, path) {
  let found = [value];
  // A chart calls this for each field of each entry, and `flatMap` is several times slower.
  for (const name of path.split(".")) {
    const children = [];
    for (const parent of found) {
      const child = parent?.[name];
      if (Array.isArray(child)) for (const each of child) children.push(each);
      else if (child !== undefined && child !== null) children.push(child);
    }
    found = children;
  }
  return found;
}

/** Removes the characters that could make "15" read as "51". @param {string} written */
export const inOrder = (written) => written.replace(DIRECTION_CONTROLS, "");

/** Isolates right-to-left text, which would reorder nearby numbers and mirror "<". */
function isolated(/** @type {string} */ written) {
  const bare = inOrder(written);
  return RIGHT_TO_LEFT.test(bare) ? `\u2068${bare.replaceAll(/\s/g, " ")}\u2069` : bare;
}

/** @param {any} value @param {string} path @returns {string[]} */
export const texts = (value, path) =>
  all(value, path)
    .filter((each) => typeof each === "string" && each)
    .map(isolated);

/** Returns the first string at any of `paths`. @param {any} value @param {string[]} paths */
export function text(value, ...paths) {
  for (const path of paths) {
    const [first] = texts(value, path);
    if (first !== undefined) return first;
  }
  return "";
}

/**
 * Returns the everyday name for a code, if there is one.
 * @param {string} table @param {string} code
 */
export const plain = (table, code, values = {}) =>
  /^[\w-]+$/.test(code) && hasText(`fhir.${table}.${code}`)
    ? t(`fhir.${table}.${code}`, values)
    : "";

/** @param {string} separator @param {string[]} parts */
export const joined = (separator, ...parts) => parts.filter(Boolean).join(separator);

/** Returns a concept's code, such as "loinc-718-7", preferring LOINC. @param {any} concept */
export function codeOf(concept) {
  const codings = all(concept, "coding").filter((each) => text(each, "code"));
  const coding = codings.find((each) => each.system === "http://loinc.org") ?? codings[0];
  const system = text(coding, "system");
  return coding ? `${SYSTEMS.get(system) ?? system}-${text(coding, "code")}` : "";
}

/** @param {any} concept */
export const medicalName = (concept) =>
  text(concept, "text", "coding.display").replace(SNOMED_SUFFIX, "");

/** @param {any} concept */
export function nameOf(concept) {
  const code = text(concept, "coding.code");
  const known = plain("codes", codeOf(concept)) || medicalName(concept).replace(LOINC_JARGON, "");
  return known || (code && t("fhir.unnamed", { code }));
}

/** Names a laboratory's interpretation, such as "Resistant". @param {any} concept */
export const assessmentOf = (concept) =>
  medicalName(concept) ||
  plain("terms", text(concept, "coding.code")) ||
  text(concept, "coding.code");

/** Identifies a test. A local code, or "unknown", may stand for several. @param {any} part */
export const testOf = (part) =>
  codeOf(part?.code).match(/^(loinc|sct)-\d[\d-]+$/)?.[0] ??
  joined("|", codeOf(part?.code), medicalName(part?.code));

/** Writes a power of ten with a superscript. @param {string} exponent */
const power = (exponent) =>
  `10${[...exponent].map((each) => "⁰¹²³⁴⁵⁶⁷⁸⁹⁻"["0123456789-".indexOf(each)]).join("")}`;

/**
 * Formats a decimal without rounding. Digits are not grouped, because "1,025" could be misread.
 * @param {any} value
 */
export function decimal(value) {
  if (!Number.isFinite(value)) return "";
  const [digits, exponent] = String(value).split("e");
  return joined(" × ", digits.replace(".", number(1.5)[1]), exponent && power(exponent));
}

/**
 * Rounds a calculated value to about three digits, and to more if it would reach or cross a limit.
 * @param {number} value @param {number[]} limits @param {string} unit
 */
function rounded(value, limits, unit) {
  const digits = Math.abs(value)
    .toExponential()
    .replace(/\.|e.*/g, "");
  if (digits.length <= REPORTED_DIGITS) return value;
  const whole = String(Math.trunc(Math.abs(value))).split(".")[0].length;
  const isCoarse = whole > 2 || (whole === 2 && unit === "mmHg");
  const least = digits[0] === "1" ? 4 : 3;
  for (let count = isCoarse ? whole : least; count < digits.length; count++) {
    const near = Number(value.toPrecision(count));
    const isSameSide = limits.every((each) => Math.sign(near - each) === Math.sign(value - each));
    if (isSameSide && Number.isFinite(near)) return near;
  }
  return value;
}

/** Rewrites UCUM syntax as people write it, keeping annotations. @param {string} unit */
const readable = (unit) =>
  unit
    .replace(/^1$/, "")
    .replace(/\bCel\b/, "°C")
    .replace("[degF]", "°F")
    .replace(/\[(\w+?)_(?:i|av)\]/g, "$1")
    .replace(/\[(?:iU|IU)\]/g, "IU")
    .replace(/([a-z])\{/gi, "$1 {")
    .replace(/[[\]{}]/g, "")
    .replaceAll("_", " ")
    .replace(/10[*^](-?\d+)/g, (_, exponent) => power(exponent))
    .replace(/\bu(?=(g|L|l|mol|m|IU|U)\b)/g, "µ")
    .replace(/(?<=m)[23]\b/g, (digit) => power(digit).slice(2));

/** @param {any} quantity */
export const unitOf = (quantity) => readable(text(quantity, "unit", "code"));

/** Identifies a unit by its code and its text, because either may differ. @param {any} quantity */
export const unitKey = (quantity) =>
  `${readable(text(quantity, "code", "unit"))}|${unitOf(quantity).toLowerCase()}`;

/**
 * Formats a quantity. It is rounded only if `limits` is given and it has no comparator.
 * @param {any} quantity @param {number[]} [limits]
 */
export function amount(quantity, limits) {
  if (!Number.isFinite(quantity?.value)) return "";
  const comparator = text(quantity, "comparator").replace("<=", "≤").replace(">=", "≥");
  const value =
    limits && !comparator ? rounded(quantity.value, limits, unitOf(quantity)) : quantity.value;
  return joined(" ", comparator, decimal(value), afterNumber(quantity));
}

/** Formats a unit so that "10³/µL" does not look like more digits. @param {any} quantity */
const afterNumber = (quantity) => unitOf(quantity).replace(/^10(?=[⁰¹²³⁴-⁹⁻])/, "× 10");

/** @param {any} price */
export function money(price) {
  if (!Number.isFinite(price?.value)) return "";
  const currency = text(price, "currency");
  if (Math.abs(price.value) >= 1e15 || !/^[A-Z]{3}$/.test(currency))
    return joined(" ", decimal(price.value), currency);
  return number(price.value, { style: "currency", currency });
}

/** Formats a Range. @param {any} range */
export function between(range) {
  const [low, high] = [amount(range?.low), amount(range?.high)];
  if (!low || !high) return (low && `≥ ${low}`) || (high && `≤ ${high}`);
  const isShort = unitOf(range.low) === unitOf(range.high) && !range.low.comparator;
  return t("fhir.between", { low: isShort ? decimal(range.low.value) : low, high });
}

/** Formats a reference range, with whom it is for. @param {any} range */
export function rangeOf(range) {
  const age = between(range?.age).replaceAll(/ a\b/g, ` ${t("fhir.years")}`);
  const scope = joined(", ", ...[range?.type, ...all(range, "appliesTo")].map(nameOf), age);
  return joined(" ", limitsText(range), scope && `(${scope})`);
}

/** Formats a range's limits and its text, once if both say the same. @param {any} range */
function limitsText(range) {
  const written = text(range, "text");
  const ends = [range?.low, range?.high].filter(Boolean);
  const units = new Set(ends.map(unitOf));
  const isBare = /^([\d\s.<>=+-]|to)+$/.test(written);
  const isRestated = ends.every((end) => numbersIn(written).includes(end.value));
  // Only the text tells "<5" from "<=5".
  if (isBare && isRestated && units.size === 1) return joined(" ", written, afterNumber(ends[0]));
  return joined("; ", ...new Set([between(range), written]));
}

/**
 * Formats a FHIR date in the zone where it was written, keeping month or year precision.
 * @param {string} written
 */
export function dayOf(written) {
  const [day, month, dayOfMonth] = written.match(/^\d{4}(-\d\d)?(-\d\d)?/) ?? [""];
  const ms = Date.parse(day);
  // JavaScript would turn February 31 into a day in March.
  if (Number.isNaN(ms) || !new Date(ms).toISOString().startsWith(day)) return "";
  return date(ms, {
    timeZone: "UTC",
    year: "numeric",
    month: month ? "long" : undefined,
    day: dayOfMonth ? "numeric" : undefined,
  });
}

/** Formats a FHIR date and its time, if it has one, as it was written. @param {string} written */
export function momentOf(written) {
  const [, clock, zone] = written.match(/T(\d\d:\d\d)[\d:.]*(Z|[+-]\d\d:\d\d)$/) ?? [];
  const day = dayOf(written);
  return day && clock ? `${day}, ${clock} UTC${zone.replace(/Z|.00:00/, "")}` : day;
}

/** Returns a result's numeric value as a quantity, if it has one. @param {any} part */
export const quantityOf = (part) =>
  [part?.valueQuantity, { value: part?.valueInteger }].find((each) => Number.isFinite(each?.value));

/** Returns every number that a range's text could mean. @param {string} written */
const numbersIn = (written) =>
  [".", ""]
    .flatMap((comma) => written.replaceAll(",", comma).match(/\d*\.?\d+/g) ?? [])
    .flatMap((digits) => [Number(digits), -digits]);

/**
 * Formats the value of an observation or of one of its components.
 * @param {any} part @param {any} observation If given, the value is rounded within its ranges.
 */
export function partValue(part, observation = null) {
  const ranges = [part, observation].flatMap((each) => all(each, "referenceRange"));
  const limits = ranges.flatMap((range) => [
    ...[range?.low?.value, range?.high?.value].filter(Number.isFinite),
    ...numbersIn(text(range, "text")),
  ]);
  const period = ["start", "end"].map((end) => momentOf(text(part?.valuePeriod, end)));
  const ratio = ["numerator", "denominator"].map((each) => amount(part?.valueRatio?.[each]));
  const samples = text(part?.valueSampledData, "data").match(/\S+/g)?.length ?? 0;
  return (
    amount(quantityOf(part), observation ? limits : undefined) ||
    nameOf(part?.valueCodeableConcept) ||
    text(part, "valueString", "valueTime") ||
    momentOf(text(part, "valueDateTime")) ||
    between(part?.valueRange) ||
    (ratio.some(Boolean) && ratio.map((each) => each || "?").join(" : ")) ||
    (period.some(Boolean) && period.map((each) => each || "?").join(" – ")) ||
    (samples > 0 && t("fhir.samples", { count: samples })) ||
    (typeof part?.valueBoolean === "boolean" ? t(`fhir.boolean.${part.valueBoolean}`) : "")
  );
}

/** Formats an observation's value and its components. @param {any} observation */
export function valueOf(observation, isExact = false) {
  /** @param {any} part */
  const value = (part) => partValue(part, isExact ? null : observation);
  let parts = all(observation, "component");
  const pressures = ["loinc-8480-6", "loinc-8462-4"].map((code) =>
    parts.find((part) => codeOf(part?.code) === code),
  );
  const [upper, lower] = pressures.map(quantityOf);
  const isPair =
    upper && lower && !upper.comparator && !lower.comparator && unitKey(upper) === unitKey(lower);
  if (isPair) parts = parts.filter((part) => !pressures.includes(part));
  return joined(
    "; ",
    value(observation),
    isPair ? `${value(pressures[0]).replace(` ${unitOf(upper)}`, "")}/${value(pressures[1])}` : "",
    ...parts.map((part) => joined(": ", nameOf(part?.code), value(part) || t("fhir.no_value"))),
  );
}

/** Returns whether a range is known to be for `person` on the day `written`. */
function isFor(/** @type {any} */ range, /** @type {Person} */ person, written = "") {
  const isForSex = all(range, "appliesTo").every((each) =>
    texts(each, "coding.code").some((code) => (SEXES.get(code) ?? code) === person.gender),
  );
  const ends = [range?.age?.low, range?.age?.high];
  if (ends.some((end) => end && !Number.isFinite(end.value))) return false;
  if (!isForSex || !ends.some(Boolean)) return isForSex;
  const [day, born] = [written, person.birthDate ?? ""].map((each) =>
    Number(
      each
        .match(/^(\d{4})-(\d\d)-(\d\d)/)
        ?.slice(1)
        .join(""),
    ),
  );
  const years = Math.floor((day - born) / 10_000);
  const isInYears = ends.every(
    (end) => !end || /^(a|yrs?|years?)$/.test(text(end, "code", "unit")),
  );
  return isInYears && years >= (ends[0]?.value ?? 0) && years <= (ends[1]?.value ?? Infinity);
}

/**
 * Returns the limits that a result can be compared with. They are missing unless exactly one range
 * is for this person, and it has the result's unit.
 * @param {any} part @param {Person} person @param {string} written The date of the result.
 * @returns {{low?: number, high?: number}}
 */
export function limitsOf(part, person, written) {
  const own = all(part, "referenceRange").filter((range) => isFor(range, person, written));
  const normal = own.filter((each) => !each?.type || text(each, "type.coding.code") === "normal");
  const targets = own.filter((each) =>
    /^(treatment|therapeutic|recommended)$/.test(text(each, "type.coding.code")),
  );
  const [range, other] = [...normal, ...targets];
  const quantity = quantityOf(part);
  /** @param {any} limit */
  const fits = (limit) =>
    Number.isFinite(limit.value) &&
    (limit.code && quantity.code
      ? limit.code === quantity.code
      : [unitOf(quantity), ""].includes(unitOf(limit)));
  if (!quantity || other || ![range?.low, range?.high].filter(Boolean).every(fits)) return {};
  const [low, high] = [range?.low?.value, range?.high?.value];
  return low > high ? {} : { low, high };
}

/**
 * Returns the texts that mark a result: the laboratory's assessment, and its side of the range.
 * @param {any} part @param {{low?: number, high?: number}} limits
 */
export function flagsOf(part, { low = -Infinity, high = Infinity }) {
  const { value, comparator } = quantityOf(part) ?? {};
  // "< 5" is certainly below a lower limit of 5, but it is never certainly above an upper limit.
  const isOutside = {
    low: comparator === "<" ? value <= low : value < low && (comparator ?? "<=") === "<=",
    high: comparator === ">" ? value >= high : value > high && (comparator ?? ">=") === ">=",
  };
  const said = texts(part, "interpretation.coding.code");
  return Object.entries(FLAGS)
    .filter(([flag, codes]) => Object(isOutside)[flag] || codes.some((it) => said.includes(it)))
    .map(([flag]) => t(`fhir.flags.${flag}`));
}
