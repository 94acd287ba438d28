/** Shows the node's verdict on whether a scanned pack may be dispensed. */

import { useLayoutEffect, useState } from "preact/hooks";
import { Scanner } from "../lib/scanner.js";
import { Button, Loaded, Page, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, t, time } from "../lib/i18n.js";
import { LiftHold, PlaceHold } from "./holds.js";
import { conditionText, expiryText, goodsName, verdictOn } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export default function Scan({ session, query }) {
  // Use a new object for each scan, so that rescanning the same pack sends a new request.
  const [scan, setScan] = useState(query.code ? { code: query.code } : null);
  const load = useLoad(
    async () => scan && { ...(await verdictOn(session, scan.code)), checkedMs: session.clockMs() },
    [scan],
  );
  useLayoutEffect(() => void (scan && scrollTo(0, 0)), [scan]);
  const state = load.data
    ? outcomeOf(load.data)
    : load.error
      ? "unchecked"
      : scan
        ? "checking"
        : "ready";
  return html`<${Page}
    title=${t("goods.scan.title")}
    answer=${html`<span class=${load.data && `verdict ${toneOf(load.data)}`}>${t(`goods.scan.answers.${state}`)}</span>`}
  >
    ${scan && html`<${Loaded} load=${load}>${load.data && html`<${Verdict} session=${session} verdict=${load.data} reload=${load.reload} />`}<//>`}
    <${Scanner}
      samples="packs"
      label=${t("goods.scan.code")}
      submit=${t("goods.scan.check")}
      onStart=${() => setScan(null)}
      onCode=${(/** @type {string} */ code) => setScan({ code })}
    />
  <//>`;
}

/** @param {{dispensable: boolean, current: boolean, findings: {code: string}[]}} verdict */
function outcomeOf({ dispensable, current, findings }) {
  if (dispensable) return current ? "good" : "warning";
  return findings.every(({ code }) => code === "behind") ? "behind" : "bad";
}

/** @param {any} verdict */
function toneOf(verdict) {
  const outcome = outcomeOf(verdict);
  return outcome === "behind" ? "warning" : outcome;
}

/** @param {{session: Session, verdict: any, reload: () => unknown}} props */
function Verdict({ session, verdict, reload }) {
  const [form, setForm] = useState(/** @type {any} */ (null));
  const [outcomeText, setOutcomeText] = useState("");
  /** @param {string} kind @param {any} component @param {string} subject */
  const opener = (kind, component, subject) =>
    html`<${Button}
      kind="secondary"
      action=${() => (setOutcomeText(""), setForm({ component, subject }))}
      >${t(`goods.holds.${kind}.open`)}<//
    >`;
  /** @param {string} text */
  async function finish(text) {
    await reload();
    setForm(null);
    setOutcomeText(text);
  }
  /** @type {{findings: any[], reasons: any[]}} */
  const { findings, reasons } = verdict;
  const outcome = outcomeOf(verdict);
  const recall = reasons.find((each) => each.recall)?.recall;
  return html`<section class="findings notice ${toneOf(verdict)}">
      <h2>${t("goods.scan.why")}</h2>
      ${findings.map((each) => html`<p>${sentencesOf(session, verdict, each).join(" ")}</p>`)}
      ${verdict.dispensable && html`<p>${t("goods.scan.nothing_against")}</p>`}
      ${verdict.vouched_by.map((/** @type {string} */ member) => html`<p>${t("goods.scan.vouched", { who: session.nameOf(member) })}</p>`)}
      ${verdict.dispensable && verdict.unmeasured && html`<p>${t("goods.scan.unmeasured")}</p>`}
      ${verdict.partly_held && html`<p><strong>${t("goods.scan.partly_held")}</strong></p>`}
      ${verdict.amendment && html`<p>${amendmentText(session, verdict)}</p>`}
      <h2>${t("goods.scan.next")}</h2>
      <p>
        <strong
          >${outcome === "warning" ? t("goods.scan.out_of_date") : t(`goods.scan.steps.${verdict.next_step.code}`)}</strong
        >
      </p>
      <dl class="label-facts">
        <div>
          <dt>${t("goods.scan.checked", { time: time(verdict.checkedMs) })}</dt>
          <dd>${goodsName(verdict.item)}</dd>
        </div>
        ${
          verdict.lot &&
          html`<div>
              <dt>${t("goods.scan.lot")}</dt>
              <dd>${verdict.lot}</dd>
            </div>
            <div>
              <dt>${t("goods.expiry")}</dt>
              <dd>${expiryText(verdict.expires_ms)}</dd>
            </div>`
        }
      </dl>
      <div class="actions">
        ${recall && html`<a class="button" href=${href("goods/recalls", { id: recall })}>${t("goods.scan.to_recall")}</a>`}
        ${verdict.id && html`<a class="button secondary" href=${href("goods/trace", { code: verdict.item })}>${t("goods.scan.to_trace")}</a>`}
        ${findings.some(({ code }) => code === "not_received") && session.wallet.kind !== "auditor" && html`<a class="button" href=${href("goods/deliveries")}>${t("goods.scan.to_deliveries")}</a>`}
        ${verdict.may_hold && opener("place", PlaceHold, verdict.id)}
        ${verdict.liftable.length > 0 && opener("lift", LiftHold, verdict.liftable[0])}
      </div>
    </section>
    ${form && html`<${form.component} session=${session} subject=${form.subject} finish=${finish} cancel=${() => setForm(null)} />`}
    <div role="status">${outcomeText && html`<p class="notice">${outcomeText}</p>`}</div>`;
}

/** @param {Session} session @param {any} verdict */
const amendmentText = (session, { expires_ms, amendment: { organization, reason, earlier_ms } }) =>
  t(expires_ms > earlier_ms[0] ? "goods.scan.extended" : "goods.scan.amended", {
    who: session.nameOf(organization),
    date: expiryText(expires_ms),
    reason,
  });

/** @param {Session} session @param {any} verdict @param {any} finding */
export function sentencesOf(session, verdict, { code, organization, at_ms, scanner }) {
  const values = {
    who: session.nameOf(organization),
    lot: verdict.lot ?? "–",
    date: expiryText(verdict.expires_ms),
  };
  const key = code === "not_custodian" && !organization ? "none_in_stock" : code;
  // If the scanner has garbled the code, "not registered" would be a false alarm.
  if (code === "unknown" && scanner) return [t(`goods.scan.faults.${scanner}`)];
  const sentences = [t(`goods.scan.findings.${key}`, values)];
  if (at_ms) sentences.push(t("goods.scan.recorded", { ...values, date: dateTime(at_ms) }));
  if (scanner) sentences.push(t(`goods.scan.faults.${scanner}`));
  for (const { hold, source, reason, organization, since_ms } of verdict.reasons) {
    if (hold !== code) continue;
    if (source) sentences.push(t("goods.made_from", { goods: goodsName(source) }));
    if (reason) sentences.push(t("goods.scan.reason", { reason: conditionText(reason) }));
    if (organization)
      sentences.push(
        t("goods.scan.recorded", { who: session.nameOf(organization), date: date(since_ms) }),
      );
  }
  return sentences;
}
