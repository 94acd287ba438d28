/** Requests to the node that serves the pages. */

import { Problem } from "./problems.js";

/**
 * @typedef {object} Network The answer of `GET /v1/network`.
 * @property {string} chain_id
 * @property {string} genesis_hash
 * @property {string} member
 * @property {string} name
 * @property {string} token_endpoint
 * @property {number} clock_ms
 * @property {boolean} development
 */

const PATIENCE_MS = 40_000;

/**
 * The node's answer. Throws a `Problem` if it refuses, or does not answer.
 * @param {string} path Begins with a slash.
 * @param {RequestInit} options With a `signal` of its own, a request has no time limit.
 */
export async function request(path, options = {}) {
  let response;
  try {
    response = await fetch(`..${path}`, { signal: AbortSignal.timeout(PATIENCE_MS), ...options });
  } catch (cause) {
    throw new Problem("node.unreachable", { cause });
  }
  if (response.ok) return response;
  // A node refuses in JSON. Anything else is from a proxy that does not reach it.
  const document = await response.json().catch(() => ({ code: "node.unreachable" }));
  const code = document.code ?? document.issue?.[0]?.details?.coding?.[0]?.code ?? "unknown";
  throw new Problem(code, { status: response.status, document });
}

/** @param {unknown} error */
export const isUnreachable = (error) =>
  error instanceof Problem && error.code === "node.unreachable";

/** Throws a `Problem` soon if the node does not answer. @returns {Promise<Network>} */
export async function askNetwork() {
  const network = await (
    await request("/v1/network", { signal: AbortSignal.timeout(8000) })
  ).json();
  localStorage.setItem("network", JSON.stringify(network));
  return network;
}

/** As the node says, or as it said last. @returns {Promise<Network>} */
export async function knownNetwork() {
  try {
    return await askNetwork();
  } catch (error) {
    const remembered = localStorage.getItem("network");
    if (!remembered) throw error;
    return JSON.parse(remembered);
  }
}

/** Why what the pages show may be out of date, as the code of a problem; null if all is well. */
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
