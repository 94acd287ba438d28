/** Verifies a receipt or a chain export in the browser. */

import { useState } from "preact/hooks";
import { decodeAction } from "../lib/actions.js";
import { hex } from "../lib/bytes.js";
import { Problem, explain } from "../lib/problems.js";
import { Button, Details, Field, Page, download, html, useLoad } from "../lib/ui.js";
import { dateTime, listed, t } from "../lib/i18n.js";
import { confirms, readCheckpoint, readGenesis, readHistory, verifyFile } from "./verifier.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Block} from "./verifier.js" */

/** @typedef {Awaited<ReturnType<typeof examine>>} Proof */

/** @param {PageProps} props */
export default function ProofPage({ session }) {
  const [file, setFile] = useState(/** @type {File | undefined} */ (undefined));
  const [genesis, setGenesis] = useState(/** @type {File | undefined} */ (undefined));
  const [checkpoint, setCheckpoint] = useState(/** @type {File | undefined} */ (undefined));
  const [history, setHistory] = useState(/** @type {File | undefined} */ (undefined));
  const [progress, setProgress] = useState(0);
  const { data: proof, error } = useLoad(async () => {
    setProgress(0);
    return file && examine(session, file, { genesis, checkpoint, history }, setProgress);
  }, [file, genesis, checkpoint, history]);
  const waiting = file ? t("privacy.proof.checking") : t("privacy.proof.answer");

  return html`<${Page}
    title=${t("privacy.proof.title")}
    answer=${error ? explain(error).sentences : proof ? verdict(proof) : waiting}
  >
    ${error && html`<${Details}><code lang="en">${explain(error).details}</code><//>`}
    ${file && !proof && !error && html`<progress aria-label=${waiting} value=${progress} />`}
    ${proof && html`<${Findings} session=${session} proof=${proof} isOwnGenesis=${Boolean(genesis)} />`}
    <div class="no-print">
      <${Field}
        type="file"
        class="drop"
        label=${t("privacy.proof.file")}
        hint=${t("privacy.proof.file_hint")}
        onChange=${(/** @type {any} */ event) => setFile(event.target.files[0])}
      />
      <${Field}
        type="file"
        label=${t("privacy.proof.genesis")}
        hint=${t("privacy.proof.genesis_hint")}
        onChange=${(/** @type {any} */ event) => setGenesis(event.target.files[0])}
      />
      <${Field}
        type="file"
        label=${t("privacy.proof.checkpoint")}
        hint=${t("privacy.proof.checkpoint_hint")}
        onChange=${(/** @type {any} */ event) => setCheckpoint(event.target.files[0])}
      />
      <${Field}
        type="file"
        label=${t("privacy.proof.history")}
        hint=${t("privacy.proof.history_hint")}
        onChange=${(/** @type {any} */ event) => setHistory(event.target.files[0])}
      />
    </div>
  <//>`;
}

/**
 * Verifies a receipt or export, by default against the node's genesis file. Throws a `Problem` if
 * it is invalid.
 * @param {Session} session @param {Blob} file
 * @param {{genesis?: File, checkpoint?: File, history?: File}} own The files that the user chose.
 * @param {(share: number) => void} onProgress
 */
export async function examine(session, file, own = {}, onProgress = () => {}) {
  const genesis = await readGenesis(own.genesis ?? new Blob([await session.bytes("/v1/genesis")]));
  /** @type {Awaited<ReturnType<typeof readCheckpoint>>} */
  const checkpoint = own.checkpoint ? await readCheckpoint(own.checkpoint, genesis) : [];
  const verified = await verifyFile(file, genesis, onProgress, checkpoint);
  const isOurs = genesis.hash === session.network.genesis_hash;
  const [height, at] = [verified.block.height, checkpoint.at(-1)?.height ?? 0];
  const shouldFetch = isOurs && height < at && !own.history;
  const fetched = shouldFetch ? await fetchHistory(session, height, at) : undefined;
  const history = own.history ?? (fetched && new Blob([fetched]));
  const isConfirmed = await confirms(checkpoint, verified, history && (await readHistory(history)));
  const link = { isCovered: height <= at, isConfirmed, fetched };
  const isOnNode = isOurs && (await nodeHas(session, verified.block));
  // A receipt is still valid if it contains actions from a newer software version.
  const actions = await Promise.all(
    (verified.receipt?.actions ?? []).map((raw) => decodeAction(raw).catch(() => hex(raw))),
  );
  const statements = (checkpoint.statements ?? []).map((it) => `${it.height}:${hex(it.hash)}`);
  return { ...verified, genesis, isOurs, isOnNode, link, actions, statements };
}

