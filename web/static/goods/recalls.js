/** Lists recalls, with those awaiting a response first. With `id`, shows one recall. */

import { Details, Page, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { NewRecall, mayRecall } from "./recall-forms.js";
import { Recall, headline } from "./recall.js";
import { goodsName } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Recalls({ session, query: { id } }) {
  return html`<${id ? Recall : AllRecalls} session=${session} id=${id} />`;
}

/** @param {{session: Session}} props */
function AllRecalls({ session }) {
  const load = useLoad(() => recallsFor(session));
  const within = (/** @type {string[]} */ ...states) =>
    states.flatMap((state) => load.data?.filter((each) => each.state === state) ?? []);
  const card = (/** @type {any} */ { id, recall, state }) =>
    html`<article class="card">
      <h2>
        <a href=${href("goods/recalls", { id })}
          >${recall.scope.map(goodsName).join(", ")}${recall.named > recall.scope.length && ", …"}</a
        >
      </h2>
      <p>${headline(session, recall)}</p>
      <p>
        <span class="badge ${state === "waiting" ? "bad" : ""}"
          >${t(`goods.recalls.states.${state}`)}</span
        >
      </p>
    </article>`;
  return html`<${Page}
    title=${t("goods.recalls.title")}
    load=${load}
    answer=${t("goods.recalls.answer", { count: within("waiting").length })}
  >
    ${within("waiting", "answered", "others").map(card)}
    ${within("closed").length > 0 && html`<${Details} summary=${t("goods.recalls.closed")}>${within("closed").map(card)}<//>`}
    ${mayRecall(session) && html`<${NewRecall} session=${session} />`}
  <//>`;
}

/**
 * Returns all recalls, newest first, each with its status for this organization.
 * @param {Session} session
 */
async function recallsFor(session) {
  const recalls = await session.list("/v1/recalls?limit=200");
  for (const each of recalls) {
    each.state = each.recall.closed_ms === null ? await stateOf(session, each.id) : "closed";
  }
  return recalls.sort((a, b) => b.recall.opened_ms - a.recall.opened_ms);
}

/** @param {Session} session @param {string} id */
async function stateOf(session, id) {
  /** @type {{progress: any[]}} */
  const { progress } = await session.get(`/v1/recalls/${id}`);
  const own = progress.find((each) => each.organization === session.wallet.organization);
  if (!own) return "others";
  return own.awaited ? "waiting" : "answered";
}
