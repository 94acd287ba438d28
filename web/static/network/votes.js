/** Lists proposals and lets administrators propose and vote. */

import { Problem } from "../lib/problems.js";
import {
  Button,
  Choices,
  Details,
  Field,
  Form,
  Page,
  Table,
  download,
  html,
  useLoad,
} from "../lib/ui.js";
import { date, dateTime, number, t } from "../lib/i18n.js";
import { proposalsFor, subjectText } from "./proposals.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Consortium} from "./members.js" */

/** @typedef {{session: Session, consortium: Consortium, reload: () => unknown}} Context */

const READINESS_BYTES_MAX = 65536;

/** @param {PageProps} props */
export default function Votes({ session }) {
  const load = useLoad(() => proposalsFor(session));
  const { proposals = [], consortium } = load.data ?? {};
  const context = { session, consortium, reload: load.reload };
  const ended = proposals.filter((each) => each.state !== "open");
  return html`<${Page}
    title=${t("network.votes.title")}
    load=${load}
    answer=${t("network.votes.answer", { count: proposals.filter((each) => each.isWaiting).length })}
  >
    ${proposals.filter((each) => each.state === "open").map((each) => html`<${Proposal} key=${each.id} found=${each} ...${context} />`)}
    ${session.wallet.kind === "administrator" ? html`<${Propose} key=${proposals.length} ...${context} />` : html`<p>${t("network.votes.administrators")}</p>`}
    ${
      ended.length > 0 &&
      html`<h2>${t("network.votes.ended")}</h2>
        <ul class="list">
          ${ended.map(
            ({ id, proposal, state, mayRecount }) =>
              html`<li>
                ${subjectText(session, proposal.subject)}<br />
                <span class="muted"
                  >${t(`network.votes.states.${state}`, { date: date(proposal.status === "approved" ? proposal.expires_ms : (proposal.decided_ms ?? proposal.expires_ms)) })}</span
                >
                ${
                  mayRecount &&
                  html`<p>${t("network.votes.recount_hint")}</p>
                    <${Recount} id=${id} ...${context} />`
                }
              </li>`,
          )}
        </ul>`
    }
  <//>`;
}

