/** The patient's home page, with pending decisions, a summary and the latest reads. */

import { useState } from "preact/hooks";
import { unreachable } from "../lib/problems.js";
import { openUntilMs } from "../lib/requests.js";
import { Button, Loaded, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { DAY_MS, heldBy, purposesInWords, readerInWords } from "./consents.js";
import { EmergencyNotice, emergenciesOf } from "./emergency-notice.js";
import { Note, Reveal, patientPage } from "./frame.js";
/** @import {KeptWallet} from "../lib/device.js" */
/** @import {BodyProps, View} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

/** How long an emergency stays here after its review, and an identity change after its completion. */
const SETTLED_MS = 14 * DAY_MS;
const READS_FETCHED = 30;
const READERS_SHOWN = 3;

export default patientPage({
  name: "home",
  load,
  answer({ requests, plans, emergencies, changes }, patient) {
    if (changes.some(({ change }) => patient.mayObjectTo(change)))
      return t("patient.changes.answer");
    if (!patient.sees("consent") && !patient.sees("care")) return t("patient.acting.not_covered");
    const count = requests.length + plans.length;
    const waiting = t("patient.home.answer", { count });
    const news = emergencies
      .filter(({ emergency }) => !emergency.outcome)
      .map(({ emergency }) => t(`patient.home.${emergency.transfer ? "transfer" : "emergency"}`));
    return [...new Set(news), waiting].join(" ");
  },
  Body,
  isLive: true,
});

/** @param {Patient} patient */
async function load(patient) {
  const seesConsents = patient.sees("consent");
  const [requests, emergencies, log, plans, history] = await Promise.all([
    seesConsents ? patient.listAll("requests") : [],
    seesConsents ? emergenciesOf(patient) : [],
    seesConsents ? patient.accesses(READS_FETCHED) : null,
    patient.sees("care") ? patient.listAll("careplans") : [],
    patient.changes(),
  ]);
  const store = /** @type {KeptWallet | null} */ (patient.session.store);
  const lacksSheet = store?.entry && !store.entry.hasSheet;
  const nowMs = patient.session.nowMs();
  // The person who reads this holds the first keys, so their completion is no news.
  const changes = history.filter(({ change: { kind, status, ended_ms } }) =>
    status === "completed"
      ? kind !== "first_keys" && nowMs < ended_ms + SETTLED_MS
      : ["proposed", "waiting"].includes(status),
  );
  const reads = (log?.items ?? []).filter(({ access }) => access.actor !== patient.id);
  // A search must not take the place of the same person's read.
  const actors = reads.map(({ access }) => [access.actor, access.basis === "discovery"].join());
  const latest = reads
    .filter((_, index) => index === actors.indexOf(actors[index]))
    .slice(0, READERS_SHOWN);
  const open = requests.filter(({ request }) => !request.effect && nowMs < openUntilMs(request));
  const consents = open.length ? await patient.listAll("consents") : [];
  return {
    requests: open
      .sort((a, b) => a.request.requested_ms - b.request.requested_ms)
      .map((asked) => ({ ...asked, held: heldBy(consents, asked.request) })),
    emergencies: emergencies.filter(
      ({ emergency }) => nowMs < (emergency.reviewed_ms ?? nowMs) + SETTLED_MS,
    ),
    plans: plans.filter(({ plan }) => !plan.answer),
    latest,
    names: await patient.names(latest.filter(({ reader }) => !reader.organization)),
    changes,
    reminder: lacksSheet ? await import("../account/reminder.js").catch(unreachable) : null,
    notices: changes.length ? await import("./change-notice.js").catch(unreachable) : null,
  };
}

/** @param {BodyProps<typeof load>} props */
function Body({
  data: { requests, emergencies, plans, latest, names, changes, notices, reminder },
  view,
}) {
  const { patient } = view;
  return html`<div class="home">
    <div class="waiting">
      ${changes.map((each) => html`<${notices?.ChangeNotice} key=${each.id} view=${view} ...${each} />`)}
      ${emergencies.map((listed) => html`<${EmergencyNotice} key=${listed.id} patient=${patient} ...${listed} />`)}
      ${requests.map((asked) => html`<${Request} key=${asked.id} ...${{ view, asked }} />`)}
      ${plans.map(
        ({ plan }) =>
          html`<section class="notice">
            <h2>${t("patient.home.plan", { who: patient.session.nameOf(plan.organization) })}</h2>
            <div class="actions">
              <a class="button" href=${href("patient/plan")}>${t("patient.home.read_plan")}</a>
            </div>
          </section>`,
      )}
      ${reminder && html`<${reminder.SheetReminder} />`}
    </div>
    <div>
      ${patient.may("read") && html`<${Overview} patient=${patient} />`}
      ${
        latest.length > 0 &&
        html`<section class="card">
          <h2>${t("patient.home.latest")}</h2>
          <ul class="list">
            ${latest.map(({ access, reader, logged_ms }) => html`<li>${readerInWords(reader, names[reader.name])}, ${dateTime(logged_ms)}${access.basis === "discovery" && `: ${t("patient.home.found")}`}</li>`)}
          </ul>
          <div class="actions">
            <a class="button secondary" href=${href("patient/accesses")}
              >${t("patient.home.all_accesses")}</a
            >
          </div>
        </section>`
      }
    </div>
  </div>`;
}

/**
 * Shows the record's tiles. Reading as a proxy is logged as an access, so that waits for a click.
 * @param {{patient: Patient}} props
 */
function Overview({ patient }) {
  const [isWanted, want] = useState(!patient.appointment);
  const load = useLoad(
    async () => isWanted && (await import("./tiles.js").catch(unreachable)).homeTiles(patient),
    [isWanted],
  );
  if (isWanted) return html`<${Loaded} load=${load}>${load.data}<//>`;
  return html`<div class="actions">
    <${Button} kind="secondary" action=${() => want(true)}>${t("patient.home.show_summary")}<//>
  </div>`;
}

/** @param {{view: View, asked: {id: string, request: any, held: any[], owner?: string}}} props */
function Request({ view, asked }) {
  const { patient, done } = view;
  const { organization, categories, purposes, requested_ms, note } = asked.request;
  const who = patient.session.nameOf(organization);
  async function refuse() {
    const { answerRequest } = await import("./answer.js").catch(unreachable);
    const warning = await answerRequest(patient, asked);
    await done(t("patient.home.refused", { who }) + warning);
  }
  return html`<section class="notice">
    <h2>${t("patient.home.request", { who })}</h2>
    <p>
      ${t("patient.home.wants", { count: categories.length, purposes: purposesInWords(purposes), date: date(requested_ms) })}
    </p>
    <${Note} patient=${patient} hash=${note} owner=${asked.owner} />
    ${asked.held.length > 0 && html`<${LazyHeld} patient=${patient} held=${asked.held} isAsked />`}
    ${
      patient.may("consent") &&
      html`<${Reveal}
        label=${t("patient.home.choose")}
        form=${(/** @type {() => void} */ close) => html`<${LazyPermitForm} ...${{ view, asked, close }} />`}
      >
        <${Button} kind="secondary" action=${refuse}>${t("patient.home.refuse")}<//>
      <//>`
    }
  </section>`;
}

/** @param {any} props */
function LazyHeld(props) {
  const load = useLoad(() => import("./decisions.js").catch(unreachable));
  return html`<${Loaded} load=${load}>${() => html`<${load.data?.Held} ...${props} />`}<//>`;
}

/** @param {any} props */
function LazyPermitForm(props) {
  const load = useLoad(() => import("./permit-form.js").catch(unreachable));
  return html`<${Loaded} load=${load}>${() => html`<${load.data?.PermitForm} ...${props} />`}<//>`;
}
