/** Names the entries whose label lacks their drug, because they refer to a Medication. */

import { GROUPS, subjectOf, targetOf } from "../lib/fhir.js";
import { contextOf, itemOf } from "../record/summary.js";
import { plain } from "../record/values.js";
import { authorOf, openEntry } from "./entries.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/**
 * Returns `entries` with the drug in each such label. Such an entry's `drug` is the ID of the entry
 * that it has its name from.
 * @param {Patient} patient @param {Entry[]} entries @returns {Promise<(Entry & {drug?: string})[]>}
 */
export async function withDrugNames(patient, entries) {
  /** @param {Entry} entry */
  async function open(entry) {
    // An entry that does not open keeps its label.
    const opened = await openEntry(patient, entry).catch(() => null);
    return itemOf(entry.id, authorOf(patient, entry), 0, opened?.resource);
  }
  const medicines = entries.filter(({ label }) => GROUPS.medicines.includes(label.kind));
  const items = await Promise.all(medicines.map(open));
  const around = { ...contextOf(items), erased: new Set(patient.erased.map(({ id }) => id)) };
  const resources = new Map(items.map(({ id, resource }) => [id, resource]));
  const ids = new Map(items.filter((it) => it.resource).map(({ id, resource }) => [resource, id]));
  return entries.map((entry) => {
    const resource = resources.get(entry.id);
    if (!resource?.medicationReference) return entry;
    const title = `${subjectOf(resource, around)} (${plain("kinds", entry.label.kind)})`;
    const drug = ids.get(targetOf(resource, resource.medicationReference, around));
    return { ...entry, drug, label: { ...entry.label, code: "", title } };
  });
}
