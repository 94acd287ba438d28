/** Lists a patient's open transfers and signed forms, which staff can withdraw. */

import { byPerson, ifUnavailable, useSuccess } from "../lib/cases.js";
import { Withdraw } from "../lib/staff-consents.js";
import { Loaded, html, useLoad } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { idsOf } from "./patients.js";
/** @import {Session} from "../lib/session.js" */

/** @param {{session: Session, patient: string, onWithdrawn?: () => unknown}} props */
export function SharedByStaff({ session, patient, onWithdrawn }) {
  const load = useLoad(() => loadShared(session, patient));
  const { notice, succeed } = useSuccess(() => load.reload().then(onWithdrawn));
  /** @param {any[]} alike The one that lasts longest comes first. */
  function card([{ id, grantee, consent }]) {
    const { by_staff, valid_until_ms } = consent;
    const values = {
      from: session.nameOf(by_staff.hospital),
      to: grantee.organization_name,
      date: date(valid_until_ms),
    };
    return html`<div class="card" key=${id}>
      <p id=${id}>${t(`transfers.shared.${by_staff.kind}`, values)}</p>
      <${Withdraw} ...${{ session, id, succeed }} />
    </div>`;
  }
  return html`${notice}<${Loaded} load=${load}>${() => load.data?.map(card)}<//>`;
}

/**
 * Loads those to which the user's organization is a party, under all of the person's IDs.
 * @param {Session} session @param {string} patient
 */
async function loadShared(session, patient) {
  const lists = (await idsOf(session, patient)).map((id) =>
    session.list(`/v1/patients/${id}/consents?limit=200`).catch(ifUnavailable([])),
  );
  const open = (await Promise.all(lists)).flat().filter(({ consent, grantee }) => {
    if (!consent.by_staff || consent.revoked_ms) return false;
    const parties = [session.actingFor(consent.by_staff.hospital), grantee.organization];
    return (
      session.nowMs() < consent.valid_until_ms && parties.includes(session.wallet.organization)
    );
  });
  open.sort((a, b) => b.consent.valid_until_ms - a.consent.valid_until_ms);
  return byPerson(open, ({ decision }) => decision);
}
