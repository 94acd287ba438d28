/** Decides what is current. The gateway does the same, and `tests/vectors` checks both. */

import { skipped } from "../lib/i18n.js";
import { all, dayOf } from "./values.js";

const ENDED = [
  ...["completed", "stopped", "cancelled", "declined", "not-taken", "not-done", "draft"],
  ...["entered-in-error", "inactive", "resolved", "remission", "refuted"],
];
/** A date without a time is over only once it has ended in every time zone. */
const LAST_ZONE_MS = 12 * 3_600_000;

/** @param {any} resource */
export const dosagesOf = (resource) =>
  ["dosageInstruction", "dosage"].flatMap((path) => all(resource, path));

/** @param {any} resource */
export const hasEndedStatus = (resource) =>
  [
    resource?.status,
    ...all(resource, "clinicalStatus.coding.code"),
    ...all(resource, "verificationStatus.coding.code"),
  ].some((code) => ENDED.includes(code));

/** Returns whether an allergy, condition, medicine or device may still apply. */
export function isCurrent(/** @type {any} */ resource, nowMs = Date.now() + skipped.ms) {
  /** @param {unknown} end */
  function isPast(end) {
    if (typeof end !== "string" || !dayOf(end)) return false;
    if (end.includes("T")) return Date.parse(end) < nowMs;
    return end < new Date(nowMs - LAST_ZONE_MS).toISOString().slice(0, end.length);
  }
  const end = resource?.effectivePeriod?.end ?? resource?.timingPeriod?.end;
  const ends = end ? [end] : dosagesOf(resource).map((it) => it?.timing?.repeat?.boundsPeriod?.end);
  return !hasEndedStatus(resource) && !(ends.length > 0 && ends.every(isPast));
}
