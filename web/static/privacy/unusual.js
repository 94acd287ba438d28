/** Flags accesses that are unusual in time or number. The gateway sets the other flags. */

import { patientOf } from "../lib/cases.js";

/** Night hours, in the browser's time zone. */
export const NIGHT = { from: 22, until: 6 };
export const SERIES = { patients: 10, minutes: 10 };

/** @typedef {{logged: any, name: string | null, flags: string[]}} Listed As the gateway lists it. */
/** @typedef {Listed & {atMs: number}} Access */

/**
 * Adds all flags to the accesses, and sorts them by the number of flags, then newest first.
 * @param {Listed[]} listed @returns {Access[]}
 */
export function unusualFirst(listed) {
  const accesses = listed
    .map((each) => ({
      ...each,
      flags: [...each.flags],
      atMs: each.logged.access.deferred?.accessed_ms ?? each.logged.logged_ms,
    }))
    .sort((a, b) => a.atMs - b.atMs);
  // Services are excluded, because they normally read many records at any hour.
  const byPeople = accesses.filter(({ logged }) => logged.reader.kind === "clinician");
  for (const own of byReader(byPeople).values()) {
    for (const each of inSeries(own)) each.flags.push("series");
  }
  for (const { atMs, flags } of byPeople) {
    const hour = new Date(atMs).getHours();
    if (hour >= NIGHT.from || hour < NIGHT.until) flags.push("night");
  }
  for (const { logged, flags } of accesses) {
    if (logged.access.flagged) flags.push("flagged");
    if (logged.access.basis === "emergency") flags.push("emergency");
    if (logged.dispute && logged.dispute.outcome !== "justified") flags.push("disputed");
  }
  return accesses.sort((a, b) => b.flags.length - a.flags.length || b.atMs - a.atMs);
}

/** @param {Access[]} accesses */
export const byReader = (accesses) => Map.groupBy(accesses, ({ logged }) => logged.access.actor);

/** @param {Access[]} accesses */
export const countPatients = (accesses) =>
  new Set(accesses.map(({ logged }) => patientOf(logged.id))).size;

/**
 * Yields the accesses that are part of a burst across many patients.
 * @param {Access[]} own Oldest first.
 */
function* inSeries(own) {
  /** When each patient was last read, the earliest first. @type {Map<string, number>} */
  const recent = new Map();
  let next = 0;
  for (const [index, { logged, atMs }] of own.entries()) {
    const startMs = atMs - SERIES.minutes * 60_000;
    recent.delete(patientOf(logged.id));
    recent.set(patientOf(logged.id), atMs);
    for (const [patient, lastMs] of recent) {
      if (lastMs >= startMs) break;
      recent.delete(patient);
    }
    while (own[next].atMs < startMs) next++;
    while (recent.size >= SERIES.patients && next <= index) yield own[next++];
  }
}
