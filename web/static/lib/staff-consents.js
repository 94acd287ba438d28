/** The consents that staff record: transfers, and those that a patient signed at the desk. */

import { Button, html } from "./ui.js";
import { t } from "./i18n.js";
/** @import {Session} from "./session.js" */

/**
 * Returns the action that lets `member` read for treatment. `terms` say what it rests on.
 * @param {Session} session @param {string} patient @param {string} member
 */
export const staffGrant = async (session, patient, member, terms = {}) => ({
  type: "consent.grant",
  consent: await session.newId(patient + session.member(member)?.owner),
  effect: "permit",
  purposes: ["TREAT"],
  categories: [],
  standing: [],
  ...terms,
});

/** @param {{session: Session, id: string, succeed: (text: string) => Promise<void>}} props */
export function Withdraw({ session, id, succeed }) {
  async function withdraw() {
    // A merged person can have one under each ID, and each of those opens the whole record.
    const { together } = await session.get(`/v1/consents/${id}`);
    const revocations = [id, ...together].map((consent) => ({ type: "consent.revoke", consent }));
    await session.submit(revocations);
    await succeed(t("transfers.ended"));
  }
  return html`<${Button} kind="secondary" aria-describedby=${id} action=${withdraw}
    >${t("transfers.withdraw")}<//
  >`;
}
