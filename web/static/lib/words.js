/** The words of the pages in the reader's language, and dates and numbers as they write them. */

/** Each has its files in `words/`. */
export const LANGUAGES = { en: "English", de: "Deutsch" };

export let language = "en";
let locale = language;
/** @type {any} */
const words = {};
/** Which parts of a language are needed: patients do not load the half that only staff read. */
const parts = new Set(["common"]);

/** @param {string} tag @param {string} part */
const fetchWords = async (tag, part) => (await fetch(`words/${tag}.${part}.json`)).json();

/** Adds the words of the sections for staff. */
export async function loadStaffWords() {
  parts.add("staff");
  Object.assign(words, await fetchWords(wantedLanguage(), "staff"));
}

/** The one chosen now or before, or the browser's. @param {string} [chosen] */
function wantedLanguage(chosen) {
  const wanted = [chosen ?? localStorage.getItem("language") ?? "", ...navigator.languages];
  return wanted.map((tag) => tag.split("-")[0]).find((tag) => tag in LANGUAGES) ?? "en";
}

/** @param {string} [chosen] Is remembered. */
export async function loadWords(chosen) {
  const found = wantedLanguage(chosen);
  Object.assign(words, ...(await Promise.all([...parts].map((part) => fetchWords(found, part)))));
  if (chosen) localStorage.setItem("language", chosen);
  document.documentElement.lang = language = found;
  // Some systems report tags such as en-US@posix, which Intl refuses.
  locale = navigator.languages.find((tag) => tag.startsWith(found))?.split("@")[0] ?? found;
}

/** @param {string} key */
const lookUp = (key) =>
  key
    .split(".")
    .reduce(
      (group, part) => (group && Object.hasOwn(group, part) ? group[part] : undefined),
      words,
    );

/** Ask this before `t` where others chose a part of the key. @param {string} key */
export const hasWords = (key) => lookUp(key) !== undefined;

/**
 * The text under `key`, with `{name}` replaced by `values.name`. Where it has the forms `one`,
 * `other` and perhaps `zero`, `values.count` chooses.
 * @param {string} key @param {Record<string, any>} values @returns {string}
 */
export function t(key, values = {}) {
  let text = lookUp(key);
  if (text?.other)
    text =
      (values.count === 0 && text.zero) ||
      (text[new Intl.PluralRules(locale).select(values.count)] ?? text.other);
  if (typeof text !== "string") {
    reportError(new Error(`no words for ${key}`));
    return key;
  }
  return text.replace(/\{(\w+)\}/g, (_, name) =>
    typeof values[name] === "number" ? number(values[name]) : values[name],
  );
}

/** @param {number} value @param {Intl.NumberFormatOptions} [style] */
export const number = (value, style) => value.toLocaleString(locale, style);

/** "a, b and c". @param {string[]} items */
export const listed = (items) => new Intl.ListFormat(locale).format(items);

/** @param {number} ms @param {Intl.DateTimeFormatOptions} style */
export const date = (ms, style = { dateStyle: "long" }) =>
  new Date(ms).toLocaleString(locale, style);

/** @param {number} ms */
export const time = (ms) => date(ms, { timeStyle: "short" });

/** @param {number} ms */
export const dateTime = (ms) => date(ms, { dateStyle: "long", timeStyle: "short" });

/** "in 3 days", "5 minutes ago". @param {number} ms */
export function relative(ms) {
  /** @type {[Intl.RelativeTimeFormatUnit, number][]} */
  const units = [
    ["day", 86_400_000],
    ["hour", 3_600_000],
    ["minute", 60_000],
  ];
  const ahead = ms - Date.now();
  const [unit, size] = units.find(([, size]) => Math.abs(ahead) >= size) ?? ["second", 1000];
  return new Intl.RelativeTimeFormat(locale).format(Math.round(ahead / size), unit);
}
