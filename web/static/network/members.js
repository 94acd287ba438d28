/** Lists the consortium's members and validators. */

import { Page, Table, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {{members: any[], validators: string[], suspended: string[]}} Consortium */

/** @param {PageProps} props */
export default function Members({ session }) {
  const load = useLoad(() => session.get("/v1/members"));
  const titles = ["member", "role", "node", "address"].map((each) => t(`network.columns.${each}`));
  return html`<${Page} title=${t("network.members.title")} load=${load} answer=${answerOf}>
    ${() =>
      html`<${Table} titles=${titles} rows=${rowsOf(load.data)} />
        <a class="button secondary" href=${href("network/votes")}
          >${t("network.members.change")}</a
        >`}
  <//>`;
}

/** @param {Consortium} consortium */
const answerOf = ({ members, validators }) =>
  t("network.members.answer", { all: members.length, count: validators.length });

/** @param {Consortium} consortium */
const rowsOf = ({ members, validators, suspended }) =>
  members.map(({ id, name, role, node }) => [
    html`<strong>${name}</strong
      >${suspended.includes(id) && html` <span class="badge bad">${t("network.members.suspended")}</span>`}`,
    t(`network.members.roles.${role}`),
    t(
      `network.members.nodes.${validators.includes(id) ? "validator" : node ? "observer" : "none"}`,
    ),
    node ? html`<code>${node.addresses.join(", ")}</code>` : "–",
  ]);
