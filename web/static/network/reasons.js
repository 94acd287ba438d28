/** Shows why a node is not ready (`node/health/condition.py`) and how to fix it. */

import { Details, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";

/** @param {{reasons: {code: string, cause: string, fix: string, values: {}}[]}} props */
export const Reasons = ({ reasons }) =>
  reasons.map(
    ({ code, cause, fix, values }) =>
      html`<div class="notice bad" key=${code}>
        <p><strong>${t(`network.reasons.${code}.cause`, values)}</strong></p>
        <p>${t(`network.reasons.${code}.fix`)}</p>
        <${Details}><code lang="en">${code}: ${cause}; ${fix}</code><//>
      </div>`,
  );
