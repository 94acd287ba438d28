/**
 * Gives a CarePlan the status that it has on the ledger. A node cannot, because only a reader knows
 * which record a plan is. Gateways do the same in `gateway/fhir/careplans.py`.
 */

import { ON_LEDGER, ledgerPart } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

const ENDED_BY_AUTHOR = ["completed", "entered-in-error", "revoked"];

/**
 * Returns every version of the plans of one ID, or null if they cannot be loaded.
 * @param {Patient} patient @param {string} owner
 */
async function proposalsOf(patient, owner) {
  if (!patient.sees("care")) return null;
  const offline = owner === patient.session.wallet.principal;
  /** @param {string} path */
  const list = (path) => patient.session.list(`${path}?limit=200`, { offline });
  const proposals = [];
  try {
    for (const { id, plan } of await list(`/v1/patients/${owner}/careplans`)) {
      const versions = plan.version > 1 ? await list(`/v1/careplans/${id}/versions`) : [plan];
      proposals.push(...versions.map((it) => ({ ...it, isRevised: it.version < plan.version })));
    }
  } catch (error) {
    if (error instanceof Problem) return null;
    throw error;
  }
  return proposals;
}

/**
 * Returns the elements that take the place of those in `resource`.
 * @param {Patient} patient @param {Entry} entry @param {any} resource
 */
export async function planElements(patient, { id, record, reference }, resource) {
  if (ENDED_BY_AUTHOR.includes(resource.status)) return {};
  const proposals = await proposalsOf(patient, id.slice(0, 32));
  if (!proposals) return { status: "unknown" };
  const citation = ledgerPart(resource, "document");
  /** @param {any} proposal */
  const isAuthors = (proposal) => proposal.organization === record.organization;
  const own = proposals.filter(
    (it) => it.document === reference || (isAuthors(it) && it.document === citation?.valueString),
  );
  const [latest] = own.toSorted((a, b) => b.answered_ms - a.answered_ms);
  const isDeclined = latest?.answer === "decline";
  const isReplaced = own.some(isAuthors) && own.filter(isAuthors).every((it) => it.isRevised);
  if (!isDeclined && !isReplaced) return {};
  const ended = { url: "ended", valueCode: isDeclined ? "declined" : "replaced" };
  const others = [resource.extension ?? []].flat().filter((it) => it?.url !== ON_LEDGER);
  const added = { url: ON_LEDGER, extension: [citation, ended].filter(Boolean) };
  return { status: "revoked", extension: [...others, added] };
}
