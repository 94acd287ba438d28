/** Describes recent blocks, newest first. */

import { Details, Page, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, listed, t } from "../lib/i18n.js";
import { RECOVERY_VIEW } from "../privacy/verifier.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Blocks({ session, query: { from } }) {
  const load = useLoad(() =>
    session.get(`/v1/blocks?${new URLSearchParams({ order: "newest", ...(from && { from }) })}`),
  );
  return html`<${Page} title=${t("network.blocks.title")} load=${load} answer=${answerOf}>
    ${(/** @type {{items: any[], next: number | null}} */ { items: blocks, next }) =>
      html` <ol class="list">
          ${blocks.map((block) => html`<${Block} session=${session} block=${block} />`)}
        </ol>
        <div class="actions">
          ${next !== null && html`<a class="button secondary" href=${href("network/blocks", { from: String(next) })}>${t("network.blocks.earlier")}</a>`}
          ${from && html`<a class="button secondary" href=${href("network/blocks")}>${t("network.blocks.newest")}</a>`}
        </div>`}
  <//>`;
}

/** @param {{items: any[]}} page */
function answerOf({ items: blocks }) {
  return t("network.blocks.answer", {
    count: blocks.reduce((sum, each) => sum + each.transactions, 0),
    rejected: blocks.flatMap((each) => each.rejected).reduce((sum, each) => sum + each.count, 0),
    since: dateTime(blocks.at(-1).header.timestamp_ms),
    height: blocks[0].header.height,
  });
}

/** @param {{session: Session, block: {hash: string, header: any, view: number, signers: string[], transactions: number, rejected: any[]}}} props */
function Block({ session, block: { hash, header, view, signers, transactions, rejected } }) {
  const values = {
    count: transactions,
    who: session.nameOf(header.proposer),
    signers: listed(signers.map((each) => session.nameOf(each))),
  };
  return html`<li>
    <strong>${t("network.blocks.block", header)}</strong>${" "}
    <span class="muted"
      >${date(header.timestamp_ms, { dateStyle: "medium", timeStyle: "medium" })}</span
    >
    <p>${t(header.height ? "network.blocks.proposed" : "network.blocks.genesis", values)}</p>
    ${view > 0 && html`<p>${view === RECOVERY_VIEW ? t("network.blocks.recovery") : t("network.blocks.attempts", { attempts: view + 1 })}</p>`}
    ${header.height > 0 && header.validators_hash !== header.next_validators_hash && html`<p>${t("network.blocks.new_voters")}</p>`}
    ${rejected.map((each) => html`<p><span class="badge warning">${t("network.blocks.rejected", each)}</span> <code>${each.code}</code></p>`)}
    <${Details}><code>${hash}</code><//>
  </li>`;
}
