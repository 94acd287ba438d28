/** Signs and submits transactions, as in `chain/transaction.py`. */

import { encodeAction } from "./actions.js";
import { base64url, fromBase64url, fromHex, random } from "./bytes.js";
import { encode, pack } from "./codec.js";
import { payload, sign, signingKey } from "./crypto.js";
import { attachmentHash } from "./ownership.js";
import { Problem, unreachable } from "./problems.js";
import { once } from "./writes.js";
/** @import {Action} from "./actions.js" */
/** @import {Bytes} from "./bytes.js" */
/** @import {Session} from "./session.js" */

/** @typedef {{principal: string, signingSeed: Bytes}} Signer */
/** @typedef {[principal: Bytes, publicKey: Bytes, signature: Bytes]} Approval */
/**
 * @typedef {object} Extras
 * @property {Bytes[]} [attachments]
 * @property {Signer[]} [cosigners] Further keys of this device that sign.
 * @property {Approval[]} [approvals] Signatures from other devices, made for the next two values.
 * @property {Bytes} [nonce]
 * @property {number} [validUntilMs]
 */

const VALID_MS = 300_000;
/** How far a node's time may be ahead of this device's clock without a proof (ADR 0034). */
const AHEAD_MS_MAX = 7_200_000;

/**
 * Returns the time from which a new transaction's validity is counted.
 * @param {Session} session
 */
export async function signingMs(session) {
  const chainMs = (await session.get("/v1/time")).timestamp_ms;
  const nowMs = Math.max(session.nowMs(), chainMs);
  const prove = () => session.get("/v1/time/proof");
  await checkReached(nowMs - AHEAD_MS_MAX, session.network.genesis_hash, prove);
  return nowMs;
}

/**
 * Throws a `Problem` unless this device's clock or a certified block has reached `timeMs`.
 * @param {number} timeMs @param {string} genesisHash @param {() => Promise<any>} fetchProof
 */
export async function checkReached(timeMs, genesisHash, fetchProof) {
  if (timeMs <= Date.now()) return;
  const { verifyTime } = await import("../privacy/verifier.js").catch(unreachable);
  await verifyTime(await fetchProof(), genesisHash, timeMs);
}

/**
 * Returns the encoded body of a transaction.
 * @param {string} sender @param {Bytes} nonce @param {number} validUntilMs
 * @param {Action[]} actions @param {Bytes[]} attachments
 */
export async function encodeBody(sender, nonce, validUntilMs, actions, attachments) {
  return encode([
    fromHex(sender),
    nonce,
    validUntilMs,
    await Promise.all(actions.map(encodeAction)),
    await Promise.all(
      attachments.map(async (raw) => [fromHex(await attachmentHash(raw, sender)), raw.length]),
    ),
  ]);
}

/**
 * Returns a co-signature for the transaction with this encoded `body`.
 * @param {string} genesisHash @param {Signer} signer @param {Bytes} body
 * @returns {Promise<Approval>}
 */
export async function approve(genesisHash, { principal, signingSeed }, body) {
  const covered = payload(genesisHash, "approval", body);
  return [fromHex(principal), await signingKey(signingSeed), await sign(signingSeed, covered)];
}

/**
 * Implements `Session.submit`.
 * @param {Session} session @param {Action[]} documents @param {Extras} extras
 */
export async function submit(session, documents, extras) {
  const signed = await signAll(session, documents, extras);
  const [{ type }] = documents;
  // Logging a read is part of loading a page, which reports a failure and can start over.
  if (type === "access.log") return carryOut(session, signed);
  return once(session, type, import.meta.url, signed);
}

/** @param {Session} session @param {Action[]} documents @param {Extras} extras */
export async function signAll(session, documents, extras = {}) {
  const { attachments = [], cosigners = [], nonce = random(16) } = extras;
  const { principal, signingSeed } = session.wallet;
  const genesisHash = session.network.genesis_hash;
  const validUntilMs = extras.validUntilMs ?? (await signingMs(session)) + VALID_MS;
  const body = await encodeBody(principal, nonce, validUntilMs, documents, attachments);
  const approvals = [
    ...(extras.approvals ?? []),
    ...(await Promise.all(cosigners.map((each) => approve(genesisHash, each, body)))),
  ];
  const covered = payload(genesisHash, "transaction", pack([body, approvals]));
  const signed = encode([body, approvals, await sign(signingSeed, covered)]);
  return base64url(encode([signed, attachments]));
}

/** Sends a signed transaction, which the ledger commits only once. @param {Session} session @param {string} signed */
export async function carryOut(session, signed) {
  const committed = await session.get("/v1/transactions?wait=committed&timeout_ms=30000", {
    method: "POST",
    headers: { "Content-Type": "application/msgpack" },
    body: fromBase64url(signed),
  });
  if (committed.result.code !== "ok") throw new Problem(committed.result.code, { status: 422 });
  return committed;
}
