/** Shows the files in an entry. The code that opens them is loaded only if there are any. */

import { Loaded, html, useLoad } from "../lib/ui.js";
import { filesOf } from "./attachments.js";

/** @import {FileProps} from "./attachments.js" */

/** @param {FileProps} props */
export const Files = (props) =>
  filesOf(props.resource).map((file) => html`<${LazyDocument} ...${props} file=${file} />`);

/** @param {FileProps & {file: any}} props */
export function LazyDocument(props) {
  const load = useLoad(() => import("./documents.js"));
  return html`<${Loaded} load=${load}>${() => html`<${load.data?.Document} ...${props} />`}<//>`;
}
