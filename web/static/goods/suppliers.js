/** Names the sender of a delivery. */

import { listed, t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** An event never changes, and pages poll. @type {Map<number, string[]>} */
const sourcesByEvent = new Map();

/**
 * Returns "From …". A delivery whose sender is its receiver came from outside the network, and only
 * the receiver's own gateway can read the supplier in its file.
 * @param {Session} session @param {number} number @param {{sender: string, receiver: string}} delivery
 */
export async function senderText(session, number, { sender, receiver }) {
  if (sender !== receiver) return t("goods.deliveries.from", { who: session.nameOf(sender) });
  const glns = await sourcesOf(session, number);
  if (!glns.length) return t("goods.deliveries.outside");
  return t("goods.deliveries.supplier", { gln: listed(glns) });
}

/** @param {Session} session @param {number} number @returns {Promise<string[]>} */
async function sourcesOf(session, number) {
  const known = sourcesByEvent.get(number);
  if (known) return known;
  try {
    const { sources } = await session.get(`/v1/supply/events/${number}/identifiers`);
    sourcesByEvent.set(number, sources);
    return sources;
  } catch (error) {
    // The delivery must be listed even at a node that cannot read its file.
    if (![403, 404, 503].includes(/** @type {any} */ (error).status)) throw error;
    return [];
  }
}
