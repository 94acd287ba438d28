/** Shows any FHIR element by its shape, so that an element that nobody foresaw is not dropped. */

import { html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { measure, periodOf, ratio, scheduleOf } from "./dosage.js";
import { all, between, decimal, momentOf, money, nameOf, plain, text } from "./values.js";

/** @typedef {[label: string, values: unknown[]]} Row */
/** @typedef {(reference: any) => string} Namer Names the target of a Reference. */

const DEPTH_MAX = 24;
const DATE = /^\d{4}-\d\d(-\d\d(T[\d:.]+(Z|[+-]\d\d:\d\d))?)?$/;
/** The type in the name of a choice element, such as `onsetAge`. */
const TYPE_SUFFIX =
  /(Age|Boolean|Code|CodeableConcept|Coding|Date|DateTime|Decimal|Integer|Period|Quantity|Range|Ratio|Reference|String|Timing)$/;
const CODED = /^(category|criticality|gender|intent|priority|severity|status|type|use)$/;
const UNLABELED = ["detail", "code", "display", "description", "text", "value", "status"];
const STRUCK = /line-through|strikethrough|revised=.delete/;
const HIDING_STYLE =
  /display\s*:\s*none|visibility\s*:\s*(hidden|collapse)|(opacity|font-size)\s*:\s*0(\.0+)?(?![.\d])/;
const QUOTED = /"[^"]*"|'[^']*'/g;
const UNSEEN = /<!--.*?(?:-->|$)|<(script|style)\b[^<>]*(?<!\/)>.*?(?:<\/\1\s*>|$)/gis;
const TAG = /<(\/?)([a-z!?][\w:-]*)(?=[\s/>])((?:"[^"<]*"|'[^'<]*'|[^<>"'])*)>/gi;
/** Any other element starts a line, so that two numbers never run together. */
const INLINE =
  /^(a|abbr|b|big|code|content|del|em|font|i|ins|label|mark|s|small|span|strike|strong|su[bp]|t[dht]|u)$/;
/** The data types that read as one phrase, by their elements. @type {[RegExp, Namer][]} */
const PHRASES = [
  [/^(coding|text)$/, nameOf],
  [/^(system|version|code|display|userSelected)$/, (coding) => nameOf({ coding })],
  [/^(value|comparator|unit|system|code)$/, measure],
  [/^(value|currency)$/, money],
  [/^(start|end)$/, periodOf],
  [/^(display|identifier|type)$/, (link) => text(link, "display")],
  [/^(low|high)$/, between],
  [/^(numerator|denominator)$/, ratio],
  [/^(event|repeat|code)$/, (timing) => timing.repeat && scheduleOf(timing)],
];

/** Translates an element's name, or else spells out the FHIR name. @param {string} element */
function labelOf(element) {
  const name = element.replace(/^_/, "");
  const words = text({ name }, "name").replace(/(?<=[a-z])(?=[A-Z])|-/g, " ");
  return (
    plain("facts", name) ||
    plain("facts", name.replace(TYPE_SUFFIX, "")) ||
    words.charAt(0).toUpperCase() + words.slice(1).toLowerCase()
  );
}

/** Returns whether a tag hides its element or loads a style sheet. @type {(...parts: string[]) => boolean} */
function mayHide(name, attributes) {
  if (name === "link") return attributes.includes("stylesheet");
  if (name === "?xml-stylesheet" || name === "template") return true;
  return HIDING_STYLE.test(attributes) || /\shidden(?![\w-])/.test(attributes.replace(QUOTED, ""));
}

/**
 * Returns the text of untrusted HTML or CDA, below a warning if styles may change what it says. The
 * browser's parser sees it only once no "<" is left, to decode its character references.
 * @param {string} markup
 */
export function wordsOf(markup) {
  let isStyled = false;
  const struck = { name: "", depth: 0 };
  /** Brackets the outermost element that is crossed out. @type {(...parts: string[]) => string} */
  function bracket(slash, name, attributes) {
    if (attributes.endsWith("/")) return "";
    if (struck.depth) {
      if (name === struck.name) struck.depth += slash ? -1 : 1;
      return struck.depth ? "" : "]";
    }
    if (slash || !(/^(del|s|strike)$/.test(name) || STRUCK.test(attributes))) return "";
    Object.assign(struck, { name, depth: 1 });
    return `[${t("document.struck")} `;
  }
  /** @type {(...parts: string[]) => string} */
  function replacement(slash, name, attributes) {
    isStyled ||= mayHide(name, attributes);
    if (name === "input" && /checkbox|radio/.test(attributes))
      return /\schecked\b/.test(attributes) ? "☑ " : "☐ ";
    if (/^(br|hr|img|input)$/.test(name)) return "\n";
    const [mark, gap] = [bracket(slash, name, attributes), INLINE.test(name) ? "" : "\n"];
    if (slash) return mark + gap;
    return (name === "sup" ? "^" : /^t[dh]$/.test(name) ? " | " : gap) + mark;
  }
  const escaped = markup
    .replace(/<!\[CDATA\[(.*?)(?:\]\]>|$)/gs, (_, literal) => literal.replaceAll("<", "&lt;"))
    .replace(UNSEEN, (_, name) => {
      isStyled ||= name?.toLowerCase() === "style";
      return "";
    })
    .replace(TAG, (_, slash, name, rest) =>
      replacement(slash, name.toLowerCase(), rest.toLowerCase()),
    )
    .replace(/\n\s*\n/g, "\n")
    .replaceAll("<", "&lt;");
  const words = new DOMParser().parseFromString(escaped.trim(), "text/html").body.textContent ?? "";
  return isStyled && words ? `[${t("document.styled")}]\n${words}` : words;
}

/** @param {unknown} value @param {string} name */
function primitiveOf(value, name) {
  if (typeof value === "boolean") return t(`fhir.boolean.${value}`);
  if (typeof value !== "string") return decimal(value);
  const isDate = DATE.test(value) && !/^(code|value|id|lotNumber|text)$|String$/.test(name);
  const written = name === "div" ? wordsOf(value) : value;
  return (isDate && momentOf(value)) || text({ written }, "written");
}

/** Returns the children of an element, without a file's bytes. @returns {[string, any[]][]} */
const childrenOf = (/** @type {any} */ element) =>
  Object.entries(element ?? {})
    .filter(([name]) => name !== "resourceType" && !(name === "data" && element.contentType))
    .map(([name, value]) => [name, [value].flat()]);

/**
 * Puts an element into words, leaving out the codes and IDs of what has a name.
 * @param {any} value @param {string} name @param {Namer} targetOf @returns {string}
 */
function inWords(value, name, targetOf, depth = 0) {
  if (!value || typeof value !== "object") {
    const written = primitiveOf(value, name);
    return (CODED.test(name) && (plain("terms", written) || plain("statuses", written))) || written;
  }
  if (depth > DEPTH_MAX) return t("fhir.too_deep");
  if (typeof value.reference === "string") return targetOf(value) || t("fhir.elsewhere");
  const names = Object.keys(value).filter((each) => each !== "id");
  for (const [elements, format] of PHRASES) {
    const phrase = names.every((each) => elements.test(each)) && format(value);
    if (phrase) return phrase;
  }
  if (value.div) return primitiveOf(value.div, "div");
  // What an element is about comes first, and needs no label.
  const { doNotPerform, ...rest } = value;
  const rows = rowsOf(rest, targetOf, depth + 1);
  const bare = UNLABELED.map(labelOf);
  const words = [
    ...(doNotPerform ? [plain("statuses", "do-not-perform")] : []),
    ...bare.flatMap((first) => rows.flatMap(([label, values]) => (label === first ? values : []))),
    ...rows.flatMap(([label, values]) =>
      bare.includes(label) ? [] : `${label}: ${values.join(", ")}`,
    ),
  ];
  const isNested = depth > 0 && words.length > 1 && name !== "detail";
  return isNested ? `(${words.join(" · ")})` : words.join(" · ");
}

/**
 * Returns a row of words for each child of `element`. An extension is labeled by the end of its URL.
 * @param {any} element @param {Namer} targetOf @returns {Row[]}
 */
export function rowsOf(element, targetOf, depth = 0) {
  /** @param {string} name @param {any[]} values @returns {Row} */
  const row = (name, values) => [
    labelOf(name),
    values.map((each) => inWords(each, name, targetOf, depth)).filter(Boolean),
  ];
  return childrenOf(element)
    .filter(([name]) => !["id", "system", "extension"].includes(name))
    .map(([name, values]) => row(name, values))
    .concat(
      all(element, "extension").map((each) =>
        row(text(each, "url").split(/[/:]/).at(-1) || "extension", [{ ...each, url: null }]),
      ),
    )
    .filter(([, values]) => values.length);
}

/** Returns nested rows with every value in `element`. @param {any} element @returns {Row[]} */
export const completeRows = (element, depth = 0) =>
  childrenOf(element).map(([name, values]) => [
    labelOf(name),
    values.map((each) => {
      if (typeof each !== "object") return primitiveOf(each, name);
      return depth > DEPTH_MAX ? t("fhir.too_deep") : listOf(completeRows(each, depth + 1));
    }),
  ]);

/** Returns the modifier extensions at any depth of `value`. @param {any} value @returns {any[]} */
export const modifiersIn = (value, depth = 0) =>
  typeof value === "object" && depth <= DEPTH_MAX
    ? childrenOf(value).flatMap(([name, values]) =>
        name === "modifierExtension" ? values : values.flatMap((it) => modifiersIn(it, depth + 1)),
      )
    : [];

/** Lists the rows that have a value, or returns false. @param {Row[]} rows */
export function listOf(rows) {
  const known = rows.filter(([, values]) => values.some(Boolean));
  return (
    known.length > 0 &&
    html`<dl>
      ${known.map(
        ([label, values]) =>
          html`<dt>${label}</dt>
            ${values.filter(Boolean).map((value) => html`<dd>${value}</dd>`)}`,
      )}
    </dl>`
  );
}
