/** The page that an invitation code opens, where this device creates keys and co-signs. */

import { useState } from "preact/hooks";
import { base64url, fromHex } from "../lib/bytes.js";
import {
  DRAFT_VALIDITY_MS_MAX,
  Fingerprint,
  cosigning,
  fits,
  useCosigning,
} from "../lib/cosigning.js";
import { keptWallets } from "../lib/device.js";
import { cardOf } from "../lib/key-replacement.js";
import { invitingNode, request } from "../lib/node.js";
import { Problem } from "../lib/problems.js";
import { Scanner } from "../lib/scanner.js";
import { approve, checkReached, encodeBody } from "../lib/transactions.js";
import { Button, Failure, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { newWallet } from "../lib/wallet.js";
import { date, listed, t } from "../lib/i18n.js";
import { owned } from "../lib/ownership.js";
import { useApproval } from "./approval.js";
import { Unlock } from "./confirm.js";
import { KeepForm } from "./keep-form.js";
import { StorageWarning } from "./reminder.js";
import { Sheet } from "./sheet.js";
import SignIn from "./sign-in.js";
/** @import {Card, Cosigning} from "../lib/cosigning.js" */
/** @import {Entry, Invited, KeptWallet} from "../lib/device.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Wallet} from "../lib/wallet.js" */

/** @typedef {{opened: Cosigning, wallet: Wallet, card: Card}} Offer New keys and their invitation. */
/** @typedef {{invited: Invited, kept?: KeptWallet}} Signed */
/** @typedef {NonNullable<Cosigning["draft"]>} Draft */

/** @param {PageProps} props */
export default function Join(props) {
  /** @param {string} text */
  function open(text) {
    const code = text.match(/(?:^|code=)([0-9a-f]{32})$/)?.[1];
    if (!code) throw new Problem("cosigning.unknown");
    const node = new URLSearchParams(text.split("?")[1]).get("node");
    location.assign(href("account/join", { ...(node && { node }), code }));
  }

  if (props.query.code) return html`<${Resume} ...${props} />`;
  return html`<${Page} title=${t("account.join.title")} answer=${t("account.join.no_code")}>
    <${Scanner}
      label=${t("account.join.code")}
      submit=${t("account.join.continue")}
      onCode=${open}
    />
  <//>`;
}

/** Continues with the saved key if this device has already agreed. @param {PageProps} props */
function Resume(props) {
  const [signed, setSigned] = useState(/** @type {Signed | null} */ (null));
  const saved = useLoad(keptWallets);
  const entry = saved.data?.find(({ invited }) => invited?.code === props.query.code);
  if (signed) return html`<${Finish} ...${props} ...${signed} />`;
  if (entry) return html`<${Finish} ...${props} invited=${entry.invited} entry=${entry} />`;
  if (!saved.data) return html`<${Page} title=${t("account.join.title")} load=${saved} />`;
  return html`<${Steps} ...${props} signed=${setSigned} />`;
}

/** @param {PageProps & {signed: (signed: Signed) => void}} props */
function Steps(props) {
  const { data, error } = useCosigning(props.query.code);
  const [offer, setOffer] = useState(/** @type {Offer | null} */ (null));
  const title = t("account.join.title");
  if (error) return html`<${Stopped} error=${error} />`;
  if (!data) return html`<${Page} title=${title} load=${{}} />`;
  if (!offer) return html`<${Start} ...${props} opened=${data} offered=${setOffer} />`;
  if (!data.draft)
    return html`<${Page}
      title=${t("account.join.compare_title")}
      answer=${t("account.join.compare")}
    >
      <${Fingerprint} card=${offer.card} />
    <//>`;
  return html`<${Agree} ...${props} offer=${offer} first=${data.draft} />`;
}

/** @param {{error: unknown}} props */
const Stopped = ({ error }) =>
  html`<${Page} title=${t("account.join.title")} answer=${t("account.join.stopped")}
    ><${Failure} error=${error}
  /><//>`;

/** @param {PageProps & {opened: Cosigning, offered: (offer: Offer) => void}} props */
function Start({ opened, offered, ...props }) {
  const [hasKey, setHasKey] = useState(false);
  const isProxy = opened.purpose === "proxy.appoint";
  const [fresh] = useState(() =>
    isProxy ? newWallet("proxy") : newWallet("patient", null, opened.patient),
  );
  const own = isProxy && props.session?.wallet.organization === null && props.session.wallet;

  async function offer() {
    const wallet = own || fresh;
    const card = await cardOf(wallet);
    // A new proxy's ID belongs to the key with which they co-sign.
    if (isProxy && !own) card.id = wallet.principal = await owned(card.id, card.signing_key);
    // An unsaved key does not survive a reload, and the code accepts no second one.
    if (!own && sessionStorage.getItem("offered") === opened.code)
      throw new Problem("invitation.reloaded");
    await cosigning(opened.code, "card", card);
    sessionStorage.setItem("offered", opened.code);
    offered({ opened, wallet, card });
  }

  if (hasKey && !props.session) return html`<${SignIn} ...${props} />`;
  return html`<${Page}
    title=${t("account.join.title")}
    answer=${t(`account.join.for.${opened.purpose}`, opened)}
  >
    <p>${t("account.join.private")}</p>
    ${!own && html`<${StorageWarning} advice="before" />`}
    <div class="actions">
      <${Button} action=${offer}>${own ? t("account.join.use") : t("account.join.make")}<//>
      ${isProxy && !props.session && html`<${Button} kind="secondary" action=${() => setHasKey(true)}>${t("account.join.have")}<//>`}
    </div>
  <//>`;
}

/** @param {PageProps & {offer: Offer, first: Draft, signed: (signed: Signed) => void}} props */
function Agree({ session, network, offer: { opened, wallet, card }, first, signed }) {
  // Freeze the action that is shown, so that the node cannot swap it before it is signed.
  const [{ nonce, valid_until_ms, action }] = useState(first);
  const timely = useLoad(async () => {
    const path = `/v1/cosignings/${opened.code}/time`;
    const prove = async () => (await request(path, {}, invitingNode())).json();
    await checkReached(valid_until_ms - DRAFT_VALIDITY_MS_MAX, network.genesis_hash, prove);
    return true;
  });
  if (!fits(opened, card, action))
    return html`<${Stopped} error=${new Problem("cosigning.other_action")} />`;
  if (timely.error) return html`<${Stopped} error=${timely.error} />`;
  if (!timely.data) return html`<${Page} title=${t("account.join.title")} load=${{}} />`;

  const invited = { code: opened.code, purpose: opened.purpose, card, change: action.change };

  /** @param {KeptWallet} [kept] A new key is saved before it signs. */
  async function sign(kept) {
    const body = await encodeBody(opened.sender, fromHex(nonce), valid_until_ms, [action], []);
    const [, , signature] = await approve(network.genesis_hash, wallet, body);
    await cosigning(opened.code, "signature", { signature: base64url(signature) });
    // An invitation chooses the node of a device's first wallet, and never changes it afterward.
    if (kept && (await keptWallets()).length === 1 && !localStorage.getItem("node"))
      localStorage.setItem("node", invitingNode());
    signed({ invited, kept });
  }

  const permissions = listed(
    (action.permissions ?? []).map((/** @type {string} */ each) =>
      t(`patient.proxies.permissions.${each}`),
    ),
  );
  const form = { submit: t("account.join.agree"), cancel: () => cosigning(opened.code, "cancel") };
  return html`<${Page}
    title=${t("account.join.agree_title")}
    answer=${t(`account.join.signs.${action.type}`, { ...opened, permissions })}
  >
    ${action.categories?.length > 0 && html`<p>${t("account.join.parts")}</p>`}
    ${action.valid_until_ms && html`<p>${t("account.join.until", { date: date(action.valid_until_ms) })}</p>`}
    ${action.guardian && html`<p>${t("account.join.guardian")}</p>`}
    ${wallet === session?.wallet ? html`<${Form} action=${() => sign()} ...${form} />` : html`<${KeepForm} wallet=${wallet} then=${sign} invited=${invited} ...${form} />`}
  <//>`;
}

/**
 * Offers the recovery sheet while the keys wait. After a reload, `entry` must be unlocked first.
 * @param {PageProps & Signed & {entry?: Entry}} props
 */
function Finish({ network, signIn, invited, entry, kept: created }) {
  const [kept, setKept] = useState(created);
  const { status, sentence, error } = useApproval(invited);
  const isRecovery = invited.purpose === "recovery.open";
  const title = t("account.join.done_title");

  async function open() {
    if (kept) signIn(await kept.startSession(network));
    location.assign("#/");
  }

  if (status === "refused") return html`<${Page} title=${title} answer=${sentence} />`;
  return html`<${Page} title=${title} answer=${sentence}>
    ${error && html`<${Failure} error=${error} />`}
    ${status === "approved" && isRecovery && html`<p class="no-print">${t("account.join.old_phone")}</p>`}
    ${(status !== "approved" || isRecovery) && html`<${Fingerprint} card=${invited.card} />`}
    ${kept && html`<${Sheet} wallet=${kept.wallet} kept=${kept} />`}
    ${
      entry && !kept
        ? html`<p>${t("account.join.locked")}</p>
            <${Unlock} entry=${entry} then=${setKept} />`
        : status === "approved" && html`<${Form} submit=${t("account.join.open")} action=${open} />`
    }
  <//>`;
}
