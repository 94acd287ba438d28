/** Replaces a member's permissions. Only a patient who gives one or answers a request loads this. */

import { loadPart, t } from "../lib/i18n.js";
import { heldBy, revocations } from "./consents.js";
/** @import {Patient} from "./patient.js" */

/**
 * Returns the purposes that a permission keeps after an answer. One that names none is kept for
 * treatment only, because its other purposes would make a no to treatment an empty gesture.
 * @param {{consent: {purposes: string[]}}} held @param {{purposes: string[]}} request
 */
function otherPurposes({ consent }, request) {
  const given = consent.purposes.length ? consent.purposes : ["TREAT"];
  return given.filter((purpose) => !request.purposes.includes(purpose));
}

/**
 * Returns the actions that give the permissions in `held` again, without the requested purposes.
 * @param {Patient} patient @param {any[]} held @param {{purposes: string[]}} request
 */
async function remainders(patient, held, request) {
  const grants = [];
  for (const permission of held) {
    const { categories, data_period, valid_from_ms, valid_until_ms } = permission.consent;
    const purposes = otherPurposes(permission, request);
    if (!purposes.length) continue;
    const terms = {
      purposes,
      categories: categories.toSorted(),
      data_period,
      valid_from_ms: permission.status === "scheduled" ? valid_from_ms : null,
      valid_until_ms,
    };
    grants.push(await patient.grant("permit", permission.id.slice(32, 64), terms));
  }
  return grants;
}

/**
 * Submits `actions`, and ends the permissions that an organization has for some purposes in the same
 * transaction. Returns a warning if some permissions may remain, or else "".
 * @param {Patient} patient @param {{organization: string, purposes: string[]}} request
 * @param {any[]} actions
 */
export async function replacePermissions(patient, request, actions) {
  // The page may be older than a permission that was given on another device.
  await patient.loadLinks();
  const held = heldBy(await patient.listAll("consents"), request);
  // A linked ID's permission would cover more records if this ID gave it again.
  const ours = held
    .filter(patient.mayRevoke)
    .filter((permission) => !permission.owner || !otherPurposes(permission, request).length);
  const kept = await remainders(patient, ours, request);
  await patient.session.submit([...revocations(ours), ...kept, ...actions]);
  if (ours.length === held.length && patient.links?.length === patient.governed.length) return "";
  await loadPart("links");
  return ` ${t("links.may_remain")}`;
}

/**
 * Answers an access request with `grants`, as in `replacePermissions`. No grants mean no.
 * @param {Patient} patient @param {{id: string, request: any}} asked @param {any[]} grants
 */
export function answerRequest(patient, { id, request }, grants = []) {
  const effect = grants.length ? "permit" : "deny";
  const answer = { type: "access.decide", request: id, effect, consent: grants[0]?.consent };
  return replacePermissions(patient, request, [...grants, answer]);
}
