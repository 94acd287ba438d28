/**
 * Stores a CarePlan and proposes it, or does neither. These are two transactions, because one would
 * show every member which record the plan is.
 */

import { randomId } from "../lib/bytes.js";
import { ifUnavailable } from "../lib/cases.js";
import { Problem } from "../lib/problems.js";
import { carryOut as commit, signAll } from "../lib/transactions.js";
import { isUnanswered, once } from "../lib/writes.js";
/** @import {Action} from "../lib/actions.js" */
/** @import {Session} from "../lib/session.js" */

/** @param {Session} session @param {Action} action @returns {Promise<any[]>} */
const versionsOf = (session, { plan }) =>
  session.list(`/v1/careplans/${plan}/versions`).catch(ifUnavailable([]));

/** @param {Session} session @param {object} resource @param {Action} action Without `document`. */
export async function proposePlan(session, resource, action) {
  if (action.version && (await versionsOf(session, action)).length >= action.version)
    throw new Problem("careplan.version_out_of_order");
  await once(session, action.type, import.meta.url, { key: randomId(), resource, action });
}

/** @param {Session} session @param {{key: string, resource: object, action: Action}} proposal */
export async function carryOut(session, { key, resource, action }) {
  const { id } = await session.post("/fhir/R4/CarePlan", resource, { "Idempotency-Key": key });
  const { reference: document } = await session.get(`/v1/records/${id}/reference`);
  try {
    await commit(session, await signAll(session, [{ ...action, document }]));
  } catch (error) {
    if (isUnanswered(error)) throw error;
    // The ledger also refuses the proposal if an earlier attempt has made it.
    if ((await versionsOf(session, action)).some((plan) => plan.document === document)) return;
    await session.request(`/fhir/R4/CarePlan/${id}`, { method: "DELETE" });
    throw error;
  }
}
