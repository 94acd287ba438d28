/** An administrator blocks and replaces keys: the same page for staff, devices and services. */

import { useState } from "preact/hooks";
import { encodeAction } from "../lib/actions.js";
import { rotation } from "../lib/key-replacement.js";
import { Problem } from "../lib/problems.js";
import { Choice, Details, Field, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{id: string, kind: string, name: string, leased: boolean, isGateway: boolean}} Principal */
/** @typedef {{session: Session, principal: Principal}} Props */

/**
 * Fetches a resource from the organization's gateway. Returns null on other nodes.
 * @param {Session} session @param {string} name
 */
export async function fromGateway(session, name) {
  if (session.network.member !== session.wallet.organization) return null;
  return session.get(`/v1/gateway/${name}`).catch((error) => {
    if (error.status !== 404) throw error;
    return null;
  });
}

/**
 * The key management page. `page` is the prefix of its translation keys.
 * @param {{session: Session, page: string, kinds: string[]}} props
 */
export function Principals({ session, page, kinds }) {
  const [chosen, choose] = useState("");
  return html`<${Page}
    title=${t(`account.${page}.title`)}
    answer=${(/** @type {Principal[]} */ all) => t(`account.${page}.${all.length ? "answer" : "none"}`)}
    load=${useLoad(() => othersOf(session, kinds))}
  >
    ${(/** @type {Principal[]} */ all) => {
      const principal = all.find((each) => each.id === chosen);
      return (
        all.length > 0 &&
        html` <${Field}
            label=${t(`account.${page}.which`)}
            options=${[["", t("account.principals.choose")], ...all.map(({ id, name }) => [id, name])]}
            onChange=${(/** @type {any} */ event) => choose(event.target.value)}
          />
          ${principal && html`<${Steps} key=${chosen} ...${{ session, principal }} />`}`
      );
    }}
  <//>`;
}

/** @param {Session} session @param {string[]} kinds @returns {Promise<Principal[]>} */
async function othersOf(session, kinds) {
  const [staff, known, keys] = await Promise.all([
    session.list(`/v1/organizations/${session.wallet.organization}/staff`),
    fromGateway(session, "staff-names"),
    fromGateway(session, "keys"),
  ]);
  const names = new Map(known?.names.map((/** @type {Principal} */ { id, name }) => [id, name]));
  names.set(keys?.service, t("account.services.gateway"));
  return staff
    .filter(({ id, kind }) => kinds.includes(kind) && id !== session.wallet.principal)
    .map((each) => ({
      ...each,
      name: [names.get(each.id), t(`kinds.${each.kind}`), each.id.slice(0, 8)]
        .concat(each.blocked ? t("account.principals.blocked") : [])
        .filter(Boolean)
        .join(" · "),
      isGateway: each.id === keys?.service,
    }))
    .sort((a, b) => a.name.localeCompare(b.name));
}

/** @param {Props} props */
function Steps(props) {
  const { id, kind, leased, isGateway } = props.principal;
  const Lift = leased || kind === "app" ? Unblock : NewCard;
  return html` ${isGateway ? html`<${Gateway} ...${props} />` : html`<${Block} ...${props} /><${Lift} ...${props} />`}
    <p><a href=${href("account/organization")}>${t("account.principals.organization")}</a></p>
    <${Details}><code>${id}</code><//>`;
}

/**
 * A form that is replaced by a confirmation. `name` is the prefix of its translation keys.
 * @param {{name: string, action: (values: any) => Promise<unknown>, kind?: string, children: any}} props
 */
function Step({ name, action, ...form }) {
  const [isDone, setDone] = useState(false);
  const label = (/** @type {string} */ part) => t(`account.principals.${name}.${part}`);
  const run = (/** @type {unknown} */ values) => action(values).then(() => setDone(true));
  return html`<section class="card">
    <h2>${label("title")}</h2>
    <p aria-live="polite" class=${isDone ? "notice good" : ""}>${label(isDone ? "done" : "why")}</p>
    ${!isDone && html`<${Form} submit=${label("submit")} action=${run} ...${form} />`}
  </section>`;
}

/** @param {Props} props */
function Unblock({ session, principal }) {
  const unblock = () =>
    session.submit([{ type: "principal.block", principal: principal.id, blocked: false }]);
  return html`<${Step} name="unblock" action=${unblock} />`;
}

/** @param {Props} props */
function Block({ session, principal }) {
  const block = () =>
    session.submit([{ type: "principal.block", principal: principal.id, blocked: true }]);
  return html`<${Step} name="block" kind="danger" action=${block}>
    <${Choice} label=${t("account.principals.block.sure")} name="sure" required />
  <//>`;
}

/** @param {Props} props */
function NewCard({ session, principal: { id, kind } }) {
  /** @param {{file: File}} values */
  async function accept({ file }) {
    const card = await readCard(file);
    if (card.id !== id || card.kind !== kind) throw new Problem("key_card.another");
    await session.submit([rotation(card)]).catch(async (error) => {
      if (error.code !== "key.in_use") throw error;
      // The list may be older than the block.
      const staff = await session.list(`/v1/organizations/${organization}/staff`);
      const isBlocked = staff.some((member) => member.id === id && member.blocked);
      throw isBlocked ? new Problem("key_card.blocked", error) : error;
    });
  }

  const organization = String(session.wallet.organization);
  const link = new URL(href("account/new-key", { id, kind, organization }), location.href).href;
  return html`<${Step} name="card" action=${accept}>
    <p>
      <a href=${link} target="_blank"><code>${link}</code></a>
    </p>
    <${Field} label=${t("account.principals.card.file")} name="file" type="file" required />
    <${Choice} label=${t("account.principals.card.sure")} name="sure" required />
  <//>`;
}

/**
 * Reads a card file, or the card in the output of `medlock wallet new --json`.
 * @param {File} file
 */
async function readCard(file) {
  try {
    const document = JSON.parse(await file.text());
    const card = document.card ?? document;
    if (!card.signing_key || !card.encryption_key) throw new TypeError("a key is missing");
    await encodeAction(rotation(card));
    return card;
  } catch (cause) {
    throw cause instanceof Problem ? cause : new Problem("key_card.malformed", { cause });
  }
}

/** @param {Props} props */
function Gateway({ session }) {
  const replace = async () =>
    session.submit([rotation(await session.get("/v1/gateway/keys/service", { method: "POST" }))]);
  return html`<${Step} name="gateway" action=${replace} />`;
}