/**
 * Returns the node's proof that block `height` precedes block `at`. If the node is unreachable or
 * behind, there is none, and the page says what it could not check.
 * @param {Session} session @param {number} height @param {number} at
 */
const fetchHistory = (session, height, at) =>
  session.bytes(`/v1/history/${height}?at=${at}`).catch(() => undefined);

/**
 * Compares a block with the node's, and throws a `Problem` if they differ. Former validators could
 * use their old keys to sign a second history.
 * @param {Session} session @param {Block} block
 */
async function nodeHas(session, { height, hash }) {
  const page = await session.get(`/v1/blocks?from=${height}&limit=1`).catch(() => null);
  const known = page?.items[0];
  if (known?.header.height !== height) return false;
  if (known.hash !== hex(hash)) throw new Problem("proof.other_history");
  return true;
}

/** @param {Proof} proof */
export function verdict({ block, receipt }) {
  const values = { when: dateTime(block.timeMs), height: block.height };
  if (!receipt) return t("privacy.proof.valid_chain", values);
  return receipt.result === "ok"
    ? t("privacy.proof.valid", values)
    : t("privacy.proof.valid_refused", values);
}

/** @param {{session: Session, proof: Proof, isOwnGenesis?: boolean}} props */
export function Findings({ session, proof, isOwnGenesis }) {
  const { block, changes, receipt, chain, genesis, isOurs, isOnNode, link, actions } = proof;
  const { fetched } = link;
  const names = listed(block.signers.map((each) => (isOurs ? session.nameOf(each) : each)));
  const details = {
    genesis: genesis.hash,
    block: hex(block.hash),
    transaction: receipt && { ...receipt, actions },
  };
  return html`
    ${!isOurs && html`<p class="notice warning">${t("privacy.proof.foreign")}</p>`}
    <section class="notice good">
      <h2>${t("privacy.proof.checked")}</h2>
      <ul>
        <li>${chain ? t("privacy.proof.blocks", chain) : t("privacy.proof.included")}</li>
        <li>${t("privacy.proof.signers", { ...block, names, count: block.signers.length })}</li>
        <li>${t("privacy.proof.changes", { count: changes })}</li>
        ${link.isConfirmed && html`<li>${t("privacy.proof.confirmed")}</li>`}
        ${link.isCovered && html`<li>${t("privacy.proof.in_checkpoint")}</li>`}
        ${isOnNode && html`<li>${t("privacy.proof.on_node", session.network)}</li>`}
      </ul>
      ${fetched && html`<${Button} action=${() => download(`history-${block.height}.json`, fetched)}>${t("privacy.proof.save_history")}<//>`}
      <${Details}><pre class="document" lang="en">${JSON.stringify(details, null, 2)}</pre><//>
    </section>
    <section class="card">
      <h2>${t("privacy.proof.unchecked")}</h2>
      <ul>
        <li>${t("privacy.proof.rules")} <code lang="en">medlock chain verify</code></li>
        <li>${chain ? t("privacy.proof.later_blocks") : t("privacy.proof.later")}</li>
        ${!link.isCovered && html`<li>${t("privacy.proof.maybe_replaced")}</li>`}
        ${link.isCovered && !link.isConfirmed && html`<li>${t("privacy.proof.unconfirmed")}</li>`}
        ${proof.statements.map(
          (each) => html`<li>${t("privacy.proof.statement")} <code>${each}</code></li>`,
        )}
        ${!isOnNode && html`<li>${t("privacy.proof.not_on_node")}</li>`}
        ${!isOwnGenesis && html`<li>${t("privacy.proof.node_genesis", session.network)}</li>`}
      </ul>
    </section>
  `;
}
