/** The block explorer: a table of blocks, newest first, and a search for one block or transaction. */

import { Field, Form, Page, Table, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, number, t } from "../lib/i18n.js";
import { Found, answerOfSearch, linkTo, search } from "./block.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Blocks({ session, query: { from, find } }) {
  const load = useLoad(() =>
    find
      ? search(session, find)
      : session.get(
          `/v1/blocks?${new URLSearchParams({ order: "newest", ...(from && { from }) })}`,
        ),
  );
  /** @param {Record<string, string>} values */
  function submit({ find: text }) {
    if (text.trim() === find) return load.reload();
    location.hash = href("network/blocks", { find: text.trim() });
  }
  return html`<${Page}
    title=${t("network.blocks.title")}
    load=${load}
    answer=${find ? answerOfSearch : answerOf}
  >
    ${(/** @type {any} */ data) =>
      html`<div class="filter">
          <${Form} submit=${t("network.blocks.search")} action=${submit}>
            <${Field} name="find" label=${t("network.blocks.find")} defaultValue=${find} required />
          <//>
        </div>
        ${find ? html`<${Found} session=${session} ...${data} />` : html`<${Summaries} session=${session} blocks=${data.items} />`}
        <div class="actions">
          ${!find && data.next !== null && html`<a class="button secondary" href=${href("network/blocks", { from: String(data.next) })}>${t("network.blocks.earlier")}</a>`}
          ${(from || find) && html`<a class="button secondary" href=${href("network/blocks")}>${t("network.blocks.newest")}</a>`}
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

/** @param {{session: Session, blocks: any[]}} props */
function Summaries({ session, blocks }) {
  const rows = blocks.map(({ header, transactions, rejected }) => [
    linkTo(header.height, t("network.blocks.block", header)),
    date(header.timestamp_ms, { dateStyle: "medium", timeStyle: "medium" }),
    header.height ? session.nameOf(header.proposer) : t("network.blocks.genesis"),
    html`${number(transactions)}
    ${rejected.map((/** @type {any} */ each) => html` <span class="badge warning">${t("network.blocks.rejected", each)}</span> <code>${each.code}</code>`)}`,
  ]);
  const titles = ["height", "time", "proposer", "transactions"];
  return html`<${Table}
    rows=${rows}
    titles=${titles.map((each) => t(`network.columns.${each}`))}
  />`;
}
