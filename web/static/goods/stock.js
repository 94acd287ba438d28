/** Lists the stock, the fewest days of supply first. With `id`, shows one medicine. */

import { useState } from "preact/hooks";
import { Button, Field, Page, download, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { OutOfDate } from "./findings.js";
import { FIGURES, Medicine, Notices, figuresOf, isLow, keysOf, medicinesIn } from "./medicine.js";
import { SortedTable } from "./sorted-table.js";
import { lotText } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

const ROWS = 50;

/** @param {PageProps} props */
export default function Stock({ session, query: { id } }) {
  return html`<${id ? Medicine : AllStock} session=${session} id=${id} />`;
}

/** @param {{row: any, name: string}} medicine */
function lineOf({ row, name }) {
  const link = html`<strong><a href=${href("goods/stock", { id: row.id })}>${name}</a></strong>`;
  return { keys: [name, ...keysOf(row)], cells: () => [link, ...figuresOf(row)] };
}

/** @param {{session: Session}} props */
function AllStock({ session }) {
  const load = useLoad(async () => {
    const { rows, current } = await session.get("/v1/stock");
    return {
      all: medicinesIn(rows),
      current,
      notices: await session.list("/v1/notices?limit=200"),
    };
  });
  const [search, setSearch] = useState("");
  const [limit, setLimit] = useState(ROWS);
  const { all = [], notices = [] } = load.data ?? {};
  /** @param {any} goods */
  function matches({ name, code = "", group, id, subject, lot_ids = [] }) {
    const text = [name, code, group, id ?? subject, ...lot_ids.map(lotText)]
      .join(" ")
      .toLowerCase();
    return search.split(/\s+/).every((word) => text.includes(word));
  }
  const found = all.filter((each) => each.products.some(matches));
  const posted = notices.filter(matches).sort((a, b) => b.posted_ms - a.posted_ms);
  const count = all.filter((each) => isLow(each.row)).length;
  async function save() {
    download("medlock-stock.csv", await session.bytes("/v1/stock.csv"), "text/csv");
    await load.reload(); // The page then says if the file may be out of date.
  }
  return html`<${Page}
    title=${t("goods.stock.title")}
    load=${load}
    answer=${all.length ? t("goods.stock.answer", { count }) : t("goods.stock.empty")}
  >
    <${OutOfDate} answer=${load.data} />
    <div class="filter toolbar">
      <${Field}
        type="search"
        label=${t("goods.stock.search")}
        onInput=${(/** @type {any} */ event) => setSearch(event.target.value.toLowerCase())}
      />
      ${all.length > 0 && html`<${Button} kind="secondary" action=${save}>${t("goods.stock.download")}<//>`}
    </div>
    <p role="status" class="muted">${search && t("goods.stock.found", { count: found.length })}</p>
    ${
      found.length > 0 &&
      html`<div class="stock">
        <${SortedTable}
          titles=${["medicine", ...FIGURES].map((each) => t(`goods.stock.columns.${each}`))}
          rows=${found.map(lineOf)}
          limit=${limit}
        />
      </div>`
    }
    <${Notices} session=${session} notices=${posted.slice(0, limit)} reload=${load.reload} />
    ${Math.max(found.length, posted.length) > limit && html`<${Button} kind="secondary" action=${() => setLimit(2 * limit)}>${t("app.chart.more")}<//>`}
  <//>`;
}
