/** Shows the network's health from this node's perspective, with the output of `why-stalled`. */

import { Loaded, Page, Table, html, useLoad } from "../lib/ui.js";
import { listed, number, relative, t } from "../lib/i18n.js";
import { isUnreachable } from "../lib/node.js";
import { Activity } from "./activity.js";
import { Diagram, nodesOf } from "./diagram.js";
import { Reasons } from "./reasons.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {{quorum: number, primary: string, reasons: any[], statements: any[], validators: any[], peers: any[]}} Condition */

/** A partition must appear within two seconds. The node serves this request from memory. */
const CONDITION_EVERY_MS = 500;
const HISTORY_EVERY_MS = 2000;
const BLOCKS_SHOWN = 40;
const NAMES_MAX = 3;
const STOPPED = ["quorum.out_of_reach", "quorum.recovered", "transactions.stalled"];
/** A node that hangs must not leave "the network works" on the screen for long. */
const TIMEOUT_MS = 5000;

/** @param {PageProps} props */
export default function Now({ session }) {
  const load = useLoad(() => conditionOf(session), [], CONDITION_EVERY_MS);
  const answer = isUnreachable(load.error)
    ? html`<span class="verdict bad">${t("network.now.silent", session.network)}</span>`
    : load.data && answerOf(session, load.data);
  return html`<${Page} title=${t("network.now.title")} answer=${answer}>
    <${Loaded} load=${load}><${Parts} session=${session} condition=${load.data} /><//>
  <//>`;
}

/** @param {Session} session @param {string} path */
const poll = (session, path) => session.get(path, { signal: AbortSignal.timeout(TIMEOUT_MS) });

/** @param {Session} session */
async function conditionOf(session) {
  const [stall, peers] = await Promise.all(
    ["/v1/consensus", "/v1/peers"].map((path) => poll(session, path)),
  );
  return { ...stall, ...peers };
}

/**
 * Summarizes the health without times or heights, since screen readers announce each change.
 * @param {Session} session @param {Condition} condition
 */
function answerOf(session, condition) {
  const { reasons } = condition;
  const absent = nodesOf(session, condition)
    .filter((each) => !["own", "connected"].includes(each.state))
    .map((each) => each.name);
  const [tone, text] = reasons.some((each) => STOPPED.includes(each.code))
    ? ["bad", t("network.now.stopped")]
    : reasons.length
      ? ["warning", t("network.now.troubled")]
      : [
          absent.length ? "warning" : "good",
          t("network.now.works", { count: absent.length, who: listed(absent) }),
        ];
  return html`<span class="verdict ${tone}">${text}</span>`;
}

/**
 * Loads the history itself, so that none is left over after the node was unreachable.
 * @param {{session: Session, condition: Condition}} props
 */
function Parts({ session, condition }) {
  const [latest, activity] = [`/v1/blocks?order=newest&limit=${BLOCKS_SHOWN}`, "/v1/activity"].map(
    (path) => useLoad(() => poll(session, path), [], HISTORY_EVERY_MS),
  );
  /** @type {any[]} */
  const blocks = latest.data?.items ?? [];
  const { quorum, reasons, statements, validators, peers } = condition;
  const reached = validators.filter((each) => each.connected).length;
  const newest = blocks[0]?.header;
  const signed = blocks.filter((each) => each.signers.length).reverse();
  const rows = validators.map((validator) => [
    html`<strong>${session.nameOf(validator.member)}</strong>`,
    linkOf(session, validator, peers),
    hearsText(session, validator, validators),
    validator.height === null ? "–" : number(validator.height),
    html`<${Marks} member=${validator.member} blocks=${signed} />`,
  ]);
  return html`
    <p>
      ${t("network.now.seen", { who: session.network.name, reached, all: validators.length, quorum })}${" "}
      ${newest && t("network.now.newest", { height: newest.height, ago: relative(newest.timestamp_ms) })}
    </p>
    <${Diagram} nodes=${nodesOf(session, condition)} />
    <${Reasons} reasons=${reasons} />
    <${Activity} load=${activity} />
    <h2 id="explanation">${t("network.now.explanation")}</h2>
    <ul aria-labelledby="explanation">
      ${statements.map(({ code, values }) => html`<li>${t(`network.statements.${code}`, values)}</li>`)}
    </ul>
    <h2>${t("network.now.voters")}</h2>
    <${Table}
      rows=${rows}
      titles=${["member", "link", "hears", "height", "signed"].map((each) => t(`network.columns.${each}`))}
    />
    <p class="muted">${t("network.now.legend")}</p>
  `;
}

/** @param {Session} session @param {any} validator @param {any[]} peers */
function linkOf(session, { member, connected }, peers) {
  if (member === session.network.member) return t("network.now.links.own");
  const peer = peers.find((each) => each.member === member);
  const state = connected ? "connected" : peer?.cut ? "cut" : "unreachable";
  return html`<span class="badge ${connected ? "good" : "bad"}"
      >${t(`network.now.links.${state}`)}</span
    >
    ${connected && peer?.round_trip_ms > 0 && html` <span class="muted">${number(Math.ceil(peer.round_trip_ms))} ms</span>`}`;
}

/** @param {Session} session @param {any} validator @param {any[]} validators */
function hearsText(session, { member, hears }, validators) {
  if (!hears) return t("network.now.hears_unknown");
  const others = validators.map((each) => each.member).filter((each) => each !== member);
  const heard = others.filter((each) => hears.includes(each)).map((each) => session.nameOf(each));
  if (heard.length === others.length) return t("network.now.hears_all");
  if (heard.length > NAMES_MAX)
    return t("network.now.hears_some", { count: heard.length, all: others.length });
  return t("network.now.hears", { count: heard.length, who: listed(heard) });
}

/** Shows one mark per block, oldest first. @param {{member: string, blocks: any[]}} props */
function Marks({ member, blocks }) {
  const count = blocks.filter((each) => each.signers.includes(member)).length;
  return html`<div class="marks" aria-hidden="true">
      ${blocks.map(({ header, signers }) => html`<i class=${header.proposer === member ? "proposed" : signers.includes(member) ? "signed" : ""} />`)}
    </div>
    <span class="muted">${t("network.now.signed", { count, all: blocks.length })}</span>`;
}
