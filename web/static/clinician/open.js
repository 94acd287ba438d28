/**
 * Opens a chart from a link with a record number, such as one in the hospital's own system. The
 * number is in the URL's fragment and the search is posted, so no server logs it.
 */

import { Page, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { escaped, search } from "./patients.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

const MATCHES_MAX = 10;

/** @param {PageProps} props */
export default function Open({ session, query: { number = "", system = "" } }) {
  const load = useLoad(async () => {
    if (!number.trim()) return "no_number";
    const { patients, hasMore } = await holdersOf(session, system, number.trim());
    if (hasMore || patients.length > 1) return "several";
    if (!patients.length) return "unknown";
    // Replacing the address keeps the Back button from opening the chart again.
    location.replace(href("clinician/read", { patient: patients[0] }));
    return "opening";
  });
  return html`<${Page}
    title=${t("clinician.find.title")}
    answer=${(/** @type {string} */ outcome) => t(`clinician.open.${outcome}`)}
    load=${load}
  >
    <a class="button" href=${href("clinician/find")}>${t("clinician.find.nav")}</a>
  <//>`;
}

/**
 * Returns the patients to whom the user's own organization has given a number. Another hospital can
 * use the same number for someone else.
 * @param {Session} session @param {string} system @param {string} number
 */
async function holdersOf(session, system, number) {
  const parts = system ? [system, number] : [number];
  const { total, described } = await search(session, "Patient", [
    ["identifier", parts.map(escaped).join("|")],
    ["_count", String(MATCHES_MAX)],
  ]);
  const own = described.filter(({ resource }) =>
    resource.meta.source.endsWith(`:${session.wallet.organization}`),
  );
  return { patients: [...new Set(own.map(({ id }) => id))], hasMore: total > described.length };
}
