/** Forms that place and lift the organization's own hold on an item or a lot. */

import { useLayoutEffect, useRef } from "preact/hooks";
import { Choices, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { conditionText, goodsName, isClass } from "./wording.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{session: Session, cancel: () => void, finish: (text: string) => unknown}} Props */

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

/** A hold can be on a container or the lot, so the form names it. @param {Props & {subject: string}} props */
export function LiftHold({ session, subject, cancel, finish }) {
  async function lift() {
    const { organization } = session.wallet;
    await session.submit([{ type: "quarantine.lift", subject, organization }]);
    return finish(t("goods.holds.lift.done"));
  }
  return html`<${Card} title=${t("goods.holds.lift.title", { goods: goodsName(subject) })}>
    <${Form} submit=${t("goods.holds.lift.submit")} action=${lift} cancel=${cancel}>
      <p>${t("goods.holds.lift.hint")}</p>
    <//>
  <//>`;
}
