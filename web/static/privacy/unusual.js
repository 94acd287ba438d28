/** Flags looks that are unusual in time or number. The gateway sets the other flags. */

import { looksIn } from "../lib/looks.js";

/** Night hours, in the browser's time zone. */
export const NIGHT = { from: 22, until: 6 };
export const SERIES = { patients: 10, minutes: 10 };

/**
 * @typedef {{logged: any, name: string | null, flags: string[], only_details: boolean}} Listed
 *   An access as the gateway lists it.
 * @typedef {Listed & {atMs: number, patient: string}} Read
 * @typedef {Read & {reads: Read[]}} Access A look: its first read, with the flags of all its reads.
 */

/**
 * Returns the looks with all their flags, sorted by the number of flags, then newest first.
 * @param {Listed[]} listed @returns {Access[]}
 */
export function unusualFirst(listed) {
  const looks = looksIn(listed.map((row) => ({ ...row.logged, row }))).map((look) =>
    look.map(({ row, access, logged_ms, person }) => ({
      ...row,
      flags: [...row.flags],
      atMs: access.deferred?.accessed_ms ?? logged_ms,
      patient: person,
    })),
  );
  const accesses = looks.flat().sort((a, b) => a.atMs - b.atMs);
  // Services are excluded, because they normally read many records at any hour.
  const byPeople = accesses.filter(({ logged }) => logged.reader.kind === "clinician");
  // One search by name reads the details of every match, and opens nobody's chart.
  const inCharts = byPeople.filter(({ only_details }) => !only_details);
  for (const own of Map.groupBy(inCharts, ({ logged }) => logged.access.actor).values()) {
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
  return looks
    .map((reads) => ({
      ...reads[0],
      reads,
      flags: [...new Set(reads.flatMap(({ flags }) => flags))],
    }))
    .sort((a, b) => b.flags.length - a.flags.length || b.atMs - a.atMs);
}

/** @param {Access[]} accesses */
export const countPatients = (accesses) => new Set(accesses.map(({ patient }) => patient)).size;

/**
 * Yields the accesses that are part of a burst across many patients.
 * @param {Read[]} own Oldest first.
 */
function* inSeries(own) {
  /** When each patient was last read, the earliest first. @type {Map<string, number>} */
  const recent = new Map();
  let next = 0;
  for (const [index, { patient: read, atMs }] of own.entries()) {
    const startMs = atMs - SERIES.minutes * 60_000;
    recent.delete(read);
    recent.set(read, atMs);
    for (const [patient, lastMs] of recent) {
      if (lastMs >= startMs) break;
      recent.delete(patient);
    }
    while (own[next].atMs < startMs) next++;
    while (recent.size >= SERIES.patients && next <= index) yield own[next++];
  }
}
