/** Captures EPCIS events through the organization's gateway. */

import { Problem } from "../lib/problems.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{name: string, quantity?: number, unit?: string}} Goods An item, or part of a lot. */

const CONTEXT = "https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld";
const POLL_MS = 250;

/** @param {string} name */
const uriOf = (name) => (/^\d+\//.test(name) ? `https://id.gs1.org/${name}` : name);

/**
 * Returns an event without an ID. Its hash then identifies it, so sending it twice is harmless.
 * @param {number} atMs @param {Goods[]} goods @param {Record<string, unknown>} fields
 */
export const objectEvent = (atMs, goods, fields) => ({
  type: "ObjectEvent",
  action: "OBSERVE",
  eventTime: new Date(atMs).toISOString(),
  eventTimeZoneOffset: "+00:00",
  epcList: goods.filter((each) => !each.quantity).map((each) => uriOf(each.name)),
  quantityList: goods.flatMap(({ name, quantity, unit }) =>
    quantity ? { epcClass: uriOf(name), quantity, ...(unit && { uom: unit }) } : [],
  ),
  ...fields,
});

/**
 * Captures `events`, and returns their findings and refusals. With `mayWait`, a finding that a
 * missing event could explain blames nobody at first. With `isChecked`, any finding refuses them all.
 * @param {Session} session @param {object[]} events
 */
export async function captureEvents(session, events, { mayWait = false, isChecked = false } = {}) {
  if (!events.length) return [];
  const document = {
    "@context": [CONTEXT],
    type: "EPCISDocument",
    schemaVersion: "2.0",
    creationDate: new Date(session.clockMs()).toISOString(),
    epcisBody: { eventList: events },
  };
  return capture(session, JSON.stringify(document), {
    "Content-Type": "application/json",
    "GS1-Capture-Error-Behaviour": "proceed",
    "Medlock-Final": String(!mayWait),
    "Medlock-Check": String(isChecked),
  });
}

/**
 * Runs a capture job until it ends or waits, and returns a problem for each event that was
 * refused or has a finding. Throws if the job is not accepted.
 * @param {Session} session @param {BodyInit} body @param {Record<string, string>} headers
 * @returns {Promise<Problem[]>}
 */
export async function capture(session, body, headers) {
  let job = await session.get("/epcis/capture", { method: "POST", body, headers });
  while (job.running && !job.waiting) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    job = await session.get(`/epcis/capture/${job.captureID}`);
  }
  return [...job.errors, ...(job.waiting ?? [])].map(
    (each) => new Problem(each.code, { document: each }),
  );
}
