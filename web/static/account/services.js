/** Lets an administrator replace the keys of services, including the gateway. */

import { html } from "../lib/ui.js";
import { Principals } from "./principals.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Services({ session }) {
  return html`<${Principals} session=${session} page="services" kinds=${["service", "app"]} />`;
}
