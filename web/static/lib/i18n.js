/** Translations, and localized dates and numbers. */

/** The supported languages. Each has its files in `locales/`. */
export const LANGUAGES = { en: "English", de: "Deutsch" };

export let language = "en";
let locale = language;
/** The contents of each loaded translation file, by part. @type {Record<string, any>} */
const texts = {};
/** The translation files to load. Patients do not load the staff texts. */
const parts = new Set(["common"]);

/** @param {string} tag @param {string} part */
const fetchTexts = async (tag, part) => (await fetch(`locales/${tag}.${part}.json`)).json();

/** Loads translations that a patient's first view does not need. @param {string} part */
export async function loadPart(part) {
  if (parts.has(part)) return;
  texts[part] = await fetchTexts(wantedLanguage(), part);
  parts.add(part);
}

/** Returns the language that the user chose, or else the browser's. @param {string} [chosen] */
function wantedLanguage(chosen) {
  const wanted = [chosen ?? localStorage.getItem("language") ?? "", ...navigator.languages];
  return wanted.map((tag) => tag.split("-")[0]).find((tag) => tag in LANGUAGES) ?? "en";
}

/** @param {string} [chosen] A language to use and remember. */
export async function loadTexts(chosen) {
  const found = wantedLanguage(chosen);
  const loading = [...parts].map(async (part) => [part, await fetchTexts(found, part)]);
  // Another part may have arrived in the meantime.
  Object.assign(texts, Object.fromEntries(await Promise.all(loading)));
  if (chosen) localStorage.setItem("language", chosen);
  document.documentElement.lang = language = found;
  // Some systems report tags such as en-US@posix, which Intl rejects.
  locale = navigator.languages.find((tag) => tag.startsWith(found))?.split("@")[0] ?? found;
}

/** @param {string} key */
const lookUp = (key) =>
  Object.values(texts)
    .map((file) => key.split(".").reduce(child, file))
    .find((text) => text !== undefined);

/** @param {any} group @param {string} name */
const child = (group, name) => (group && Object.hasOwn(group, name) ? group[name] : undefined);

/**
 * Returns whether `key` is translated. Call this before `t` if the key has untrusted parts.
 * @param {string} key
 */
export const hasText = (key) => lookUp(key) !== undefined;

/**
 * Returns the text for `key`, with `{name}` replaced by `values.name`. `values.count` selects among
 * the plural forms `zero`, `one` and `other`.
 * @param {string} key @param {Record<string, any>} values @returns {string}
 */
export function t(key, values = {}) {
  let text = lookUp(key);
  if (text?.other)
    text =
      (values.count === 0 && text.zero) ||
      (text[new Intl.PluralRules(locale).select(values.count)] ?? text.other);
  if (typeof text !== "string") {
    reportError(new Error(`no text for ${key}`));
    return key;
  }
  return text.replace(/\{(\w+)\}/g, (_, name) =>
    typeof values[name] === "number" ? number(values[name]) : values[name],
  );
}

/** Creating a format is slow, and a chart has thousands of dates and numbers. */
const formats = new Map();

/** @param {new (locale: string, style?: any) => unknown} Format @param {object} [style] */
function formatFor(Format, style) {
  const key = Format.name + locale + JSON.stringify(style);
  if (!formats.has(key)) formats.set(key, new Format(locale, style));
  return formats.get(key);
}

/** @param {number} value @param {Intl.NumberFormatOptions} [style] @returns {string} */
export const number = (value, style) => formatFor(Intl.NumberFormat, style).format(value);

/** Formats a list, for example as "a, b and c". @param {string[]} items */
export const listed = (items) => new Intl.ListFormat(locale).format(items);

/** @param {number} ms @param {Intl.DateTimeFormatOptions} style @returns {string} */
export function date(ms, style = { dateStyle: "long" }) {
  const moment = new Date(ms);
  return Number.isNaN(moment.getTime())
    ? "–"
    : formatFor(Intl.DateTimeFormat, style).format(moment);
}

/** @param {number} ms */
export const time = (ms) => date(ms, { timeStyle: "short" });

/** @param {number} ms */
export const dateTime = (ms) => date(ms, { dateStyle: "long", timeStyle: "short" });

/** The time that the network has skipped. Only a test network can do that. */
export const skipped = { ms: 0 };

/** Returns a length of time in its largest unit. @param {number} ms @returns {[number, any]} */
function inLargestUnit(ms) {
  /** @type {[string, number][]} */
  const units = [
    ["day", 86_400_000],
    ["hour", 3_600_000],
    ["minute", 60_000],
  ];
  const [unit, size] = units.find(([, size]) => Math.abs(ms) >= size) ?? ["second", 1000];
  return [Math.round(ms / size), unit];
}

/** Formats a relative time, such as "in 3 days" or "5 minutes ago". @param {number} ms */
export const relative = (ms) =>
  new Intl.RelativeTimeFormat(locale).format(...inLargestUnit(ms - Date.now() - skipped.ms));

/** Formats a number of units, such as "3 days". @param {number} count @param {string} unit */
export const timeSpan = (count, unit) =>
  number(count, { style: "unit", unit, unitDisplay: "long" });

/** Formats a length of time, such as "3 hours". @param {number} ms */
export const duration = (ms) => timeSpan(...inLargestUnit(Math.max(ms, 0)));
