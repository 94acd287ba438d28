/** The top of a record: whose it is, its allergies and its current medicines. */

import { useContext, useMemo, useState } from "preact/hooks";
import { Around, dateOf, groupOf, subjectOf } from "../lib/fhir.js";
import { Button, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { isCurrent } from "./current.js";
import { all, dayOf, text, texts } from "./values.js";
/** @import {ComponentChildren as Children} from "preact" */

/**
 * @typedef {ReturnType<typeof itemOf> & {entry?: any, error?: unknown, title?: string,
 *   isRetired?: boolean}} Item An entry of a record. `title` stands in for a resource that is not
 *   decrypted. It `isRetired` if a merge has replaced the ID that it is stored under.
 */
/**
 * @typedef {object} ViewProps
 * @property {Item[]} items
 * @property {(props: {item: Item}) => Children} Entry Renders one item in full.
 * @property {string} [label] Tells several records on one page apart.
 * @property {string} [whose] The ID of the patient, whose name is then shown.
 * @property {number} [total] The number of items once all are decrypted.
 * @property {boolean} [isWhole] Whether the user's access covers the whole record.
 * @property {string[]} [uncheckedAt] The hospitals at which a message about it awaits a check.
 * @property {boolean} [isFlat] Lists every entry once and in full, for printing.
 * @property {boolean} [isBrief] Gives each allergy, medicine and problem at the top two lines.
 * @property {string} [only] Limits the record to one of `GROUPS`.
 * @property {Set<string>} [erased] The IDs of erased entries, as far as they are known.
 * @property {import("./attachments.js").FileProps["read"]} [read] Returns the resource of any item.
 */

const SHOWN_MORE = 50;
/** The page does not look inside these types, which may also name an allergy. */
const OPAQUE = ["", "Binary", "Bundle", "Composition", "DocumentReference"];
/** The current entries of these types come first in their section, and are all shown. */
export const LASTING = ["Condition", "Flag", "DetectedIssue", "Device", "DeviceUseStatement"];

/**
 * @param {string} id @param {string} author @param {number} writtenMs @param {any} resource
 * @param {{kind: string, date: string}} [label] Describes a resource that is not decrypted.
 */
export function itemOf(id, author, writtenMs, resource, label) {
  const kind = text(resource, "resourceType") || (label?.kind ?? "");
  const written = resource ? dateOf(resource) : (label?.date ?? "");
  const date = dayOf(written) && written;
  const ms = date ? Date.parse(date) || Date.parse(date.slice(0, 10)) : -Infinity;
  return { id, author, writtenMs, resource, kind, group: groupOf(kind), date, ms };
}

/** Sorts by clinical date, with undated items last. @param {Item[]} items */
export const newestFirst = (items) =>
  items.toSorted((a, b) => b.ms - a.ms || b.writtenMs - a.writtenMs);

/**
 * Sorts like `newestFirst`, but keeps the results that one report has for one time together, and in
 * its order.
 * @param {Item[]} items @param {import("../lib/fhir.js").RecordContext} around
 * @returns {Item[][]}
 */
export function byReport(items, { places }) {
  const groups = Map.groupBy(newestFirst(items), (item) => {
    const place = places?.get(item.resource);
    return place ? `${place.report}|${item.ms}` : item;
  });
  const position = (/** @type {Item} */ item) => places?.get(item.resource)?.position ?? 0;
  return [...groups.values()].map((group) => group.sort((a, b) => position(a) - position(b)));
}

/** A Medication only describes a product, so it never applies by itself. @param {Item} item */
export const applies = ({ kind, resource }) => kind !== "Medication" && isCurrent(resource);

/**
 * Returns the Patients that each Patient stands in for. Of those by one author, it is one under the
 * ID in use.
 * @param {Item[]} people
 */
function replacedBy(people) {
  const earlier = new Map();
  for (const same of Map.groupBy(people, ({ author }) => author).values()) {
    const lead = same.find(({ isRetired }) => !isRetired) ?? same[0];
    const retired = same.filter((item) => item.isRetired && item !== lead);
    earlier.set(
      lead.resource,
      retired.map(({ resource }) => resource),
    );
  }
  return earlier;
}

/** Leaves out the Patients that another one stands in for. @param {Item[]} items */
export function withOnePerson(items) {
  const people = items.filter(({ kind, resource }) => kind === "Patient" && resource);
  const replaced = new Set([...replacedBy(people).values()].flat());
  return replaced.size ? items.filter(({ resource }) => !replaced.has(resource)) : items;
}

/** @param {Item[]} items @returns {import("../lib/fhir.js").RecordContext} */
export function contextOf(items) {
  const people = items.filter(({ kind }) => kind === "Patient");
  /** Merged records may disagree, and then no range is chosen by it. @param {string} field */
  function agreed(field) {
    const values = new Set(people.flatMap(({ resource }) => texts(resource, field)));
    return values.size === 1 ? [...values][0] : undefined;
  }
  // A gateway refers to records by their ID. The command line keeps an author's own IDs.
  const authors = new Map(items.map(({ resource, author }) => [resource, author]));
  const byId = new Map(items.map(({ id, resource }) => [id, resource]));
  const byOwnId = Map.groupBy(items, (it) => `${it.author}/${text(it.resource, "id")}`);
  const places = new Map();
  /** @type {import("../lib/fhir.js").RecordContext} */
  const context = {
    authors,
    places,
    earlier: replacedBy(people.filter(({ resource }) => resource)),
    person: { gender: agreed("gender"), birthDate: agreed("birthDate") },
    follow(resource, link) {
      const written =
        typeof link === "string" ? text(resource, `${link}.reference`) : text(link, "reference");
      const reference = written.replace(/\/_history\/.*/, "");
      const [id, type] = reference.split(/[/:]/).reverse();
      if (!type) return undefined;
      const [found, other] = (byOwnId.get(`${authors.get(resource)}/${id}`) ?? []).filter(
        ({ kind }) => type === kind || type === "uuid",
      );
      // An author may have used an ID twice, and a guess could name the wrong medicine.
      return other ? undefined : (found?.resource ?? byId.get(id));
    },
  };
  for (const { id, resource } of items)
    for (const [position, link] of all(resource, "result").entries()) {
      const result = context.follow(resource, link);
      if (result) places.set(result, { report: id, position });
    }
  return context;
}

/**
 * Lists the `first` of `items`, and more on request.
 * @param {{items: {id: string}[], first: number, children: (item: any) => Children}} props
 */
export function Paged({ items, first, children }) {
  const [more, setMore] = useState(0);
  const shown = items.slice(0, first + more);
  return html`<ul class="list">
      ${shown.map((item) => html`<li key=${item.id}>${children(item)}</li>`)}
    </ul>
    ${
      shown.length < items.length &&
      html`<p class="muted">
          ${t("patient.record.shown", { shown: shown.length, all: items.length })}
        </p>
        <${Button} kind="secondary" action=${() => setMore(more + SHOWN_MORE)}
          >${t("patient.earlier")}<//
        >`
    }`;
}

/** @param {ViewProps & {first?: number}} props */
export const Entries = ({ items, Entry, first = 10 }) =>
  html`<${Paged} ...${{ items, first }}
    >${(/** @type {Item} */ item) => html`<${Entry} item=${item} />`}<//
  >`;

/**
 * A collapsed section whose content is rendered only while it is open.
 * @param {{summary: Children, open?: boolean, children: () => Children}} props
 */
export function Fold({ summary, open, children }) {
  const [isOpen, setOpen] = useState(false);
  return html`<details
    class="fold"
    open=${open}
    onToggle=${(/** @type {any} */ it) => setOpen(it.target.open)}
  >
    <summary>${summary}</summary>
    ${(open || isOpen) && children()}
  </details>`;
}

/** Returns whether some of a record's entries have yet to be decrypted. @param {ViewProps} props */
export const isOpening = ({ items, total = 0 }) => items.length < total;

/** Returns a group's entries that apply now, and its others. @param {Item[]} items */
export function entriesIn(items, /** @type {string} */ group) {
  const own = newestFirst(items.filter((item) => item.group === group && !item.error));
  /** @param {Item} item */
  const isLasting = ({ kind }) => group !== "conditions" || LASTING.includes(kind);
  const { current = [], other = [] } = Object.groupBy(own, (item) =>
    applies(item) && isLasting(item) ? "current" : "other",
  );
  return { current, other };
}

/** Says no more than is known about a group without current entries. @param {ViewProps} props */
export function noneIn(props, /** @type {string} */ group) {
  const { items, isWhole, uncheckedAt = [] } = props;
  if (isOpening(props)) return t("record.still_opening");
  const hasGaps = items.some(({ error, kind }) => error || OPAQUE.includes(kind));
  return t(isWhole && !hasGaps && !uncheckedAt.length ? `record.no_${group}` : "record.none_seen");
}

/**
 * The cards of the `groups` that matter most, with the entries decrypted so far.
 * @param {ViewProps & {groups: string[], children?: Children}} props
 */
export function Essentials({ groups, children, ...props }) {
  const { items, Entry, isFlat, isBrief } = props;
  const around = useContext(Around);
  const inCards = useMemo(() => ({ ...around, isBrief: isBrief && !isFlat }), [around]);
  // A prescription states its Medication, which would look like a second, past medicine.
  const stated = useMemo(
    () => new Set(items.map(({ resource }) => around.follow(resource, "medicationReference"))),
    [around],
  );
  /** @param {string} group */
  function card(group) {
    const { current, other } = entriesIn(items, group);
    const past = other.filter(({ resource }) => !(resource && stated.has(resource)));
    return html`<section class="card entries ${group}" key=${group}>
      <h2>${t(`fhir.groups.${group}`)}</h2>
      ${current.length > 0 && html`<${Entries} items=${current} Entry=${Entry} first=${Infinity} />`}
      ${(isOpening(props) || !current.length) && html`<p>${noneIn(props, group)}</p>`}
      ${
        past.length > 0 &&
        html`<${Fold} summary=${t("record.not_current", { count: past.length })} open=${isFlat}
          >${() => html`<${Entries} items=${past} Entry=${Entry} first=${isFlat ? Infinity : 10} />`}<//
        >`
      }
    </section>`;
  }
  return html`<div class="essentials">
    <${Around.Provider} value=${inCards}>${groups.map(card)}<//>${children}
  </div>`;
}

/**
 * Says whose record it is and what it lacks, and lets its children follow references.
 * @param {ViewProps & {children: Children}} props
 */
export function RecordFrame(props) {
  const { items, total, uncheckedAt = [], whose, isFlat, read, erased, children } = props;
  const around = useMemo(
    () => ({ ...contextOf(items), isFlat, read, erased }),
    [items, isFlat, erased],
  );
  const failed = items.filter(({ error }) => error).length;
  const people = items.filter(({ kind, resource }) => kind === "Patient" && resource?.name);
  // A merged or joined ID may have a misspelled or provisional name.
  const named = withOnePerson(people);
  const own = named.filter(({ id }) => whose && id.startsWith(whose));
  const names = (own.length ? own : named).map(({ resource }) => subjectOf(resource));
  return html`<${Around.Provider} value=${around}>
    <div class="record">
      ${
        isOpening(props) &&
        html`<label class="opening muted" aria-busy="true">
          ${t("record.opening", { done: items.length, total })}
          <progress value=${items.length} max=${total} />
        </label>`
      }
      ${whose && names.length > 0 && html`<h2>${t("record.whose", { name: [...new Set(names)].join(" / ") })}</h2>`}
      ${failed > 0 && html`<p class="notice bad">${t("record.failed", { count: failed })}</p>`}
      ${uncheckedAt.map((member) => html`<p class="notice bad">${t("record.unchecked_at", { member })}</p>`)}
      ${children}
    </div>
  <//>`;
}
