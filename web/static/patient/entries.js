/** Loads a patient's entries with their labels, and names their categories. */

import { fromUtf8 } from "../lib/bytes.js";
import { clearCache } from "../lib/database.js";
import { RecordReader, emergencySummary, restrictedCategory } from "../lib/records.js";
import { t } from "../lib/i18n.js";
/** @import {Label} from "../lib/content.js" */
/** @import {Listed} from "../lib/records.js" */
/** @import {Patient} from "./patient.js" */

/** @typedef {Listed & {label: Label, reference?: string, resource?: any, error?: unknown}} Entry `error` is set if it is unreadable. */

export { emergencySummary, restrictedCategory };

const BATCH_SIZE = 50;
const NO_LABEL = { kind: "", date: "", code: "", title: "" };
/** @type {Map<string, RecordReader>} */
const readers = new Map();

/**
 * Returns one reader per session, so that a proxy's access is not logged for every page.
 * @param {Pick<Patient, "session" | "id">} patient
 */
function readerOf({ session, id }) {
  let reader = readers.get(id);
  if (reader?.session !== session) readers.set(id, (reader = new RecordReader(session, id)));
  return reader;
}

/**
 * Lists the entries that are not erased or retracted, without decrypting them. A proxy without read
 * permission gets none.
 * @param {Patient} patient
 */
async function listOf(patient) {
  if (!patient.may("read")) return [];
  const all = await readerOf(patient).list(patient.categories);
  if (await forgetErased(patient, all)) await keepForOffline(patient);
  return all.filter((each) => each.record.content && !each.erased);
}

/** Lists the entries of a patient and of the IDs merged with them. @param {Patient} patient */
export const wholeRecordOf = async (patient) =>
  (await Promise.all([patient, ...patient.merged].map(listOf))).flat();

/** After a merge, an entry can belong to another of the patient's IDs. */
const readerFor = (/** @type {Patient} */ { session }, /** @type {Listed} */ { id }) =>
  readerOf({ session, id: id.slice(0, 32) });

/**
 * Decrypts the labels of `listed` in batches, between which the page can respond.
 * @param {Patient} patient @param {Listed[]} listed @returns {AsyncGenerator<Entry[]>}
 */
export async function* labeled(patient, listed) {
  /** @param {Listed} each */
  const withLabel = (each) =>
    readerFor(patient, each)
      .header(each)
      .then(
        (header) => ({ ...each, ...header }),
        (error) => ({ ...each, label: NO_LABEL, error }),
      );
  for (let start = 0; start < listed.length; start += BATCH_SIZE) {
    if (start) await nextTask();
    yield Promise.all(listed.slice(start, start + BATCH_SIZE).map(withLabel));
  }
}

/** Awaiting WebCrypto may not end the current task, and a hidden tab delays timers. */
const nextTask = () =>
  new Promise((resolve) => {
    const { port1, port2 } = new MessageChannel();
    port1.onmessage = () => resolve(port1.close());
    port2.postMessage(null);
  });

/**
 * Returns the entries of one ID with their labels, newest first.
 * @param {Patient} patient @param {(listed: Listed) => boolean} isWanted
 */
export async function entriesOf(patient, isWanted = () => true) {
  const entries = [];
  for await (const batch of labeled(patient, (await listOf(patient)).filter(isWanted)))
    entries.push(...batch);
  return entries.sort(newestFirst);
}

/** @param {Entry} entry */
const timeOf = ({ label, record }) => Date.parse(label.date) || record.timestamp_ms;
/** @param {Entry} a @param {Entry} b */
const newestFirst = (a, b) => timeOf(b) - timeOf(a);

/** Returns the entries that emergency access opens. @param {Patient} patient */
export async function summaryOf(patient) {
  const lists = [patient, ...patient.merged].map(async (each) => {
    const category = await emergencySummary(each.id);
    return entriesOf(each, ({ record }) => record.content.category === category);
  });
  return (await Promise.all(lists)).flat().sort(newestFirst);
}

/**
 * Caches the entry list, its keys and the whole emergency card for offline use.
 * @param {Patient} patient
 */
export async function keepForOffline(patient) {
  await entriesOf(patient);
  const summary = await summaryOf(patient);
  await Promise.allSettled(summary.map((entry) => openEntry(patient, entry)));
}

/**
 * Deletes this device's cached copies after an erasure. Returns whether it deleted any.
 * @param {Patient} patient @param {Listed[]} all
 */
async function forgetErased({ session, id, appointment }, all) {
  const count = all.filter((each) => each.erased).length;
  const name = `erased ${id}`;
  if (appointment || !session.store || count === Number(localStorage.getItem(name))) return false;
  await clearCache(id);
  localStorage.setItem(name, String(count));
  await session.start(); // recaches the data that sign-in needs
  return true;
}

/**
 * Returns an entry's bytes and its FHIR resource, which is null for other content.
 * @param {Patient} patient @param {Entry} entry
 */
export async function openEntry(patient, entry) {
  if (entry.error) throw entry.error;
  const raw = await readerFor(patient, entry).content(entry);
  try {
    const resource = JSON.parse(fromUtf8(raw));
    return { raw, resource: typeof resource.resourceType === "string" ? resource : null };
  } catch {
    return { raw, resource: null };
  }
}

/** @param {Patient} patient @param {Listed} entry */
export const authorOf = ({ session }, { record }) =>
  record.organization ? session.nameOf(record.organization) : t("patient.record.own_entry");
