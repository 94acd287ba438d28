/** The entries of a patient's record with their labels, and the parts into which they fall. */

import { fromUtf8 } from "../lib/bytes.js";
import { forgetAnswers } from "../lib/database.js";
import { grouped } from "../lib/fhir.js";
import { RecordReader, emergencySummary } from "../lib/records.js";
import { listed, t } from "../lib/words.js";
/** @import {Label} from "../lib/content.js" */
/** @import {Listed} from "../lib/records.js" */
/** @import {Patient} from "./patient.js" */

/** @typedef {Listed & {label: Label, reference?: string, error?: unknown}} Entry With `error` it does not open. */

const NO_LABEL = { kind: "", date: "", code: "", title: "" };
/** @type {Map<string, RecordReader>} */
const readers = new Map();

/** One for a session, so that a proxy's access is not logged again for every page. @param {Patient} patient */
function readerOf({ session, id }) {
  let reader = readers.get(id);
  if (reader?.session !== session) readers.set(id, (reader = new RecordReader(session, id)));
  return reader;
}

/**
 * The entries that are neither erased nor retracted, the newest first; none for a proxy who may not
 * read.
 * @param {Patient} patient @param {(listed: Listed) => boolean} isWanted @returns {Promise<Entry[]>}
 */
export async function entriesOf(patient, isWanted = () => true) {
  if (!patient.may("read")) return [];
  const reader = readerOf(patient);
  const all = await reader.list(patient.categories);
  if (await forgetErased(patient, all)) await keepForOffline(patient);
  const entries = await Promise.all(
    all
      .filter((each) => each.record.content && !each.erased && isWanted(each))
      .map(async (each) => ({
        ...each,
        ...(await reader.header(each).catch((error) => ({ label: NO_LABEL, error }))),
      })),
  );
  /** @param {Entry} entry */
  const timeOf = ({ label, record }) => Date.parse(label.date) || record.timestamp_ms;
  return entries.sort((a, b) => timeOf(b) - timeOf(a));
}

/** The entries that an emergency opens. @param {Patient} patient */
export async function summaryOf(patient) {
  const category = await emergencySummary(patient.id);
  return entriesOf(patient, ({ record }) => record.content.category === category);
}

/** Has this device keep the list, its keys, and all of the emergency card. @param {Patient} patient */
export async function keepForOffline(patient) {
  const category = await emergencySummary(patient.id);
  const summary = (await entriesOf(patient)).filter(
    ({ record }) => record.content.category === category,
  );
  await Promise.allSettled(summary.map((entry) => openEntry(patient, entry)));
}

/**
 * An erasure also holds for the copies on this device. True if they were deleted just now.
 * @param {Patient} patient @param {Listed[]} all
 */
async function forgetErased({ session, id, appointment }, all) {
  const count = all.filter((each) => each.erased).length;
  const name = `erased ${id}`;
  if (appointment || !session.store || count === Number(localStorage.getItem(name))) return false;
  await forgetAnswers(id);
  localStorage.setItem(name, String(count));
  await session.start(); // keeps again what signing in needs
  return true;
}

/**
 * The bytes of an entry, and its FHIR resource; null if it is something else.
 * @param {Patient} patient @param {Entry} entry
 */
export async function openEntry(patient, entry) {
  if (entry.error) throw entry.error;
  const raw = await readerOf(patient).content(entry);
  try {
    const resource = JSON.parse(fromUtf8(raw));
    return { raw, resource: typeof resource.resourceType === "string" ? resource : null };
  } catch {
    return { raw, resource: null };
  }
}

/**
 * Names for the patient's categories, by id. The ledger has none, so they come from what is in each.
 * @param {Patient} patient @param {Entry[]} entries
 */
export async function partsOf(patient, entries) {
  const summary = await emergencySummary(patient.id);
  /** @type {Map<string, string>} */
  const parts = new Map();
  for (const category of new Set(entries.map(({ record }) => record.content.category))) {
    const inside = entries.filter(({ record }) => record.content.category === category);
    const kinds = inside.map(({ label }) => label.kind);
    const name = kinds.includes("Patient")
      ? t("patient.parts.main")
      : listed(grouped(kinds, String).map(({ heading }) => heading));
    const authors = new Set(inside.map((entry) => authorOf(patient, entry)));
    parts.set(category, `${name} (${listed([...authors])})`);
  }
  parts.delete(summary);
  return distinct(parts).set(summary, t("patient.parts.summary"));
}

/** Numbers the parts that have one name, always alike. @param {Map<string, string>} parts */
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

/** @param {Patient} patient @param {Listed} entry */
export const authorOf = ({ session }, { record }) =>
  record.organization ? session.nameOf(record.organization) : t("patient.record.own_entry");
