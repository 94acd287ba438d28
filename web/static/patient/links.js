/** Combines the lists of a person's merged and joined IDs, and says what they leave out. */

import { isUnreachable } from "../lib/node.js";
import { Problem } from "../lib/problems.js";
import { html } from "../lib/ui.js";
import { dateTime, loadPart, t } from "../lib/i18n.js";
/** @import {Patient} from "./patient.js" */

/**
 * @typedef {object} Link `LinkedId` in `client/models/patients.py`.
 * @property {string} id
 * @property {string} organization
 * @property {string} status Becomes `unavailable` if one of the ID's lists cannot be loaded.
 * @property {number | null} others_ms
 * @property {boolean} may_revoke
 * @property {boolean} is_retired
 * @property {{own: string, linked: string}[]} categories
 */

/**
 * Returns the items of all governed IDs. Those of a linked ID name it as their `owner`, and their
 * terms use the patient's own categories.
 * @param {Patient} patient @param {(id: string) => Promise<any[]>} load
 */
export async function gather(patient, load) {
  const linked = patient.governed.map(async (link) => {
    const items = await load(link.id).catch((error) => {
      // The patient's own ID stays available offline and without a quorum.
      if (!isUnreachable(error) && !(error instanceof Problem && error.status === 503)) throw error;
      link.status = "unavailable";
      return [];
    });
    for (const item of items) {
      item.owner = link.id;
      const terms = item.consent ?? item.appointment ?? item.request;
      if (terms)
        terms.categories = terms.categories.map((/** @type {string} */ it) =>
          patient.ownCategory(it, link.id),
        );
    }
    return items;
  });
  return (await Promise.all([load(patient.id), ...linked])).flat();
}

/** Returns a notice for each linked ID that is not shown in full. @param {Patient} patient */
export async function noticesOf({ links, session }) {
  await loadPart("links");
  const texts = links
    ?.filter(({ status, others_ms }) => status !== "governed" || others_ms)
    .map(({ status, organization, others_ms }) =>
      t(`links.${status}`, { who: session.nameOf(organization), due: dateTime(others_ms ?? 0) }),
    );
  return [...new Set(texts ?? [t("links.unknown")])].map(
    (text) => html`<p class="notice warning">${text}</p>`,
  );
}
