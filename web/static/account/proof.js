/** The privacy officer's Proof page, for patients and proxies. */

import { loadPart } from "../lib/i18n.js";

export { default } from "../privacy/proof.js";

await loadPart("staff");
