/** Lists the transfers that the organization's clinicians made. */

import { byPerson, shortId, staffInWords, useSuccess } from "../lib/cases.js";
import { Withdraw } from "../lib/staff-consents.js";
import { Details, Table, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { ShowMore } from "./parts.js";
/** @import {Session} from "../lib/session.js" */

/**
 * `names` has the clinicians' names by ID, as far as they are known.
 * @param {{session: Session, transfers: any[], names: Map<string, string | null>, reload: () => unknown}} props
 */
export function Transfers({ session, transfers, names, reload }) {
  const { notice, succeed } = useSuccess(reload);
  /** @param {string} id @param {any} consent */
  function status(id, { revoked_ms, valid_until_ms }) {
    if (revoked_ms) return t("transfers.withdrawn", { when: dateTime(revoked_ms) });
    return html`<div>${t("transfers.until", { when: dateTime(valid_until_ms) })}</div>
      ${session.nowMs() < valid_until_ms && html`<${Withdraw} ...${{ session, id, succeed }} />`}`;
  }
  /** @param {any} listed */
  const author = ({ consent: { granted_by, granted_ms } }) =>
    html`<${Details} summary=${staffInWords(granted_by, names.get(granted_by), "clinician")}
        ><code>${granted_by}</code><//
      >
      <div class="muted">${dateTime(granted_ms)}</div>`;
  /** @param {any[]} alike Newest first. */
  function row(alike) {
    const [{ id, person, grantee, consent }] = alike;
    return [
      alike.map(author),
      html`<div id=${id}>${t("transfers.to", { name: grantee.organization_name })}</div>
        <${Details} summary=${t("cases.patient", { id: shortId(person) })}
          ><code>${person}</code><//
        >`,
      status(id, consent),
    ];
  }
  // Those that are open, or were withdrawn, together are one transfer.
  const rows = byPerson(transfers, ({ id, decision, status, consent }) =>
    status === "active" || consent.revoked_ms ? `${decision} ${consent.revoked_ms}` : id,
  );
  const titles = ["who", "what", "access"].map((name) => t(`privacy.columns.${name}`));
  return html`<section aria-labelledby="transfers">
    <h2 id="transfers">${t("transfers.title")}</h2>
    ${notice}
    <${ShowMore} items=${rows}>
      ${(/** @type {any[][]} */ shown) => html`<${Table} titles=${titles} rows=${shown.map(row)} />`}
    <//>
  </section>`;
}
