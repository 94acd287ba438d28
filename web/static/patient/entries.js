/** Loads a patient's entries with their labels, and names their categories. */

import { fromUtf8, utf8 } from "../lib/bytes.js";
import { clearCache } from "../lib/database.js";
import { unreachable } from "../lib/problems.js";
import { RecordReader, emergencySummary, restrictedCategory } from "../lib/records.js";
import { t } from "../lib/i18n.js";
import { hideDisplays } from "./displays.js";

/** @import {Label} from "../lib/content.js" */
/** @import {Patient} from "./patient.js" */
/** @import {Listed} from "../lib/records.js" */

/** @typedef {Listed & {label: Label, reference?: string, resource?: any, error?: unknown}} Entry `error` is set if it is unreadable. */

export { emergencySummary, restrictedCategory };

const BATCH_SIZE = 50;
/** Matches the IDs of `client/inbox_flags.py`, whose odd versions are active. */
const INBOX_FLAG = /696e626f78666c6167..$/;
const NO_LABEL = { kind: "", date: "", code: "", title: "" };
/** @type {Map<string, RecordReader>} */
const readers = new Map();

/**
 * Returns one reader per session, so that its keys are opened once.
 * @param {Patient} patient @param {string} id One of the person's IDs, or the ID of an entry.
 */
function readerOf(patient, id) {
  const { session } = patient;
  const owner = id.slice(0, 32);
  let reader = readers.get(patient.id + owner);
  if (reader?.session !== session) {
    reader = new RecordReader(session, owner, patient.appointment ? "proxy" : "patient");
    readers.set(patient.id + owner, reader);
  }
  reader.link = patient.linkOf(id);
  return reader;
}

/**
 * Lists the entries that are not erased or retracted, without decrypting them. A proxy without read
 * permission gets none. A hospital's Flag about its inbox is no entry, and sets `uncheckedAt`.
 * @param {Patient} patient @returns {Promise<Listed[]>}
 */
async function storedOf(patient) {
  if (!patient.may("read")) return [];
  const all = await patient.gather((id) => readerOf(patient, id).list(patient.categories));
  await forgetErased(patient, all);
  patient.erased = all.filter(({ erased }) => erased);
  const stored = all.filter((each) => each.record.content && !each.erased);
  const restricted = await restrictedCategory(patient.id);
  for (const entry of stored)
    entry.isRestricted =
      patient.ownCategory(entry.record.content.category, entry.id) === restricted;
  const raised = stored.filter(({ id, record }) => INBOX_FLAG.test(id) && record.version % 2);
  patient.uncheckedAt = [...new Set(raised.map(({ record }) => record.organization))];
  return stored.filter(({ id }) => !INBOX_FLAG.test(id));
}

/**
 * Leaves out the emergency summary's copy of a listed Patient's name. The last eight bytes of a
 * copy's ID are those of its Patient's, plus one.
 * @param {Listed[]} stored
 */
function withoutCopies(stored) {
  /** @param {Listed} entry */
  const numberOf = ({ id }) => BigInt(`0x${id.slice(-16)}`);
  const numbers = stored.map(numberOf);
  const copies = new Set(numbers.map((number) => BigInt.asUintN(64, number + 1n)));
  return stored.filter((_, index) => !copies.has(numbers[index]));
}

/** Lists each of the person's entries once. @param {Patient} patient */
export const wholeRecordOf = async (patient) => withoutCopies(await storedOf(patient));

/**
 * Decrypts the labels of `listed` in batches, between which the page can respond.
 * @param {Patient} patient @param {Listed[]} listed @returns {AsyncGenerator<Entry[]>}
 */
