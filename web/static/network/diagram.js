/** Draws the nodes and their links, as far as this node knows them. */

import { html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Condition} from "./now.js" */

/** @typedef {ReturnType<typeof nodesOf>[0]} NetworkNode */

/** The tone of each state of a node, in the order of the ring. */
const TONES = { own: "good", connected: "good", indirect: "warning", unreachable: "bad" };
/** In drawing order, so that other links cannot hide a broken one. */
const LINK_STATES = ["unknown", "up", "down"];
/** In a larger network, only numbers fit into the diagram. */
const NAMED_NODES_MAX = 6;

/** @param {string} name @param {number} length */
const shortened = (name, length) =>
  [...name].length > length ? `${[...name].slice(0, length - 1).join("")}…` : name;

/**
 * Returns the validators and observers, with the reachable ones first.
 * @param {Session} session @param {Condition} condition
 */
export function nodesOf(session, { validators, peers, primary }) {
  const own = session.network.member;
  const members = new Set([own, ...[...validators, ...peers].map((each) => each.member)]);
  const nodes = [...members].sort().map((member, index) => {
    const validator = validators.find((each) => each.member === member);
    const { connected } = validator ?? peers.find((each) => each.member === member) ?? {};
    const isHeard = validators.some((each) => each.hears?.includes(member));
    /** @type {keyof typeof TONES} */
    const state =
      member === own ? "own" : connected ? "connected" : isHeard ? "indirect" : "unreachable";
    return {
      member,
      state,
      number: index + 1,
      name: session.nameOf(member),
      role: member === primary ? "primary" : validator ? "validator" : "observer",
      /** @type {string[] | undefined} */
      hears: validator?.hears,
    };
  });
  return Object.keys(TONES).flatMap((state) => nodes.filter((each) => each.state === state));
}

/**
 * Returns the state of a link, or null for an observer's link to another node, which no node
 * reports. A link is down if either end says so.
 * @param {NetworkNode} a @param {NetworkNode} b Comes after `a` in the ring.
 */
function linkState(a, b) {
  if (a.state === "own") return b.state === "connected" ? "up" : "down";
  if (a.role === "observer" || b.role === "observer") return null;
  const reports = [a.hears?.includes(b.member), b.hears?.includes(a.member)];
  return reports.includes(false) ? "down" : reports.includes(true) ? "up" : "unknown";
}

/** @param {{nodes: NetworkNode[]}} props */
export function Diagram({ nodes }) {
  const isNamed = nodes.length <= NAMED_NODES_MAX;
  const reached = nodes.filter((each) => TONES[each.state] === "good").length;
  // Empty places on both sides separate the nodes that are out of reach from the others.
  const gap = reached < nodes.length ? nodes.length / 12 : 0;
  const places = nodes.length + 2 * gap;
  const [ring, radius] = isNamed ? [112, 20] : [164, Math.min(14, 420 / places)];
  const points = nodes.map((_, index) => {
    const place = index - (reached - 1) / 2 + (index < reached ? 0 : gap);
    const angle = Math.PI + (2 * Math.PI * place) / places;
    return [Math.cos(angle), Math.sin(angle)].map((each) => Math.round(ring * each));
  });
  const links = nodes.flatMap((a, i) =>
    nodes
      .slice(0, i)
      .map((b, j) => ({ state: linkState(b, a), path: `M${points[i]} ${points[j]}` })),
  );
  const groups = LINK_STATES.map((state) => ({
    state,
    paths: links.filter((each) => each.state === state).map((each) => each.path),
  }));
  const box = isNamed ? "-190 -160 380 320" : "-190 -190 380 380";
  return html`<section class="card diagram" aria-label=${t("network.diagram.title")}>
    <svg
      viewBox=${box}
      class=${isNamed ? "" : "dense"}
      role="img"
      aria-label=${t("network.diagram.picture")}
    >
      ${groups.map(({ state, paths }) => html`<path class="link ${state}" d=${paths.join("")} />`)}
      ${nodes.map((node, index) => html`<${Dot} key=${node.member} point=${points[index]} ...${{ node, radius, isNamed }} />`)}
    </svg>
    <ol aria-label=${t("network.diagram.nodes")}>
      ${[...nodes.slice(reached), ...nodes.slice(0, reached)].map(
        ({ member, number, name, role, state }) =>
          html`<li key=${member} value=${number}>
            <bdi>${shortened(name, 60)}</bdi>${" "}
            ${role !== "validator" && html`<span class="badge">${t(`network.diagram.${role}`)}</span> `}
            ${state !== "connected" && html`<span class="badge ${TONES[state]}">${t(`network.now.links.${state}`)}</span>`}
          </li>`,
      )}
    </ol>
    <ul class="link-key muted" aria-label=${t("network.diagram.links")}>
      ${groups.toReversed().map(
        ({ state, paths }) =>
          html`<li>
            <svg viewBox="0 -4 28 8" aria-hidden="true">
              <path class="link ${state}" d="M0 0H28" />
            </svg>
            ${t(`network.diagram.${state}`, { count: paths.length })}
          </li>`,
      )}
    </ul>
    ${reached < nodes.length && html`<p class="muted">${t("network.diagram.out_of_reach")}</p>`}
    ${links.some((each) => !each.state) && html`<p class="muted">${t("network.diagram.observers")}</p>`}
  </section>`;
}

/** @param {{node: NetworkNode, point: number[], radius: number, isNamed: boolean}} props */
function Dot({ node: { name, number, role, state }, point: [x, y], radius, isNamed }) {
  return html`<g class="node ${role} ${TONES[state]}" transform="translate(${x} ${y})">
    <title>${name}</title>
    ${role === "primary" && html`<circle class="halo" r=${radius * 1.3} />`}
    <circle r=${radius} />
    <text font-size=${radius}>${number}</text>
    ${isNamed && html`<text class="name" y=${y < 0 ? -38 : 38}>${shortened(name, 16)}</text>`}
  </g>`;
}
