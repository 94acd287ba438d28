/** An administrator replaces the keys of devices. */

import { html } from "../lib/ui.js";
import { Principals } from "./principals.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Devices({ session }) {
  return html`<${Principals} session=${session} page="devices" kinds=${["device"]} />`;
}
