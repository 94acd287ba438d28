/** Handles the links from `medlock testnet`, whose URL fragment contains a demo wallet. */

import { base64url, fromBase64url } from "./bytes.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { decodeWallet, encodeWallet } from "./wallet.js";
/** @import {Network} from "./node.js" */

const ITEM = "demo wallet";

/** Moves a demo wallet from the URL to this tab's storage. Returns whether there was one. */
export function takeDemoKey() {
  const [, page, key] = location.hash.match(/^(.*)\?key=([\w-]+)$/) ?? [];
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