export async function* labeled(patient, listed) {
  /** @param {Listed} each */
  const withLabel = (each) =>
    readerOf(patient, each.id)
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

/** Returns `listed` with their labels, newest first. @param {Patient} patient @param {Listed[]} listed */
export async function withLabels(patient, listed) {
  const entries = [];
  for await (const batch of labeled(patient, listed)) entries.push(...batch);
  return entries.sort(newestFirst);
}

/**
 * Returns the person's entries with their labels, newest first.
 * @param {Patient} patient @param {(listed: Listed) => boolean} isWanted
 */
export const entriesOf = async (patient, isWanted = () => true) =>
  withLabels(patient, (await storedOf(patient)).filter(isWanted));

/** @param {Entry} entry */
const timeOf = ({ label, record }) => Date.parse(label.date) || record.timestamp_ms;
/** @param {Entry} a @param {Entry} b */
const newestFirst = (a, b) => timeOf(b) - timeOf(a);

/**
 * Returns the `entries` that emergency access opens, and how many others are restricted.
 * @param {Patient} patient
 */
export async function summaryOf(patient) {
  const summary = await emergencySummary(patient.id);
  const stored = await storedOf(patient);
  const onCard = stored.filter(
    ({ id, record }) => patient.ownCategory(record.content.category, id) === summary,
  );
  const restricted = withoutCopies(stored).filter(({ isRestricted }) => isRestricted).length;
  return { entries: await withLabels(patient, onCard), restricted };
}

/**
 * Caches the entry list, its keys and the emergency card for offline use.
 * @param {Patient} shown
 */
export async function keepForOffline(shown) {
  const patient = shown.bareCopy();
  await patient.loadLinks();
  await entriesOf(patient, (each) => each.id.startsWith(patient.id));
  const { entries } = await summaryOf(patient);
  await Promise.allSettled(entries.map((entry) => openEntry(patient, entry)));
}

/**
 * Replaces this device's cached copies, and records under `name` the `state` that they reflect.
 * @param {Patient} patient @param {string} name @param {string} state
 */
export async function renewCache(patient, name, state) {
  await clearCache(patient.id);
  localStorage.setItem(name, state);
  readers.clear(); // A reader that remembers a key would not cache it again.
  await patient.session.start(); // recaches the data that sign-in needs
  await keepForOffline(patient);
}

/**
 * Deletes this device's cached copies after an erasure.
 * @param {Patient} patient @param {Listed[]} all
 */
async function forgetErased(patient, all) {
  if (patient.appointment || !patient.session.store) return;
  for (const { id } of [patient, ...patient.governed]) {
    const count = all.filter((each) => each.erased && each.id.startsWith(id)).length;
    const name = `erased ${await patient.concealed(id)}`;
    if (count !== Number(localStorage.getItem(name)))
      await renewCache(patient, name, String(count));
  }
}

/** Keeps a decimal such as 1.10 as written, where the browser can. @type {(...all: any[]) => any} */
export const withDigits = (_, value, context) =>
  typeof value === "number" && context ? Object(JSON).rawJSON(context.source) : value;

/**
 * Returns an entry's bytes and its FHIR resource, which is null for other content.
 * @param {Patient} patient @param {Entry} entry
 */
export async function openEntry(patient, entry) {
  const { raw, resource } = await decrypted(patient, entry);
  if (resource?.resourceType !== "CarePlan") return { raw, resource };
  const { planElements } = await import("./plan-status.js").catch(unreachable);
  const elements = await planElements(patient, entry, resource);
  if (!elements.status) return { raw, resource };
  const exact = { ...JSON.parse(fromUtf8(raw), withDigits), ...elements };
  return { raw: utf8(JSON.stringify(exact)), resource: { ...resource, ...elements } };
}

/** @param {Patient} patient @param {Entry} entry */
async function decrypted(patient, entry) {
  if (entry.error) throw entry.error;
  let raw = await readerOf(patient, entry.id).content(entry);
  const { isLimited, session } = patient;
  /** @param {string} id */
  function isHidden(id) {
    const isOwn = id.startsWith(patient.id) || Boolean(patient.linkOf(id));
    if (!isOwn) return !session.member(id.slice(0, 32));
    // A proxy cannot tell which of the person's other entries are restricted, so all count.
    return isLimited && !readerOf(patient, id).listed.has(id);
  }
  try {
    const resource = JSON.parse(fromUtf8(raw));
    if (hideDisplays(resource, isHidden, isLimited)) {
      const exact = JSON.parse(fromUtf8(raw), withDigits);
      hideDisplays(exact, isHidden, isLimited);
      raw = utf8(JSON.stringify(exact));
    }
    return { raw, resource: typeof resource.resourceType === "string" ? resource : null };
  } catch {
    return { raw, resource: null };
  }
}

/** @param {Patient} patient @param {Listed} entry */
export const authorOf = ({ session }, { record }) =>
  record.organization ? session.nameOf(record.organization) : t("patient.record.own_entry");
