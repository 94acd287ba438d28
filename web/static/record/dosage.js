/** Puts a Dosage into words. The gateway does the same, and `tests/vectors` checks both. */

import { t } from "../lib/i18n.js";
import { all, amount, decimal, joined, momentOf, nameOf, plain, text, texts } from "./values.js";

/** Returns a phrase about `value`, unless that is empty. @param {string} name @param {string} value */
const phrase = (name, value) => value && t(`fhir.dosage.${name}`, { value });

/** @param {string} low @param {string} high */
const fromTo = (low, high) =>
  low && high && low !== high ? t("fhir.between", { low, high }) : low || phrase("up_to", high);

/** @param {any} low @param {any} high */
const numbers = (low, high) => fromTo(decimal(low), decimal(high));

/** Formats a length of time. @param {string} unit @param {any} low @param {any} [high] */
function span(unit, low, high) {
  const count = [high, low].find(Number.isFinite);
  if (count === undefined) return "";
  return joined(" ", numbers(low, high), plain("units", unit, { count }) || unit);
}

/** Formats a Quantity, and spells out a unit of time. @param {any} quantity */
export function measure(quantity) {
  if (!Number.isFinite(quantity?.value)) return "";
  const unit = plain("units", text(quantity, "code", "unit"), { count: quantity.value });
  return amount(unit ? { ...quantity, unit } : quantity);
}

/** @param {any} limits A Range. */
function range(limits) {
  const [low, high] = [measure(limits?.low), measure(limits?.high)];
  return high ? fromTo(low, high) : phrase("at_least", low);
}

/** @param {any} value A Ratio. */
export const ratio = (value) =>
  joined(" ", measure(value?.numerator), phrase("per", measure(value?.denominator)));

/** @param {any} low @param {any} high */
function times(low, high) {
  const count = numbers(low, high);
  return plain("times", count) || phrase("times", count);
}

/** @param {any} repeat */
function frequencyOf(repeat) {
  const { frequency, frequencyMax, period, periodMax } = repeat;
  const unit = text(repeat, "periodUnit");
  /** @param {string} table The names for a period of one unit. */
  const interval = (table) =>
    (numbers(period, periodMax) === "1" && plain(table, unit)) ||
    phrase("every", span(unit, period, periodMax));
  const every = interval("every");
  // "Every day, in the morning and in the evening" is not once a day.
  const hasTimes = ["when", "timeOfDay", "dayOfWeek"].some((it) => all(repeat, it).length > 1);
  const implied = every && !hasTimes && !frequencyMax ? 1 : undefined;
  const often = times(frequency ?? implied, frequencyMax);
  return often ? joined(" ", often, every) : interval("each");
}

/** Names a time of day, such as "30 minutes before breakfast". @param {string} code */
function eventOf(code, /** @type {any} */ offset) {
  const name = code === "HS" && offset ? "HS-offset" : code.replace(".", "-");
  const event = plain("when", name) || code;
  const minutes = offset ? span("min", offset) : "";
  return /^([AP]C|P?HS|WAKE)/.test(code)
    ? joined(" ", minutes, event)
    : joined(" ", event, phrase("offset", minutes));
}

/** @param {string} name @param {string[]} written */
const dates = (name, written) => written.map((it) => phrase(name, momentOf(it) || it));

/** @param {any} period */
export const periodOf = (period) =>
  joined(", ", ...dates("from", texts(period, "start")), ...dates("until", texts(period, "end")));

/** Formats a Timing, for example as "once a week, on Monday". @param {any} timing */
export function scheduleOf(timing) {
  const repeat = timing?.repeat ?? {};
  return joined(
    ", ",
    frequencyOf(repeat),
    text(timing?.code, "text", "coding.display", "coding.code"),
    ...texts(repeat, "dayOfWeek").map((day) => phrase("on", plain("days", day) || day)),
    ...texts(repeat, "timeOfDay").map((time) => phrase("at", time.replace(/(?<=:\d\d):00$/, ""))),
    ...texts(repeat, "when").map((code) => eventOf(code, repeat.offset)),
    phrase("over", span(text(repeat, "durationUnit"), repeat.duration, repeat.durationMax)),
    phrase("total", times(repeat.count, repeat.countMax)),
    phrase("for", measure(repeat.boundsDuration) || range(repeat.boundsRange)),
    periodOf(repeat.boundsPeriod),
    ...dates("on", texts(timing, "event")),
  );
}

/** @param {any} part A `doseAndRate`, or the dosage of a MedicationAdministration. */
function doseOf(part) {
  const dose = measure(part?.doseQuantity ?? part?.dose) || range(part?.doseRange);
  const rate = measure(part?.rateQuantity) || range(part?.rateRange) || ratio(part?.rateRatio);
  return joined(", ", dose, phrase("rate", rate));
}

/** @param {any} dosage */
function lineOf(dosage) {
  const doses = [dosage, ...all(dosage, "doseAndRate")].filter(doseOf);
  const differ = new Set(doses.map(doseOf)).size > 1;
  /** @param {any} part */
  const typeOf = ({ type }) => (differ && nameOf(type) ? `(${nameOf(type)})` : "");
  const parts = new Set([
    ...doses.map((part) => joined(" ", doseOf(part), typeOf(part))),
    scheduleOf(dosage?.timing),
    phrase("needed_for", nameOf(dosage?.asNeededCodeableConcept)) ||
      (dosage?.asNeededBoolean || dosage?.asNeededCodeableConcept ? t("fhir.dosage.needed") : ""),
    ...[dosage?.route, dosage?.site, dosage?.method].map(nameOf),
    phrase("at_most", ratio(dosage?.maxDosePerPeriod)),
    phrase("per_dose", measure(dosage?.maxDosePerAdministration)),
    phrase("lifetime", measure(dosage?.maxDosePerLifetime)),
    text(dosage, "text"),
    ...all(dosage, "additionalInstruction").map(nameOf),
    text(dosage, "patientInstruction"),
  ]);
  return joined(", ", ...parts);
}

/** Returns a line for each dosage. Successive ones are numbered. @param {any[]} dosages */
export function dosageLines(dosages) {
  /** @param {any} dosage */
  const stepOf = (dosage) => (Number.isFinite(dosage?.sequence) ? dosage.sequence : Infinity);
  if (new Set(dosages.map(stepOf)).size < 2) return dosages.map(lineOf);
  return dosages
    .toSorted((a, b) => stepOf(a) - stepOf(b))
    .map((each) => joined(": ", phrase("step", decimal(stepOf(each))), lineOf(each)));
}