/** @param {Context & {found: {id: string, proposal: any, votes: any[], voters: number, needed: number, isWaiting: boolean, fingerprint: string | null, goods: any, parameters: any[]}}} props */
function Proposal({ session, consortium, reload, found }) {
  const { id, proposal, votes, voters, needed, isWaiting, fingerprint, goods, parameters } = found;
  const { card, type, forced, successor, loss, after_ms, at_ms } = proposal.subject;
  const keys = requiredKeys(consortium, proposal.subject);
  const { member } = session.network;
  const count = votes.filter(
    ({ side, organization }) =>
      side === "for" && consortium.members.some((each) => each.id === organization),
  ).length;
  const when = dateTime(Math.max(session.nowMs() + (after_ms ?? 0), at_ms ?? 0));
  const hasGoods =
    goods && goods.lots.length + goods.shipments_from.length + goods.shipments_to.length > 0;

  /** @param {{side: string}} values @param {FormData} all */
  async function vote({ side }, all) {
    const files = /** @type {File[]} */ (all.getAll("readiness")).filter((file) => file.name);
    const readiness = await readinessOf(session, keys, files);
    await session
      .submit([{ type: "proposal.vote", proposal: id, side, readiness }])
      .catch(async (error) => {
        // Others may have voted since the page was loaded, which made this vote the deciding one.
        if (error.code?.endsWith(".not_ready")) await reload();
        throw error;
      });
    await reload();
  }
  const save = async () =>
    download(`readiness-${member}.json`, await session.bytes("/v1/readiness"));

  const prefixes = (type === "organization.admit" ? card : proposal.subject).gs1_prefixes;

  return html`<article class="card">
    <h2>${subjectText(session, proposal.subject)}</h2>
    <p>${t(`network.effects.${type}`, { ...proposal.subject, when })}</p>
    ${parameters.length > 0 && html`<${Parameters} parameters=${parameters} />`}
    ${hasGoods && html`<p>${t("network.votes.goods")}</p>`}
    ${type === "rules.activate" && forced && html`<p><strong>${t("network.votes.forced_rules")}</strong></p>`}
    ${successor && html`<p>${t("network.votes.successor", { who: session.nameOf(successor) })}</p>`}
    ${
      loss &&
      html`<p>
          <strong>${t(successor ? "network.votes.lost_keys" : "network.votes.loss")}</strong>
        </p>
        <blockquote>${loss}</blockquote>`
    }
    ${prefixes && html`<p>${t("network.votes.prefixes", { list: prefixes.join(", ") || "–" })}</p>`}
    ${
      card &&
      html`<p>
        ${t(type === "organization.restore" ? "network.votes.restore_card" : "network.votes.card", { id: card.id, role: t(`network.members.roles.${card.role}`) })}
        <br /><code>${fingerprint}</code>
      </p>`
    }
    <p class="muted">
      ${t("network.votes.opened", { who: session.nameOf(proposal.organization), until: dateTime(proposal.expires_ms) })}
    </p>
    <p><strong>${t("network.votes.count", { count, needed, voters })}</strong></p>
    ${
      votes.length > 0 &&
      html`<ul>
        ${votes.map((each) => html`<li>${session.nameOf(each.organization)}: ${t(`network.votes.sides.${each.side}`)}</li>`)}
      </ul>`
    }
    ${
      isWaiting &&
      session.wallet.kind === "administrator" &&
      html`<${Form} submit=${t("network.votes.vote")} action=${vote}>
        <${Choices}
          name="side"
          legend=${t("network.votes.side")}
          options=${["for", "against"].map((side) => [side, t(`network.votes.sides.${side}`)])}
        />
        ${keys.size > 0 && html`<${Field} type="file" name="readiness" multiple accept=".json" label=${t("network.votes.readiness")} hint=${t("network.votes.readiness_hint")} />`}
      <//>`
    }
    ${count >= needed && keys.size === 0 && html`<${Recount} id=${id} session=${session} reload=${reload} />`}
    ${keys.has(member) && html`<div class="actions"><${Button} kind="secondary" action=${save}>${t("network.votes.save_readiness")}<//></div>`}
    <${Details}><code>${id}</code><//>
  </article>`;
}

/** @param {{parameters: {name: string, meaning: string, current: number, proposed: number}[]}} props */
function Parameters({ parameters }) {
  const titles = ["limit", "meaning", "current", "proposed"];
  const rows = parameters.map(({ name, meaning, current, proposed }) => [
    html`<code>${name}</code>`,
    html`<span lang="en">${meaning}</span>`,
    number(current),
    html`<strong>${number(proposed)}</strong>`,
  ]);
  return html`<${Table}
    titles=${titles.map((it) => t(`network.votes.columns.${it}`))}
    rows=${rows}
  />`;
}

/** @param {{id: string, session: Session, reload: () => unknown}} props */
function Recount({ id, session, reload }) {
  if (session.wallet.kind !== "administrator") return null;
  const recount = () =>
    session.submit([{ type: "proposal.recount", proposal: id, readiness: [] }]).then(reload);
  return html`<div class="actions">
    <${Button} action=${recount}>${t("network.votes.recount")}<//>
  </div>`;
}

/**
 * Returns the members whose readiness a vote on `subject` needs, with their consensus keys.
 * @param {Consortium} consortium @param {any} subject
 */
function requiredKeys({ members, validators }, { type, organization, forced }) {
  const isAsked = (/** @type {string} */ id) => {
    if (type === "validator.admit") return id === organization;
    if (type === "rules.activate") return validators.includes(id);
    return type === "validator.remove" && !forced && id !== organization && validators.includes(id);
  };
  return new Map(
    members
      .filter(({ id, node }) => node && isAsked(id))
      .map(({ id, node }) => [id, node.consensus_key]),
  );
}

/**
 * Returns the latest readiness statement of each member in `keys`. The web app contacts no other
 * host, so other nodes' statements come from files. The ledger verifies them.
 * @param {Session} session @param {Map<string, string>} keys @param {File[]} files
 */
async function readinessOf(session, keys, files) {
  const found = (await Promise.all(files.map(readinessIn))).flat();
  if (keys.has(session.network.member)) {
    const own = await session.get("/v1/readiness").catch((error) => {
      if (error.code !== "node.not_ready") throw error;
    });
    found.push(...(own?.readiness ?? []));
  }
  found.sort((a, b) => b.readiness.at_ms - a.readiness.at_ms);
  return [...keys].flatMap(
    ([member, key]) =>
      found.find(
        ({ readiness }) => readiness.member === member && readiness.consensus_key === key,
      ) ?? [],
  );
}

/** @param {File} file @returns {Promise<any[]>} */
async function readinessIn(file) {
  try {
    const { readiness } = JSON.parse(await file.slice(0, READINESS_BYTES_MAX).text());
    const isWhole = (/** @type {any} */ { readiness: { height, at_ms }, signature }) =>
      [height, at_ms].every(Number.isSafeInteger) && typeof signature === "string";
    if (!readiness.every(isWhole)) throw new SyntaxError("not a signed readiness");
    return readiness;
  } catch (cause) {
    throw new Problem("readiness.malformed", { cause });
  }
}

/**
 * The form for a new proposal. It offers only subjects that would change something.
 * @param {Context} props
 */
function Propose({ session, consortium: { members, validators, suspended }, reload }) {
  const subjects = members.flatMap(({ id: organization, node }) => {
    const isSuspended = suspended.includes(organization);
    const found = [
      { type: isSuspended ? "organization.reinstate" : "organization.suspend", organization },
    ];
    if (validators.includes(organization))
      return [
        ...found,
        ...[false, true].map((forced) => ({ type: "validator.remove", organization, forced })),
      ];
    return node && !isSuspended ? [...found, { type: "validator.admit", organization }] : found;
  });
  /** @param {{subject: string}} values */
  const open = async ({ subject }) =>
    session
      .submit([
        { type: "proposal.open", proposal: await session.newId(), subject: JSON.parse(subject) },
      ])
      .then(reload);
  return html`<h2>${t("network.votes.new")}</h2>
    <${Form} submit=${t("network.votes.propose")} action=${open}>
      <${Field}
        name="subject"
        required
        label=${t("network.votes.subject")}
        hint=${t("network.votes.subject_hint")}
        options=${[["", t("network.votes.choose")], ...subjects.map((each) => [JSON.stringify(each), subjectText(session, each)])]}
      />
    <//>`;
}
