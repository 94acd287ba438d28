/** Finds and shows one block, or one transaction with its receipt. */

import { useState } from "preact/hooks";
import { fromBase64url } from "../lib/bytes.js";
import { decodeLoosely } from "../lib/codec.js";
import { Problem } from "../lib/problems.js";
import { Button, Loaded, Table, download, href, html, useLoad } from "../lib/ui.js";
import { dateTime, listed, number, t } from "../lib/i18n.js";
import { Findings, examine, verdict } from "../privacy/proof.js";
import { RECOVERY_VIEW } from "../privacy/verifier.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{block?: any, transaction?: any, missing?: string}} Result */

const ROWS_STEP = 50;

/** @param {string | number} find A height, block hash or transaction ID. @param {unknown} text */
export const linkTo = (find, text) =>
  html`<a href=${href("network/blocks", { find: String(find) })}>${text}</a>`;

/**
 * Looks up a height, a transaction ID or a block hash.
 * @param {Session} session @param {string} text @returns {Promise<Result>}
 */
export async function search(session, text) {
  const isHash = /^[0-9a-f]{64}$/i.test(text);
  // The page shows heights with the locale's thousands separator, so users may type one.
  if (!isHash && !/^(\d{1,15}|\d{1,3}([.,'’\s]\d{3}){1,4})$/.test(text))
    return { missing: "invalid" };
  const wanted = isHash ? text.toLowerCase() : Number(text.replace(/\D/g, ""));
  const place = isHash ? await session.get(`/v1/transactions/${wanted}`) : {};
  if (place.status === "pending") return { missing: "pending" };
  try {
    const block = await session.get(`/v1/blocks/${place.height ?? wanted}`);
    return { block, transaction: block.transactions[place.index] };
  } catch (error) {
    if (error instanceof Problem && error.status === 404) return { missing: "unknown" };
    throw error;
  }
}

/** @param {Result} result */
export function answerOfSearch({ block, transaction, missing }) {
  if (missing) return t(`network.block.missing.${missing}`);
  const { height, timestamp_ms } = block.header;
  const values = { height, when: dateTime(timestamp_ms), count: block.transactions.length };
  if (!transaction) return t("network.block.answer", values);
  return t(`network.block.${transaction.result.code === "ok" ? "applied" : "refused"}`, values);
}

/** @param {{session: Session} & Result} props */
export const Found = (props) =>
  props.block && html`<${props.transaction ? Transaction : Block} ...${props} />`;

/** @param {{facts: Record<string, unknown>}} props Values by column name. Empty ones are skipped. */
const Facts = ({ facts }) =>
  html`<dl class="card">
    ${Object.entries(facts).map(
      ([name, value]) =>
        value &&
        html`<dt>${t(`network.columns.${name}`)}</dt>
          <dd>${value}</dd>`,
    )}
  </dl>`;

/** @param {{session: Session, block: any}} props */
function Block({ session, block: { hash, header, certificate, transactions, next_validators } }) {
  const [shown, show] = useState(ROWS_STEP);
  const { view = 0, seals = [] } = certificate ?? {};
  const facts = {
    hash: html`<code>${hash}</code>`,
    parent: certificate && linkTo(header.height - 1, html`<code>${header.parent_hash}</code>`),
    proposer: certificate && session.nameOf(header.proposer),
    signers: listed(seals.map((/** @type {any} */ each) => session.nameOf(each.validator))),
  };
  const rows = /** @type {any[]} */ (transactions)
    .slice(0, shown)
    .map((each) => [
      linkTo(each.id, html`<code>${each.id.slice(0, 16)}…</code>`),
      actionsOf(each),
      resultOf(each),
    ]);
  const titles = ["transaction", "actions", "result"].map((each) => t(`network.columns.${each}`));
  return html`
    ${view > 0 && html`<p>${view === RECOVERY_VIEW ? t("network.blocks.recovery") : t("network.blocks.attempts", { attempts: view + 1 })}</p>`}
    ${certificate && next_validators && html`<p>${t("network.blocks.new_voters")}</p>`}
    ${rows.length > 0 && html`<${Table} titles=${titles} rows=${rows} />`}
    ${shown < transactions.length && html`<${Button} kind="secondary" action=${() => show(shown + ROWS_STEP)}>${t("network.block.more")}<//>`}
    <${Facts} facts=${facts} />
  `;
}

/** Lists a transaction's action types, each with its count. @param {any} entry */
function actionsOf({ transaction }) {
  // `decode` refuses valid actions with very large integers, which would let a sender hide a block.
  /** @type {Uint8Array[]} */
  const actions = decodeLoosely(fromBase64url(transaction.body))[3];
  const types = actions.map((raw) => decodeLoosely(raw)[0]);
  return [...new Set(types)].map((type) => {
    const count = types.filter((each) => each === type).length;
    return html`<div><code>${type}</code>${count > 1 && ` × ${number(count)}`}</div>`;
  });
}

/** @param {any} entry */
const resultOf = ({ result: { code, field } }) =>
  code === "ok"
    ? html`<span class="badge good">${t("network.block.ok")}</span>`
    : html`<span class="badge warning">${t("network.block.rejected")}</span>${" "}
        <code>${code} ${field}</code>`;

/** @param {{session: Session, block: any, transaction: any}} props */
function Transaction({ session, block: { header }, transaction }) {
  const { id } = transaction;
  const receipt = useLoad(async () =>
    fromBase64url((await session.get(`/v1/receipts/${id}`)).receipt),
  );
  const facts = {
    transaction: html`<code>${id}</code>`,
    height: linkTo(header.height, t("network.blocks.block", header)),
    actions: actionsOf(transaction),
    result: resultOf(transaction),
  };
  return html`<${Facts} facts=${facts} />
    <h2>${t("network.block.receipt")}</h2>
    <${Loaded} load=${receipt}>
      ${(/** @type {Uint8Array<ArrayBuffer>} */ raw) =>
        html`<${Button} action=${() => download(`${id}.receipt`, raw)}
            >${t("network.block.download")}<//
          >
          <${Verification} session=${session} id=${id} file=${new Blob([raw])} />`}
    <//>
    ${session.wallet.kind === "administrator" && html`<p><a href=${href("privacy/proof")}>${t("network.block.own_check")}</a></p>`}`;
}

/** Verifies a receipt on this device. @param {{session: Session, id: string, file: Blob}} props */
function Verification({ session, id, file }) {
  const load = useLoad(async () => {
    const proof = await examine(session, file);
    // A genuine receipt for another transaction proves nothing about this one.
    if (proof.receipt?.id !== id) throw new Problem("proof.other_transaction");
    return proof;
  });
  return html`<${Loaded} load=${load}>
    ${(/** @type {any} */ proof) =>
      html`<p role="status"><strong>${verdict(proof)}</strong></p>
        <${Findings} session=${session} proof=${proof} />`}
  <//>`;
}
