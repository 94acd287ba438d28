/** An administrator replaces the keys of the people who work for their organization. */

import { html } from "../lib/ui.js";
import { Principals } from "./principals.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Staff({ session }) {
  return html`<${Principals}
    session=${session}
    page="staff"
    kinds=${["administrator", "auditor", "clinician"]}
  />`;
}
