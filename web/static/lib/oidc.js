/** Staff sign in with their organization's OpenID Connect provider, and sign with a leased key. */

import { fromHex, hex } from "./bytes.js";
import { signingKey } from "./crypto.js";
import { request } from "./node.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { newWallet } from "./wallet.js";
/** @import {Network} from "./node.js" */
/** @import {Wallet} from "./wallet.js" */

const ITEM = "sign-in";
const SIGN_OUT_ITEM = "sign-out";
/** A lease is renewed this long before it expires, so that a transaction can still commit. */
const MARGIN_MS = 90_000;

/** @param {string} step @param {unknown} [document] @param {RequestInit} [options] */
const post = (step, document, options) =>
  request(`/auth/oidc/${step}`, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(document),
    ...options,
  });

/** Returns whether the node has a provider. Offline it returns false, since wallets still open. */
export const hasProvider = () =>
  request("/auth/oidc").then(
    async (response) => Boolean((await response.json()).issuer),
    () => false,
  );

/** Redirects the browser to the identity provider. */
export async function begin() {
  const { url, ticket } = await (await post("begin")).json();
  sessionStorage.setItem(ITEM, JSON.stringify({ ticket, page: location.hash }));
  location.assign(url);
}

/**
 * After a redirect from the provider, returns one unstarted session for each of the user's roles.
 * Otherwise returns none. After a sign-out, it leaves the page to end the provider's session.
 * @param {Network} network @returns {Promise<Session[]>}
 */
export async function finish(network) {
  const signOutUrl = sessionStorage.getItem(SIGN_OUT_ITEM);
  if (signOutUrl) {
    sessionStorage.removeItem(SIGN_OUT_ITEM);
    location.replace(signOutUrl);
    // A new sign-in would cancel the navigation, so the page must not offer one.
    await new Promise(() => {});
  }
  const { code, state } = Object.fromEntries(new URLSearchParams(location.search));
  if (!state) return [];
  const { ticket, page = "" } = JSON.parse(sessionStorage.getItem(ITEM) ?? "{}");
  sessionStorage.removeItem(ITEM);
  history.replaceState(null, "", location.pathname + page);
  if (!ticket || !code) throw new Problem("oidc.not_accepted");
  const wallet = newWallet("", network.member);
  const signing_key = hex(await signingKey(wallet.signingSeed));
  /** @type {{session: string, kinds: string[], sign_out_url: string | null}} */
  const { session, kinds, sign_out_url } = await (
    await post("finish", { ticket, state, code, signing_key })
  ).json();
  return kinds.map(
    (kind) => new LeasedSession(network, { ...wallet, kind }, session, sign_out_url),
  );
}

/** A session whose key and token are only in memory, so a closed tab cannot be restored. */
class LeasedSession extends Session {
  isLeased = true;
  #token;
  #signOutUrl;
  #endsMs = 0;
  /** @type {Promise<void> | null} */
  #renewal = null;

  /**
   * @param {Network} network @param {Wallet} wallet @param {string} token
   * @param {string | null} signOutUrl
   */
  constructor(network, wallet, token, signOutUrl) {
    super(network, wallet);
    this.#token = token;
    this.#signOutUrl = signOutUrl;
  }

  /** @param {string} path @param {RequestInit} options */
  async request(path, options = {}, mayRenew = true) {
    // This is a retry after a rejected token, so the lease may have ended early.
    if (!mayRenew) this.#endsMs = 0;
    if (Date.now() > this.#endsMs - MARGIN_MS) {
      await (this.#renewal ??= this.#renew().finally(() => (this.#renewal = null)));
    }
    return super.request(path, options, mayRenew);
  }

  async end() {
    // If this request fails, the lease expires by itself.
    const options = { keepalive: true, signal: AbortSignal.timeout(3000) };
    await post("end", { session: this.#token }, options).catch(() => {});
    await super.end();
    // The reload comes first, so that a slow provider cannot keep a chart on the screen.
    if (this.#signOutUrl) sessionStorage.setItem(SIGN_OUT_ITEM, this.#signOutUrl);
  }

  async #renew() {
    const askedMs = Date.now();
    try {
      const response = await post("renew", { session: this.#token, kind: this.wallet.kind });
      const { principal, valid_ms, storage_key } = await response.json();
      this.wallet.principal = principal;
      this.storageKey = fromHex(storage_key);
      this.#endsMs = askedMs + valid_ms;
    } catch (error) {
      // Tolerate a brief provider outage while the current lease is still valid.
      if (!(error instanceof Problem && error.status >= 500 && Date.now() < this.#endsMs))
        throw error;
    }
  }
}
