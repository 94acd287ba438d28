/** What became of the keys that this device created for an invitation. */

import { useCosigning } from "../lib/cosigning.js";
import { invitingNode, request } from "../lib/node.js";
import { useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
/** @import {Invited} from "../lib/device.js" */

const POLL_MS = 1500;

/**
 * Polls the node. An officer may decide days after the invitation has expired, so a patient's
 * device asks about the identity change on the ledger.
 * @param {Invited} invited
 */
export function useApproval({ code, purpose, change }) {
  const read = async () => (await request(`/v1/key-changes/${change}`, {}, invitingNode())).json();
  const { data, error } = change ? useLoad(read, [change], POLL_MS) : useCosigning(code);
  if (!data) return { error };
  if (!data.effective_ms) {
    const status = data.status ?? "unsent";
    return { status, sentence: t(`account.join.states.${status}`) };
  }
  const time = dateTime(data.effective_ms);
  return { status: "approved", sentence: t(`account.join.done.${purpose}`, { time }) };
}
