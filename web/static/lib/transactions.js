/** Signs and submits transactions, as in `chain/transaction.py`. */

import { encodeAction } from "./actions.js";
import { fromHex, random } from "./bytes.js";
import { encode, pack } from "./codec.js";
import { payload, sha256, sign, signingKey } from "./crypto.js";
import { isUnreachable } from "./node.js";
import { Problem } from "./problems.js";
/** @import {Action} from "./actions.js" */
/** @import {Bytes} from "./bytes.js" */
/** @import {Session} from "./session.js" */

/** @typedef {{principal: string, signingSeed: Bytes}} Signer */
/** @typedef {[principal: Bytes, publicKey: Bytes, signature: Bytes]} Approval */
/**
 * @typedef {object} Extras
 * @property {Bytes[]} [attachments]
 * @property {Signer[]} [cosigners] Further keys of this device that sign.
 * @property {Approval[]} [approvals] Signatures from other devices, made for `nonce`.
 * @property {Bytes} [nonce]
 */

const VALID_MS = 300_000;
/** The most by which the chain's time is trusted to be ahead of the clock (ADR 0034). */
const AHEAD_MS_MAX = 7_200_000;

/**
 * Returns a co-signature for a transaction from `sender`.
 * @param {string} genesisHash @param {Signer} signer @param {string} sender @param {Bytes} nonce
 * @param {Bytes[]} actions @returns {Promise<Approval>}
 */
export async function approve(genesisHash, { principal, signingSeed }, sender, nonce, actions) {
  const covered = payload(genesisHash, "approval", pack([fromHex(sender), nonce, actions]));
  return [fromHex(principal), await signingKey(signingSeed), await sign(signingSeed, covered)];
}

/**
 * Implements `Session.submit`.
 * @param {Session} session @param {Action[]} documents @param {Extras} extras
 */
export async function submit(session, documents, extras) {
  const { attachments = [], cosigners = [], approvals = [], nonce = random(16) } = extras;
  const { principal, signingSeed } = session.wallet;
  const genesisHash = session.network.genesis_hash;
  const actions = await Promise.all(documents.map(encodeAction));
  const chainMs = (await session.get("/v1/time")).timestamp_ms;
  const nowMs = session.nowMs();
  const body = encode([
    fromHex(principal),
    nonce,
    Math.max(nowMs, Math.min(chainMs, nowMs + AHEAD_MS_MAX)) + VALID_MS,
    actions,
    await Promise.all(attachments.map(async (raw) => [await sha256(raw), raw.length])),
    [
      ...approvals,
      ...(await Promise.all(
        cosigners.map((each) => approve(genesisHash, each, principal, nonce, actions)),
      )),
    ],
  ]);
  const signed = encode([body, await sign(signingSeed, payload(genesisHash, "transaction", body))]);
  const response = await session
    .request("/v1/transactions?wait=committed&timeout_ms=30000", {
      method: "POST",
      headers: { "Content-Type": "application/msgpack" },
      body: encode([signed, attachments]),
    })
    .catch((cause) => {
      // The connection may have failed after the node accepted the transaction.
      throw isUnreachable(cause) ? new Problem("transaction.timeout", { cause }) : cause;
    });
  const committed = await response.json();
  if (committed.result.code !== "ok") throw new Problem(committed.result.code, { status: 422 });
  return committed;
}
