/** The sender's side of co-signing: a code to scan, a comparison, and the transaction. */

import { useRef, useState } from "preact/hooks";
import { fromBase64url, fromHex, randomId } from "./bytes.js";
import { DRAFT_VALIDITY_MS, Fingerprint, cosigning, useCosigning } from "./cosigning.js";
import { NODES, ownNode } from "./node.js";
import { QrCode } from "./qr.js";
import { signingMs } from "./transactions.js";
import { Button, Details, Failure, Loaded, href, html, useLoad } from "./ui.js";
import { loadPart, t } from "./i18n.js";
/** @import {Action} from "./actions.js" */
/** @import {Card} from "./cosigning.js" */
/** @import {Session} from "./session.js" */

await loadPart("account");

/**
 * @param {object} props
 * @param {Session} props.session
 * @param {string} props.code The code of an open co-signing.
 * @param {(card: Card, enrolled: boolean) => Action | Promise<Action>} props.actionFor
 * @param {(card: Card) => unknown} props.done Called after the commit.
 * @param {() => unknown} props.cancelled
 */
export function Invitation({ session, code, actionFor, done, cancelled }) {
  const load = useCosigning(code);
  const [nonce] = useState(randomId);
  // The expiry is chosen once, because a draft can be posted again only with the same content.
  const validUntilMs = useRef(0);
  // Freeze the card that was compared, so that the node cannot swap it before signing.
  const compared = useRef(/** @type {Card | null | undefined} */ (null));
  const card = (compared.current ??= load.data?.card);
  const [action, setAction] = useState(/** @type {Action | null} */ (null));
  const signature = load.data?.signature;
  const submission = useLoad(async () => {
    if (!card || !action || !signature) return;
    await session.submit([action], {
      nonce: fromHex(nonce),
      validUntilMs: validUntilMs.current,
      approvals: [[fromHex(card.id), fromHex(card.signing_key), fromBase64url(signature)]],
    });
    await done(card);
  }, [action, signature]);

  /** @param {Card} card */
  async function confirm(card) {
    const action = await actionFor(card, Boolean(load.data?.enrolled));
    validUntilMs.current ||= (await signingMs(session)) + DRAFT_VALIDITY_MS;
    const draft = { nonce, valid_until_ms: validUntilMs.current, action };
    await session.post(`/v1/cosignings/${code}/draft`, draft);
    setAction(action);
  }

  function step() {
    if (submission.error) return html`<${Failure} error=${submission.error} />`;
    if (action) return html`<h2>${t("invitation.waiting")}</h2>`;
    if (card)
      return html`<h2>${t("invitation.compare")}</h2>
        <${Fingerprint} card=${card} />
        <p>${t("invitation.differs")}</p>
        <${Button} action=${() => confirm(card)}>${t("invitation.same")}<//>`;
    // A static origin links to itself. A node's own web app links to the consortium's, if any.
    const page = href("account/join", { ...(NODES.length && { node: ownNode() }), code });
    const isElsewhere = !NODES.length && load.data?.link.includes("?node=");
    const link = isElsewhere ? load.data?.link : location.origin + location.pathname + page;
    return html`<h2>${t("invitation.scan")}</h2>
      <${QrCode} text=${link} label=${t("invitation.code")} />
      <p class="muted">${t("invitation.expires")}</p>
      <${Details} summary=${t("invitation.link")}><code>${link}</code><//>`;
  }

  // Canceling succeeds even if the node is unreachable, because only this page can submit.
  const cancel = () => cosigning(code, "cancel").then(cancelled, cancelled);
  return html`<section class="card">
    <div class="step" aria-live="polite"><${Loaded} load=${load}>${step}<//></div>
    <div class="actions"><${Button} kind="secondary" action=${cancel}>${t("app.cancel")}<//></div>
  </section>`;
}
