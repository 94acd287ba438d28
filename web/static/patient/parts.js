/** Names the parts of a patient's record. */

import { grouped } from "../lib/fhir.js";
import { date, listed, t } from "../lib/i18n.js";
import { authorOf, emergencySummary, restrictedCategory } from "./entries.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/**
 * Returns names for the patient's categories, by ID. The ledger stores none, so they are derived
 * from the contents.
 * @param {Patient} patient @param {Entry[]} entries
 */
export async function partsOf(patient, entries) {
  const summary = await emergencySummary(patient.id);
  /** @type {Map<string, string>} */
  const parts = new Map();
  const groups = Map.groupBy(entries, ({ id, record }) =>
    patient.ownCategory(record.content.category, id),
  );
  for (const [category, inside] of groups) {
    const kinds = inside.map(({ label }) => label.kind);
    const name = kinds.includes("Patient")
      ? t("patient.parts.main")
      : listed(grouped(kinds, String).map(({ heading }) => heading));
    const authors = new Set(inside.map((entry) => authorOf(patient, entry)));
    parts.set(category, `${name} (${listed([...authors])})`);
  }
  const restricted = await restrictedCategory(patient.id);
  if (parts.has(restricted)) parts.set(restricted, t("patient.parts.restricted"));
  parts.delete(summary);
  return distinct(parts).set(summary, t("patient.parts.summary"));
}

/**
 * Adds names for the categories that are empty, which a request or a permission can still name.
 * What an erased one was about is erased too, so it is named by who wrote it and when.
 * @param {Patient} patient @param {Map<string, string>} parts
 */
export async function withEmptyParts(patient, parts) {
  const written = patient.erased.filter(({ record }) => record.content);
  const erased = Map.groupBy(written, ({ id, record }) =>
    patient.ownCategory(record.content.category, id),
  );
  const names = new Map();
  for (const [category, inside] of erased) {
    const authors = listed([...new Set(inside.map((entry) => authorOf(patient, entry)))]);
    const lastMs = inside.reduce((ms, { record }) => Math.max(ms, record.timestamp_ms), 0);
    names.set(category, t("patient.parts.erased", { authors, date: date(lastMs) }));
  }
  names.set(await restrictedCategory(patient.id), t("patient.parts.restricted"));
  return new Map([...names, ...parts]);
}

/** Adds stable numbers to categories that have the same name. @param {Map<string, string>} parts */
function distinct(parts) {
  const sorted = [...parts].sort(([a, first], [b, second]) =>
    (first + a).localeCompare(second + b),
  );
  return new Map(
    sorted.map(([id, name], index) => {
      const before = index - sorted.findIndex(([, other]) => other === name);
      return [id, before ? `${name} ${before + 1}` : name];
    }),
  );
}
