/** Remote co-signing, as in `client/cosigning.py`. */

import { useRef } from "preact/hooks";
import { base32, grouped } from "./base32.js";
import { concat, fromBase64url, fromHex, utf8 } from "./bytes.js";
import { sha256 } from "./crypto.js";
import { invitingNode, request } from "./node.js";
import { Problem } from "./problems.js";
import { html, useLoad } from "./ui.js";
/** @import {Action} from "./actions.js" */
/** @import {EncryptionKey} from "./hpke.js" */

/** @typedef {{id: string, signing_key: string, encryption_key: EncryptionKey}} Card */
/**
 * @typedef {object} Cosigning The response of `GET /v1/cosignings/{code}`.
 * @property {string} code
 * @property {string} link
 * @property {string} purpose
 * @property {string} patient
 * @property {string} sender
 * @property {string} organization
 * @property {Card | null} card
 * @property {boolean} enrolled
 * @property {{nonce: string, valid_until_ms: number, action: Action} | null} draft
 * @property {string | null} signature
 * @property {number | null} effective_ms
 */

const POLL_MS = 700;
/** How long a draft is valid: a session's ten minutes, and five more to commit the transaction. */
export const DRAFT_VALIDITY_MS = 900_000;
/** How far ahead a draft may expire, so that the sender cannot keep a co-signature for later. */
export const DRAFT_VALIDITY_MS_MAX = 86_400_000;

/** Reads a co-signing, or takes a `step` that needs no token. @param {string} code @returns {Promise<Cosigning>} */
export async function cosigning(code, step = "", document = {}) {
  if (!/^[0-9a-f]{32}$/.test(code)) throw new Problem("cosigning.unknown");
  const post = {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(document),
  };
  const path = `/v1/cosignings/${code}${step && `/${step}`}`;
  return (await request(path, step ? post : {}, invitingNode())).json();
}

/**
 * Polls a co-signing until it has taken effect, ignoring brief network errors.
 * @param {string} code
 */
export function useCosigning(code) {
  const last = useRef(/** @type {Cosigning | null} */ (null));
  async function read() {
    if (last.current?.effective_ms) return last.current;
    try {
      return (last.current = await cosigning(code));
    } catch (error) {
      if (last.current && error instanceof Problem && error.status !== 404) return last.current;
      throw error;
    }
  }
  return useLoad(read, [code], POLL_MS);
}

/**
 * Returns whether `action` matches the invitation and uses the keys in `card`.
 * @param {Cosigning} opened @param {Card} card @param {Action} action
 */
export function fits({ purpose, patient, sender }, card, action) {
  /** @param {any} named */
  const areOurs = ({ signing_key, encryption_key }) =>
    signing_key === card.signing_key &&
    encryption_key?.suite === card.encryption_key.suite &&
    encryption_key.public === card.encryption_key.public;
  if (action.type !== purpose) return false;
  if (purpose === "proxy.appoint")
    return sender === patient && action.proxy === card.id && (!action.keys || areOurs(action.keys));
  return (
    ["patient.activate", "recovery.open"].includes(purpose) &&
    action.change.slice(0, 32) === patient &&
    card.id === patient &&
    areOurs(action)
  );
}

/**
 * Shows 16 characters that two people compare to confirm that they mean the same keys.
 * @param {{card: Card}} props
 */
export function Fingerprint({ card: { id, signing_key, encryption_key: key } }) {
  const { data } = useLoad(
    () =>
      sha256(
        concat(
          utf8("medlock keys"),
          fromHex(id),
          fromHex(signing_key),
          [key.suite],
          fromBase64url(key.public),
        ),
      ),
    [id, signing_key, key.suite, key.public],
  );
  return (
    data &&
    html`<p class="fingerprint" translate=${false}>
      ${grouped(base32(data.subarray(0, 10)), "-")}
    </p>`
  );
}
