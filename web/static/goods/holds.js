/** Forms that place and lift the organization's own hold on an item or a lot. */

import { useLayoutEffect, useRef } from "preact/hooks";
import { Problem } from "../lib/problems.js";
import { Button, Choices, Form, Loaded, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { conditionText, goodsName, isClass } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/**
 * @typedef {{session: Session, cancel: () => void,
 *   finish: (text: string, tone?: string) => unknown}} Props
 */

const REASONS = ["damage", "temperature", "quality", "documents", "other"];

/** @param {{title: string, children: any}} props */
function Card({ title, children }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => heading.current?.focus(), []);
  return html`<section class="card">
    <h3 tabindex="-1" ref=${heading}>${title}</h3>
    ${children}
  </section>`;
}

/** @param {Props & {subject: string}} props */
export function PlaceHold({ session, subject, cancel, finish }) {
  /** @param {{reason: string}} values */
  async function place({ reason }) {
    await session.submit([{ type: "quarantine.place", subject, reason }]);
    return finish(t("goods.holds.place.done"));
  }
  return html`<${Card} title=${t("goods.holds.place.title", { goods: goodsName(subject) })}>
    <${Form} submit=${t("goods.holds.place.submit")} action=${place} cancel=${cancel}>
      <p>${t(isClass(subject) ? "goods.holds.place.lot" : "goods.holds.place.item")}</p>
      <${Choices}
        name="reason"
        legend=${t("goods.holds.place.reason")}
        options=${REASONS.map((reason) => [reason, conditionText(reason)])}
      />
    <//>
  <//>`;
}

/** @typedef {{liftable: string[], others: {kind: string, organization?: string}[], current: boolean}} Holds */

/** @param {string} kind */
const holdText = (kind) => t(`goods.holds.kinds.${kind}`);

/** Names each of the holds, and who has placed it. @param {Session} session @param {Holds} holds */
function holdsText(session, { liftable, others }) {
  const theirs = others.map(({ kind, organization }) =>
    organization ? `${holdText(kind)} (${session.nameOf(organization)})` : holdText(kind),
  );
  return [...liftable.map(holdText), ...theirs].join("; ");
}

/** A hold can be on a container or the lot, so the form names it. @param {Props & {subject: string}} props */
export function LiftHold({ session, subject, cancel, finish }) {
  /** @returns {Promise<Holds>} */
  const readHolds = () => session.get(`/v1/supply/holds?subject=${encodeURIComponent(subject)}`);
  const load = useLoad(readHolds, [subject]);

  async function lift() {
    // After a colleague's lift, this one would end the next hold, which nobody has decided.
    const present = await readHolds();
    if (!present.current || present.liftable[0] !== load.data?.liftable[0]) {
      await load.reload();
      throw new Problem("quarantine.changed");
    }
    const { organization } = session.wallet;
    await session.submit([{ type: "quarantine.lift", subject, organization }]);
    // The lift is committed, so an error must not invite a second one.
    const after = await readHolds().catch(() => null);
    if (!after?.current) return finish(t("goods.holds.lift.unsure"), "warning");
    const holds = holdsText(session, after);
    if (holds) return finish(t("goods.holds.lift.remaining", { holds }), "warning");
    return finish(t("goods.holds.lift.done"));
  }

  /** @param {Holds} holds */
  function form({ liftable: [first, ...later], ...rest }) {
    if (!first)
      return html`<p role="status">${t("goods.holds.lift.none")}</p>
        <${Button} kind="secondary" action=${() => finish("")}>${t("goods.holds.lift.close")}<//>`;
    const holds = holdsText(session, { ...rest, liftable: later });
    return html`<${Form} submit=${t("goods.holds.lift.submit")} action=${lift} cancel=${cancel}>
      <p><strong>${t("goods.holds.lift.ends", { hold: holdText(first) })}</strong></p>
      ${holds && html`<p>${t("goods.holds.lift.stays", { holds })}</p>`}
      <p>${t("goods.holds.lift.hint")}</p>
    <//>`;
  }

  return html`<${Card} title=${t("goods.holds.lift.title", { goods: goodsName(subject) })}>
    <${Loaded} load=${load}>${form}<//>
  <//>`;
}
