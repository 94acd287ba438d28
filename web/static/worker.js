/**
 * The service worker, which caches the web app and serves it while the node is unreachable. It
 * tries the node first, so that updates apply immediately. API responses are cached by `Session`,
 * which can encrypt them.
 */

const worker = /** @type {any} */ (self);
const CACHE = "pages";
const TIMEOUT_MS = 4000;
/** After a failure, the node is skipped for this long, or each import would wait for a timeout. */
const PAUSE_MS = 30_000;
let failedMs = 0;

worker.oninstall = () => worker.skipWaiting();
worker.onactivate = (/** @type {any} */ event) => event.waitUntil(worker.clients.claim());
worker.onmessage = (/** @type {any} */ event) => event.waitUntil(keep());
worker.onfetch = (/** @type {any} */ event) => {
  if (event.request.url.startsWith(worker.registration.scope))
    event.respondWith(answer(event.request));
};

/** Caches all files of the current version, or none. The scanner is useless offline. */
async function keep() {
  const cache = await caches.open(CACHE);
  const digests = await (await fetch("files.json")).text();
  if (digests === (await (await cache.match("files.json"))?.text())) return;
  const files = Object.keys(JSON.parse(digests)).filter((name) => !/zxing|LICENSE/.test(name));
  await cache.addAll(["./", "files.json", ...files]);
}

/** @param {Request} request */
async function answer(request) {
  const kept = await caches.match(request, { ignoreVary: true });
  if (!kept) return fetch(request);
  if (Date.now() - failedMs < PAUSE_MS) return kept;
  const late = new Promise((resolve) => setTimeout(resolve, TIMEOUT_MS));
  const fresh = await Promise.race([fetch(request).catch(() => null), late]);
  if (fresh?.ok) return fresh;
  failedMs = Date.now();
  return kept;
}
