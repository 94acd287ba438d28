/** Requests to the node that serves the web app. */

import { Problem } from "./problems.js";

/**
 * @typedef {object} Network The response of `GET /v1/network`.
 * @property {string} chain_id
 * @property {string} genesis_hash
 * @property {string} member
 * @property {string} name
 * @property {string} token_endpoint
 * @property {number} clock_ms
 * @property {boolean} development
 */

const TIMEOUT_MS = 40_000;

/**
 * Returns the node's response. Throws a `Problem` on an error response or a timeout.
 * @param {string} path Begins with a slash.
 * @param {RequestInit} options With a `signal` of its own, a request has no time limit.
 */
export async function request(path, options = {}) {
  let response;
  try {
    response = await fetch(`..${path}`, { signal: AbortSignal.timeout(TIMEOUT_MS), ...options });
  } catch (cause) {
    throw new Problem("node.unreachable", { cause });
  }
  if (response.ok) return response;
  // A node's errors are JSON. Anything else comes from a proxy that cannot reach the node.
  const document = await response.json().catch(() => ({ code: "node.unreachable" }));
  const code = document.code ?? document.issue?.[0]?.details?.coding?.[0]?.code ?? "unknown";
  throw new Problem(code, { status: response.status, document });
}

/** @param {unknown} error */
export const isUnreachable = (error) =>
  error instanceof Problem && error.code === "node.unreachable";

/** Fetches the network's description, with a short timeout. @returns {Promise<Network>} */
export async function fetchNetwork() {
  const network = await (
    await request("/v1/network", { signal: AbortSignal.timeout(8000) })
  ).json();
  localStorage.setItem("network", JSON.stringify(network));
  return network;
}

/**
 * Returns the network's description from the node, or from the cache when offline.
 * @returns {Promise<Network>}
 */
export async function knownNetwork() {
  try {
    return await fetchNetwork();
  } catch (error) {
    const remembered = localStorage.getItem("network");
    if (!remembered) throw error;
    return JSON.parse(remembered);
  }
}

/** Returns the code of a problem that may make the displayed data stale, or null. */
export async function nodeCondition() {
  try {
    await request("/readyz");
    return null;
  } catch (error) {
    const { code, document } = /** @type {Problem} */ (error);
    const codes = [code, ...(document.reasons ?? []).map((/** @type {any} */ each) => each.code)];
    return (
      ["node.unreachable", "quorum.out_of_reach", "chain.behind"].find((each) =>
        codes.includes(each),
      ) ?? null
    );
  }
}
