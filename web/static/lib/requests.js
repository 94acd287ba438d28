/** When an access request ends, as in `RequestEntry` of `ledger/schema/consent.py`. */

const SIGNED_WAIT_MS = 30 * 86_400_000;

/** Returns the time at which a request ends if nobody decides it. @param {any} request */
export function openUntilMs({ signed, requested_ms, valid_until_ms }) {
  const endMs = valid_until_ms ?? Infinity;
  return signed ? Math.min(endMs, requested_ms + SIGNED_WAIT_MS) : endMs;
}
