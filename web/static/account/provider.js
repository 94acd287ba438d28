/** The part of the sign-in page for staff with an account at their organization. */

import { begin, finish, hasProvider } from "../lib/oidc.js";
import { Button, Failure, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @param {PageProps} props */
export function FromProvider({ network, signIn }) {
  /** @param {Session} session */
  async function start(session) {
    signIn(await session.start());
    // `finish` has restored the URL that the user originally requested.
    dispatchEvent(new Event("hashchange"));
  }

  const offered = useLoad(hasProvider);
  const { data: choices, error } = useLoad(async () => {
    const sessions = await finish(network);
    if (sessions.length === 1) await start(sessions[0]);
    return sessions;
  });
  if (!offered.data) return null;

  const next = choices?.length
    ? html`<p>${t("account.provider.choose")}</p>
        <div class="actions">
          ${choices.map((each) => html`<${Button} action=${() => start(each)}>${t(`kinds.${each.wallet.kind}`)}<//>`)}
        </div>`
    : html`<${Button} action=${begin}>${t("account.provider.begin")}<//>`;
  return html`<section class="card">
    <h2>${t("account.provider.title", network)}</h2>
    ${error && html`<${Failure} error=${error} />`}
    ${choices || error ? next : html`<p aria-busy="true">${t("app.loading")}</p>`}
  </section>`;
}
