/** Says in everyday words what does not add up about an event, and what to do next. */

import { explain } from "../lib/problems.js";
import { html } from "../lib/ui.js";
import { hasText, t } from "../lib/i18n.js";
import { goodsText } from "./wording.js";
/** @import {Problem} from "../lib/problems.js" */

/** @param {string} code */
export const isFinding = (code) => hasText(`goods.findings.${code}`);

/** Returns whether the event with this problem is on the ledger. @param {Problem} problem */
export const isRecorded = ({ document }) => Boolean(document.eventNumber);

/**
 * The advice is for the event's own organization, so others see only what is wrong.
 * @param {{code: string, isOwn?: boolean}} props
 */
export function Finding({ code, isOwn = true }) {
  const key = `goods.findings.${isFinding(code) ? code : "other"}`;
  return html`<p>
    ${t(`${key}.what`, { code })}${isOwn && html`${" "}<strong>${t(`${key}.next`)}</strong>`}
  </p>`;
}

/**
 * The problems with the events of a capture. `amounts` says how much of a lot they are about.
 * @param {{problems: Problem[], amounts?: Record<string, string>}} props
 */
export const Findings = ({ problems, amounts = {} }) =>
  problems.map((problem) => {
    const { code, document } = problem;
    const state = t(isRecorded(problem) ? "goods.capture.recorded" : "goods.capture.refused");
    return html`<div class="notice warning">
      <p>${document.goods && `${goodsText(document.goods, amounts[document.goods])}: `}${state}</p>
      ${isFinding(code) ? html`<${Finding} code=${code} />` : html`<p>${explain(problem).sentences}</p>`}
    </div>`;
  });

/** Warns that the node's answer may lack the latest events. @param {{answer: any}} props */
export const OutOfDate = ({ answer }) =>
  answer?.current === false && html`<p class="notice warning">${t("goods.out_of_date")}</p>`;
