/** A test network's demo users, and the links whose URL fragment contains a demo wallet. */

import { base64url, fromBase64url } from "./bytes.js";
import { loadPart } from "./i18n.js";
import { request } from "./node.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { decodeWallet, encodeWallet } from "./wallet.js";
/** @import {Network} from "./node.js" */

/**
 * @typedef {object} Demo The sample data of a test network, as `cli/dev/samples.py` describes it.
 * @property {string} member The organization of the demo users, whose node is at `api`.
 * @property {string} api
 * @property {Record<string, {name: string, key: string}>} users
 * @property {{name: string, key: string, api: string}} [colleague] A clinician of hospital B.
 * @property {Record<string, string>[]} strangers People whom only another hospital knows.
 * @property {string} patient
 * @property {string} duplicate
 * @property {string} keyless
 * @property {string} card
 * @property {string[]} names
 * @property {Record<string, string>} packs
 * @property {string[]} cases
 * @property {string} recall
 * @property {string} recipient
 * @property {string} scarce
 * @property {string} app_request
 */

export const START_PAGE = "account/demo";
const ITEM = "demo wallet";
/** @type {Demo | null} */
export let demo = null;

/** Loads `demo`, which stays null unless the node offers it. @param {Network} [network] */
export async function loadDemo(network) {
  if (!network?.development) return;
  const options = { signal: AbortSignal.timeout(8000) };
  const response = await request("/demo.json", options, ".").catch(() => null);
  if (response) [demo] = await Promise.all([response.json(), loadPart("demo")]);
  // The sample app has no pages of its own, so it sends the patient back here.
  if (location.search.endsWith("&state=sample"))
    history.replaceState(null, "", "./#/patient/permissions");
}

/** Moves a demo wallet from the URL to this tab's storage. Returns whether there was one. */
export function takeDemoKey() {
  const [, page, key] = location.hash.match(/^(.*)[?&]key=([\w-]+)$/) ?? [];
  if (!key) return false;
  sessionStorage.setItem(ITEM, key);
  history.replaceState(null, "", page);
  return true;
}

/** Returns the session of this tab's demo user, if there is one. @param {Network} network */
export async function demoSession(network) {
  const key = sessionStorage.getItem(ITEM);
  if (!key) return null;
  if (!network.development) {
    sessionStorage.removeItem(ITEM);
    throw new Problem("wallet.in_link");
  }
  return new Session(network, decodeWallet(fromBase64url(key)), {
    save: async (wallet) => sessionStorage.setItem(ITEM, base64url(encodeWallet(wallet))),
  }).start();
}
