/** Requests to a node: the one that serves the web app, or one that its static origin lists. */

import { Problem } from "./problems.js";

/**
 * @typedef {object} Network The response of `GET /v1/network`.
 * @property {string} chain_id
 * @property {string} genesis_hash
 * @property {string} member
 * @property {string} name
 * @property {string} token_endpoint
 * @property {number} clock_ms
 * @property {number} block_ms
 * @property {number} [advanced_ms]
 * @property {boolean} development
 */

const PAUSE_MS_MAX = 40_000;
/** These three values are those of `limits/progress.py` and `client/transfers.py`. */
const BYTES_PER_S_MIN = 2048;
const COPIED_BYTES_PER_S = 16_384;
const PIECE_BYTES = 32_768;
/** The settings of a static origin, from `medlock web-app`. No link or node can change them. */
const site = document.getElementById("site")?.dataset;
export const NODES = site?.nodes?.split(" ") ?? [];

/** Returns the URL of this device's node, without a trailing slash. */
export const ownNode = () =>
  NODES.find((each) => each === localStorage.getItem("node")) ?? NODES[0] ?? "..";

/** Makes `node` this device's node, which signs the user out. @param {string} node */
export function chooseNode(node) {
  localStorage.setItem("node", node);
  location.reload();
}

/** Returns the node of the URL's invitation or app request. Throws unless the origin lists it. */
export function invitingNode() {
  const named = site && new URLSearchParams(location.hash.split("?")[1]).get("node");
  if (named && !NODES.includes(named)) throw new Problem("node.foreign");
  return named || ownNode();
}

/** A time limit that aborts its signal when a transfer stops making progress (ADR 0069). */
class Progress extends AbortController {
  #dueMs = 0;
  #timer = 0;

  allow(/** @type {number} */ ms) {
    this.end();
    this.#dueMs = performance.now() + ms;
    this.#timer = setTimeout(() => this.abort(), ms);
  }

  record(/** @type {number} */ size) {
    const leftMs = this.#dueMs - performance.now() + (1000 * size) / BYTES_PER_S_MIN;
    this.allow(Math.min(leftMs, PAUSE_MS_MAX));
  }

  end() {
    clearTimeout(this.#timer);
  }
}

/**
 * Sends a large body with XMLHttpRequest, because `fetch` does not report an upload's progress.
 * @param {string} url @param {RequestInit} options @param {Progress} progress
 * @returns {Promise<Response>}
 */
async function upload(url, { method = "POST", headers, body }, progress) {
  const call = new XMLHttpRequest();
  call.open(method, url);
  call.responseType = "arraybuffer";
  new Headers(headers).forEach((value, name) => call.setRequestHeader(name, value));
  for (const direction of [call.upload, call]) {
    let before = 0;
    direction.onprogress = (/** @type {ProgressEvent} */ { loaded }) => {
      progress.record(loaded - before);
      before = loaded;
    };
  }
  // Buffers may still hold the body, and a gateway is silent while the validators copy it.
  call.upload.onload = ({ total }) =>
    progress.allow(PAUSE_MS_MAX + (1000 * total) / COPIED_BYTES_PER_S);
  progress.signal.onabort = () => call.abort();
  await new Promise((resolve, reject) => {
    call.onload = resolve;
    call.onerror = call.onabort = reject;
    call.send(/** @type {XMLHttpRequestBodyInit} */ (body));
  }).finally(() => progress.end());
  const lines = call.getAllResponseHeaders().matchAll(/^(.+?): (.*)$/gm);
  return new Response(call.response?.byteLength ? call.response : null, {
    status: call.status,
    headers: Object.fromEntries([...lines].map((line) => line.slice(1))),
  });
}

/** Fetches for as long as there is progress. @param {string} url @param {RequestInit} options */
async function transfer(url, options) {
  const progress = new Progress();
  progress.allow(PAUSE_MS_MAX);
  const body = /** @type {any} */ (options.body);
  if ((body?.length ?? body?.size) > PIECE_BYTES) return upload(url, options, progress);
  const response = await fetch(url, { ...options, signal: progress.signal });
  if (response.status !== 200) return response;
  const counter = new TransformStream({
    transform(chunk, output) {
      progress.record(chunk.length);
      output.enqueue(chunk);
    },
    flush: () => progress.end(),
  });
  return new Response(response.body?.pipeThrough(counter), response);
}

/**
 * Returns the node's response. Throws a `Problem` on an error response or a timeout.
 * @param {string} path Begins with a slash.
 * @param {RequestInit} options With a `signal` of its own, a request has no time limit.
 */
export async function request(path, options = {}, node = ownNode()) {
  let response;
  try {
    response = await (options.signal ? fetch : transfer)(node + path, options);
  } catch (cause) {
    throw new Problem("node.unreachable", { cause });
  }
  if (response.ok) return response;
  // A node's errors are JSON. Anything else comes from a proxy that cannot reach the node.
  const document = await response.json().catch(() => ({ code: "node.unreachable" }));
  const code = document.code ?? document.issue?.[0]?.details?.coding?.[0]?.code ?? "unknown";
  throw new Problem(code, { status: response.status, document });
}

/** Fetches a schema from the web app's origin, because it decides what is signed and verified. */
export const ownSchema = async (/** @type {string} */ name) =>
  (await request(`/${name}.json`, {}, ".")).json();

/** @param {unknown} error */
export const isUnreachable = (error) =>
  error instanceof Problem && error.code === "node.unreachable";

/** Fetches the network's description, with a short timeout. @returns {Promise<Network>} */
export async function fetchNetwork() {
  const network = await (
    await request("/v1/network", { signal: AbortSignal.timeout(8000) })
  ).json();
  if (site) {
    // The node could replay a sign-in at another node, or use a signature on another network.
    const isOwn = `${network.token_endpoint}/`.startsWith(`${ownNode()}/auth/token/`);
    if (!isOwn || network.genesis_hash !== site.genesis) throw new Problem("node.foreign");
    network.development = false;
  }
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
    if (!remembered || /** @type {Problem} */ (error).code === "node.foreign") throw error;
    return JSON.parse(remembered);
  }
}

/** Returns the code of a problem that may make the displayed data stale, or null. */
export async function nodeCondition() {
  try {
    await request("/readyz");
    const network = JSON.parse(localStorage.getItem("network") ?? "{}");
    const { block_ms, clock_ms, advanced_ms = 0 } = network;
    return block_ms > clock_ms + advanced_ms + 60_000 ? "chain.ahead" : null;
  } catch (error) {
    const { code, document } = /** @type {Problem} */ (error);
    const codes = [
      code,
      ...(document.reasons ?? []).map((/** @type {any} */ reason) => reason.code),
    ];
    return (
      ["node.unreachable", "chain.recovering", "quorum.out_of_reach", "chain.behind"].find(
        (condition) => codes.includes(condition),
      ) ?? null
    );
  }
}
