/** Decrypts a patient's record step by step, for each page that shows it. */

import { createContext } from "preact";
import { useContext, useEffect, useMemo, useState } from "preact/hooks";
import { titleOf } from "../lib/fhir.js";
import { html } from "../lib/ui.js";
import { itemOf } from "../record/summary.js";
import { authorOf, emergencySummary, labeled, openEntry } from "./entries.js";
import { OpenedEntry } from "./entry.js";
/** @import {Listed} from "../lib/records.js" */
/** @import {Item, ViewProps} from "../record/summary.js" */
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/** These can be very large. Unless the list included them, they are fetched when they are shown. */
const FILES = ["", "Binary", "DocumentReference", "Media"];
const PROGRESS_MS = 300;
const Owner = createContext(/** @type {Patient | null} */ (null));

/** @param {{item: Item}} props */
const OwnEntry = ({ item }) =>
  html`<${OpenedEntry} patient=${useContext(Owner)} entry=${item.entry} />`;

/** @param {Patient} patient @param {Entry} entry @param {string[]} [kinds] */
async function opened(patient, entry, kinds) {
  const { id, label, attachment, record } = entry;
  if (kinds ? kinds.includes(label.kind) : attachment || !FILES.includes(label.kind))
    await openEntry(patient, entry).then(
      ({ resource }) => (entry.resource = resource),
      (error) => (entry.error = error),
    );
  const item = itemOf(id, authorOf(patient, entry), record.timestamp_ms, entry.resource, label);
  const title = entry.resource ? "" : titleOf(label);
  return { ...item, entry, error: entry.error, title, isRetired: patient.isRetired(id) };
}

/**
 * Decrypts `listed`, starting with the emergency summary, and calls `show` with the items so far.
 * With `kinds`, it decrypts only the labels of other entries.
 * @param {{patient: Patient, listed: Listed[], kinds?: string[],
 *   show: (props: ViewProps) => unknown}} props
 */
export function Opened({ patient, listed, kinds, show }) {
  const [state, setState] = useState({
    items: /** @type {Item[]} */ ([]),
    total: listed.length,
    isWhole: false,
  });
  useEffect(() => {
    let isShown = true;
    (async () => {
      const urgent = await emergencySummary(patient.id);
      const { first = [], later = [] } = Object.groupBy(listed, ({ id, record }) =>
        patient.ownCategory(record.content.category, id) === urgent ? "first" : "later",
      );
      /** @type {Item[]} */
      const items = [];
      let shownMs = state.items.length ? Infinity : -Infinity; // A reload keeps the old items.
      for await (const batch of labeled(patient, [...first, ...later])) {
        items.push(...(await Promise.all(batch.map((entry) => opened(patient, entry, kinds)))));
        if (!isShown) return;
        if (items.length === listed.length || performance.now() < shownMs + PROGRESS_MS) continue;
        setState({ items: [...items], total: listed.length, isWhole: false });
        shownMs = performance.now();
      }
      const hasAllIds = patient.links?.length === patient.governed.length;
      const isWhole = hasAllIds && !patient.appointment && !patient.session.hasUsedCopy;
      if (isShown) setState({ items, total: listed.length, isWhole });
    })();
    return () => (isShown = false);
  }, [listed]);
  /** @param {string} id @param {string} [version] */
  async function read(id, version) {
    const { entry } = state.items.find((item) => item.id === id) ?? {};
    if (!entry || (version && Number(version) !== entry.record.version)) return null;
    return (await openEntry(patient, entry)).resource;
  }
  const uncheckedAt = patient.uncheckedAt.map((member) => patient.session.nameOf(member));
  const erased = useMemo(() => new Set(patient.erased.map(({ id }) => id)), [patient.erased]);
  return html`<${Owner.Provider} value=${patient}
    >${show({ ...state, Entry: OwnEntry, read, whose: patient.id, uncheckedAt, erased })}<//
  >`;
}
