/** The links of `medlock testnet`, which have a demo person's wallet in their fragment. */

import { base64url, fromBase64url } from "./bytes.js";
import { Problem } from "./problems.js";
import { Session } from "./session.js";
import { decodeWallet, encodeWallet } from "./wallet.js";
/** @import {Network} from "./node.js" */

const ITEM = "demo wallet";

/** Moves the wallet from the address to the storage of this tab; true if there was one. */
export function takeDemoKey() {
  const [, page, key] = location.hash.match(/^(.*)\?key=([\w-]+)$/) ?? [];
  if (!key) return false;
  sessionStorage.setItem(ITEM, key);
  history.replaceState(null, "", page);
  return true;
}

/** The session of this tab's demo person, if it has one. @param {Network} network */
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
