/**
 * Makes a write happen whole and once. A write is kept before it is sent, and repeated until the
 * node answers, also after a reload.
 */

import { randomId } from "./bytes.js";
import { t } from "./i18n.js";
import { isUnreachable } from "./node.js";
import { Problem, unreachable } from "./problems.js";
import { Failure, html, tab } from "./ui.js";
import { unfinished } from "./unfinished.js";
/** @import {Session} from "./session.js" */

/** @typedef {{notices?: unknown, isOver?: boolean}} Resumed The page loads again when it is over. */

const PAUSE_MS = 2000;

/** Returns whether a write may take effect despite `error`. @param {any} error */
export const isUnanswered = (error) =>
  isUnreachable(error) || [429, 503, 504].includes(error.status);

/**
 * Returns the result of `carryOut(session, input)` in the module at the URL `job`. That function
 * must be safe to repeat, and `input` must be JSON.
 * @param {Session} session @param {string} kind @param {string} job @param {unknown} input
 */
export async function once(session, kind, job, input) {
  const kept = await unfinished(session);
  // Its form may be gone, so there is no telling whether the user is entering that write again.
  const isOpen = (/** @type {any} */ write) => write.kind === kind && write.isInDoubt;
  if (Object.values(kept.writes).some(isOpen)) throw new Problem("transaction.earlier");
  const id = randomId();
  const write = { kind, job, input, draft: tab.form?.dataset.draft, isInDoubt: false };
  kept.writes[id] = write;
  addEventListener("hashchange", () => (write.isInDoubt = true), { once: true });
  await kept.save();
  return finish(session, id);
}

/** @param {Session} session @param {string} id */
async function finish(session, id) {
  const kept = await unfinished(session);
  const write = kept.writes[id];
  const { carryOut } = await import(write.job).catch(unreachable);
  tab.writes++;
  try {
    const result = await untilAnswered(write, () => carryOut(session, write.input));
    delete kept.drafts[write.draft];
    return result;
  } finally {
    tab.writes--;
    delete kept.writes[id];
    await kept.save();
  }
}

/** @param {{isInDoubt: boolean}} write @param {() => Promise<any>} attempt */
async function untilAnswered(write, attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (/** @type {any} */ error) {
      // Being signed out says nothing about an earlier attempt.
      if (write.isInDoubt && /^(auth|oidc)\./.test(error.code))
        throw new Problem("transaction.timeout", { cause: error });
      if (!isUnanswered(error)) throw error;
    }
    write.isInDoubt = true;
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

/**
 * Finishes the writes that a reload has interrupted. `tell` shows what became of them.
 * @param {Session} session @param {(resumed: Resumed) => void} tell
 */
export async function resume(session, tell) {
  const { writes } = await unfinished(session);
  const outcomes = Object.keys(writes).map((id) => {
    writes[id].isInDoubt = true;
    return finish(session, id).then(
      () => html`<p class="notice good" role="status">${t("app.resumed")}</p>`,
      (error) => html`<${Failure} error=${error} />`,
    );
  });
  if (!outcomes.length) return;
  tell({ notices: html`<p class="notice warning">${t("app.unconfirmed")}</p>` });
  tell({ notices: await Promise.all(outcomes), isOver: true });
  addEventListener("hashchange", () => tell({ isOver: true }), { once: true });
}

/** Implements `Session.write`. @param {Session} session @param {any} request */
export const carryOut = (session, { path, ...options }) => session.get(path, options);

/** @param {Session} session @param {string} path @param {any} options */
export function write(session, path, { headers, ...options }) {
  const all = { "Content-Type": "application/json", "Idempotency-Key": randomId(), ...headers };
  return once(session, path, import.meta.url, { path, headers: all, ...options });
}
