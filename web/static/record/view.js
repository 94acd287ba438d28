/** A record as patients and clinicians see it: a summary, then results, visits and the rest. */

import { useContext, useMemo, useRef, useState } from "preact/hooks";
import { Around, Badges, GROUPS, subjectOf } from "../lib/fhir.js";
import { unreachable } from "../lib/problems.js";
import { Details, Field, Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { wordsOf } from "./elements.js";
import { BINARY, filesOf } from "./attachments.js";
import { Results, isResult } from "./results.js";
import {
  Entries,
  Essentials,
  Fold,
  LASTING,
  Paged,
  RecordFrame,
  applies,
  byReport,
  isOpening,
  withOnePerson,
} from "./summary.js";
import { dayOf, joined, plain, text } from "./values.js";
/** @import {ComponentChildren as Children} from "preact" */
/** @import {RecordContext} from "../lib/fhir.js" */
/** @import {Item, ViewProps} from "./summary.js" */

const SEARCHED =
  /^(text|div|display|title|description|conclusion|(value|content)String|patientInstruction)$/;
const NO_FILTER = { search: "", group: "", author: "", from: "", to: "" };
const ESSENTIALS = ["allergies", "medicines"];
const SHOWN_FIRST = 5;
/** A record with more entries collapses its less important sections. */
const UNFOLDED_MAX = 25;
/** The paths that lead from an entry to its visit. */
const TO_VISIT = ["encounter", "context", "context.encounter", "item.encounter"];

/**
 * `above` comes first, and `beside` joins the cards of the `essentials`. The rest waits until all
 * entries are decrypted, because an earlier "latest result" could be wrong. The children follow it.
 * @param {ViewProps & {essentials?: string[], above?: Children, beside?: Children,
 *   children?: Children}} props
 */
export function RecordView({ essentials = ESSENTIALS, above, beside, children, ...props }) {
  const only = props.isFlat ? "" : props.only;
  const groups = essentials.filter((group) => !only || group === only);
  const isOpen = !isOpening(props);
  return html`<${RecordFrame} ...${props}>
    ${above}
    ${groups.length > 0 && html`<${Essentials} ...${props} groups=${groups}>${isOpen && beside}<//>`}
    ${isOpen && html`<${Browser} ...${{ ...props, essentials, only }} />${children}`}
  <//>`;
}

/** Ignores case and accents. @param {string} words */
const folded = (words) => words.normalize("NFD").replace(/\p{M}/gu, "").toLowerCase();

/** Returns the texts that people wrote in a resource. @param {any} value @returns {string[]} */
const wordsIn = (value, name = "", depth = 0) =>
  value && typeof value === "object" && depth < 24
    ? Object.entries(value).flatMap(([key, each]) => wordsIn(each, key, depth + 1))
    : typeof value === "string" && SEARCHED.test(name)
      ? [name === "div" ? wordsOf(value) : value]
      : [];

/** @param {Item} item @param {RecordContext} around @param {unknown} letter */
function searchText({ resource, kind, author, title }, around, letter) {
  const heading = [title || subjectOf(resource, around), plain("kinds", kind), author];
  return folded([heading, wordsIn([resource, letter])].join());
}

/** Drops each Binary that another entry shows as its file. @param {Item[]} items */
function withoutAttached(items) {
  if (!items.some(({ kind }) => kind === "Binary")) return items;
  const links = items.flatMap(({ resource }) => filesOf(resource)).map((it) => text(it, "url"));
  // A link to one version leaves the latest one to be shown by itself.
  const attached = new Set(links.map((url) => url.match(BINARY)).map((it) => !it?.[2] && it?.[1]));
  return items.filter(({ id, kind }) => kind !== "Binary" || !attached.has(id));
}

/** @param {ViewProps & {essentials: string[]}} props */
function Browser({ items, Entry, isFlat, label, essentials, only }) {
  const around = useContext(Around);
  const [filter, setFilter] = useState(NO_FILTER);
  const { search, group, author, from, to } = filter;
  const isFiltered = Object.values(filter).some((each) => each.trim());
  const readable = useMemo(() => {
    const opened = withoutAttached(withOnePerson(items).filter(({ error }) => !error));
    return byReport(opened, around).flat();
  }, [items]);
  const words = folded(search).match(/\S+/g) ?? [];
  // Letters are fetched for the first search only, because a clinician's reads are logged.
  const hasSearched = useRef(false);
  hasSearched.current ||= words.length > 0;
  const letters = useLoad(async () => {
    if (!hasSearched.current) return null;
    return (await import("./documents.js").catch(unreachable)).lettersOf(readable, around);
  }, [readable, hasSearched.current]);
  const index = useMemo(() => new Map(), [items, letters.data, t("record.search")]);
  /** @param {Item} item */
  function matches(item) {
    if (words.length && !index.has(item))
      index.set(item, searchText(item, around, letters.data?.contents.get(item)));
    // A date without a day or a month matches if any of its days does.
    const day = item.date.slice(0, 10);
    return (
      [item.group, ""].includes(group) &&
      [item.author, ""].includes(author) &&
      (!(from || to) || (day && day >= from.slice(0, day.length) && day <= (to || "9999-99"))) &&
      words.every((word) => index.get(item).includes(word))
    );
  }
  const found = useMemo(() => readable.filter(matches), [readable, filter, index]);
  const atVisit = useMemo(() => Map.groupBy(readable, visitOf), [readable]);
  /** @param {Item} item */
  function visitOf({ resource }) {
    const linked = [resource, around.follow(resource, "claim")];
    return linked
      .flatMap((each) => TO_VISIT.map((path) => around.follow(each, path)))
      .find((target) => target?.resourceType === "Encounter");
  }

  /** @param {string} name */
  function section(name) {
    const heading = t(`fhir.groups.${name}`);
    let own = found.filter((item) => item.group === name);
    if ((isFlat || !isFiltered) && essentials.includes(name)) return null;
    // A search covers the whole record, so that no match is out of sight.
    if (only && !isFiltered && name !== only) return null;
    if (isFlat) return list(heading, own);
    if (!isFiltered && name === "insurance") own = own.filter((item) => !visitOf(item));
    if (name === "results")
      return [
        html`<${Results} items=${found} ...${{ Entry, heading }} />`,
        list(
          t("record.reports"),
          own.filter((item) => !isResult(item)),
        ),
      ];
    if (["conditions", "treatments"].includes(name)) {
      const { current = [], other = [] } = Object.groupBy(own, (item) =>
        LASTING.includes(item.kind) && applies(item) ? "current" : "other",
      );
      return list(heading, [...current, ...other], false, current.length);
    }
    if (name !== "visits" || !own.length) return list(heading, own);
    return html`<section class="card entries visits">
      <h2>${heading}</h2>
      <${Paged} items=${own} first=${2 * SHOWN_FIRST}>
        ${(/** @type {Item} */ visit) => html`<${Visit} items=${atVisit.get(visit.resource) ?? []} ...${{ visit, Entry }} />`}
      <//>
    </section>`;
  }
  /** @param {string} heading @param {Item[]} items */
  function list(heading, items, isMinor = true, currentCount = 0) {
    const title = html`<h2>${heading}</h2>`;
    const entries = html`<${Entries}
      ...${{ items, Entry }}
      first=${isFlat ? Infinity : currentCount + SHOWN_FIRST}
    />`;
    const isFolded = isMinor && !isFlat && !isFiltered && !only && readable.length > UNFOLDED_MAX;
    if (!items.length) return null;
    return html`<section class="card entries">
      ${isFolded ? html`<${Details} summary=${title}>${entries}<//>` : [title, entries]}
    </section>`;
  }
  /** @param {keyof typeof NO_FILTER} name @param {object} attributes */
  const field = (name, attributes) =>
    html`<${Field}
      label=${t(`record.${name}`)}
      value=${filter[name]}
      onInput=${(/** @type {any} */ event) => setFilter({ ...filter, [name]: event.target.value })}
      ...${attributes}
    />`;
  const unread = letters.data?.unread ?? 0;
  const any = ["", t("record.any")];
  const groups = Object.keys(GROUPS).filter((name) => readable.some((it) => it.group === name));
  const isEmpty = only && !isFiltered && ![...essentials, ...groups].includes(only);
  const authors = [...new Set(readable.map((item) => item.author))].sort();

  return html`${list(
      t("patient.record.failed"),
      items.filter(({ error }) => error),
      false,
    )}
    <div role="search" aria-label=${label} class="no-print" hidden=${isFlat}>
      ${field("search", { type: "search", autocomplete: "off", spellcheck: false })}
      <${Details} summary=${t("record.filter")}>
        <div class="filter">
          ${field("group", { options: [any, ...groups.map((it) => [it, t(`fhir.groups.${it}`)])] })}
          ${field("author", { options: [any, ...authors.map((name) => [name, name])] })}
          ${field("from", { type: "date" })} ${field("to", { type: "date" })}
        </div>
      <//>
    </div>
    <p aria-live="polite">${isFiltered && t("record.found", { count: found.length })}</p>
    ${
      words.length > 0 &&
      html`<${Loaded} load=${letters}>
        ${unread > 0 && html`<p class="notice warning">${t("record.not_searched", { count: unread })}</p>`}
      <//>`
    }
    ${isEmpty && html`<p>${t("patient.tiles.none_seen")}</p>`} ${Object.keys(GROUPS).map(section)}`;
}

/** @param {ViewProps & {visit: Item}} props `items` is what happened at the visit. */
function Visit({ visit, items, Entry }) {
  const groups = Object.keys(GROUPS).filter((name) => items.some(({ group }) => group === name));
  const summary = html`<strong class="what">${dayOf(visit.date) || t("record.undated")}</strong>
    <span class="value"><${Badges} warnings=${[]} resource=${visit.resource} /></span>
    <span>${joined(" · ", subjectOf(visit.resource), visit.author)}</span>
    <span class="muted">${groups.map((name) => t(`fhir.groups.${name}`)).join(", ")}</span>`;
  const ordered = groups.flatMap((name) => items.filter(({ group }) => group === name));
  return html`<${Fold} summary=${summary}
    >${() => html`<${Entries} items=${[visit, ...ordered]} Entry=${Entry} first=${100} />`}<//
  >`;
}
