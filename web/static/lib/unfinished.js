/**
 * Keeps this tab's drafts and unconfirmed writes across a reload. They are encrypted, because a
 * browser may copy a tab's storage to disk.
 */

import { base64url, fromBase64url, fromUtf8, utf8 } from "./bytes.js";
import { decrypt, encrypt, hmac } from "./crypto.js";
/** @import {Session} from "./session.js" */

/** @typedef {{drafts: Record<string, any>, writes: Record<string, any>, save(): Promise<void>}} Kept */

const CONTEXT = utf8("medlock unfinished");
/** @type {Record<string, Promise<Kept>>} */
const opened = {};

/** @param {Session} session */
export const unfinished = (session) => (opened[session.wallet.principal] ??= open(session));

/** @param {Session} session @returns {Promise<Kept>} */
async function open(session) {
  const item = session.wallet.principal;
  const secret = () => hmac(session.storageKey ?? session.wallet.signingSeed, CONTEXT);
  const sealed = fromBase64url(sessionStorage.getItem(item) ?? "");
  // This fails if nothing is kept, or if the user's key has been replaced since.
  const text = await decrypt(await secret(), sealed, CONTEXT).then(fromUtf8, () => "{}");
  let saving = Promise.resolve();
  async function store() {
    const fresh = await encrypt(await secret(), utf8(JSON.stringify(kept)), CONTEXT);
    sessionStorage.setItem(item, base64url(fresh));
  }
  // Full storage must not prevent a write.
  const save = () => (saving = saving.then(store).catch(reportError));
  const kept = { drafts: {}, writes: {}, ...JSON.parse(text), save };
  addEventListener("hashchange", () => {
    kept.drafts = {};
    save();
  });
  return kept;
}
