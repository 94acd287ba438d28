/** Lists the open transfers to the user's organization. */

import { useState } from "preact/hooks";
import { byPerson, shortId } from "../lib/cases.js";
import { Button, Failure, href, html, useLoad } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { ShowMore } from "../privacy/parts.js";
import { lookUp } from "./patients.js";
import { inWords } from "./person.js";
/** @import {Session} from "../lib/session.js" */

/** Few, so that the forms below stay within reach in an emergency. */
const SHOWN_FIRST = 3;

/** @param {{session: Session}} props */
export function IncomingTransfers({ session }) {
  const path = `/v1/organizations/${session.wallet.organization}/incoming-transfers?limit=200`;
  const { data, error, reload } = useLoad(() => session.list(path));
  if (!error && !data?.length) return null;
  const newestFirst = (data ?? []).toSorted((a, b) => b.consent.granted_ms - a.consent.granted_ms);
  /** @param {any[][]} shown */
  const list = (shown) =>
    html`<ul class="list">
      ${shown.map((transfers) => html`<${Row} key=${transfers[0].person} ...${{ session, transfers }} />`)}
    </ul>`;
  return html`<section class="card" aria-labelledby="incoming">
    <h2 id="incoming">${t("transfers.incoming.title")}</h2>
    <p class="muted">${t("transfers.incoming.logged")}</p>
    ${error && html`<${Failure} error=${error} retry=${reload} />`}
    <${ShowMore} items=${byPerson(newestFirst)} first=${SHOWN_FIRST}>${list}<//>
  </section>`;
}

/**
 * Showing a name is a logged read, so it waits for a click.
 * @param {{session: Session, transfers: any[]}} props One person's transfers, newest first.
 */
function Row({ session, transfers }) {
  const patient = transfers[0].person;
  /** @param {any[]} alike */
  const origin = ([{ consent }]) =>
    html`<p>
      ${t("transfers.incoming.from", { name: session.nameOf(consent.by_staff.hospital), when: dateTime(consent.granted_ms) })}
    </p>`;
  const [person, setPerson] = useState("");
  const show = async () => setPerson(inWords(await lookUp(session, patient)));
  return html`<li>
    <h3 aria-live="polite">${person || t("cases.patient", { id: shortId(patient) })}</h3>
    ${byPerson(transfers, ({ decision }) => decision).map(origin)}
    <div class="actions">
      <a class="button" href=${href("clinician/read", { patient })}
        >${t("transfers.incoming.open")}</a
      >
      ${!person && html`<${Button} kind="secondary" action=${show}>${t("transfers.incoming.show")}<//>`}
    </div>
  </li>`;
}
