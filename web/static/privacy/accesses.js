/** Lists the accesses by the organization's staff and highlights unusual ones. */

import { shortId, staffInWords } from "../lib/cases.js";
import { Details, Field, Form, Page, Table, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, number, t } from "../lib/i18n.js";
import { DAY_MS, ShowMore, extentOf } from "./parts.js";
import { People } from "./people.js";
import { Transfers } from "./transfers.js";
import { NIGHT, SERIES, countPatients, unusualFirst } from "./unusual.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {Access} from "./unusual.js" */

/** @typedef {{from: string, until: string, actor?: string}} Filter Both dates are inclusive. */
/** @typedef {Awaited<ReturnType<typeof loadAccesses>>} Found */

const LOADED_MAX = 20_000;
const FLAGS = [
  "flagged",
  "no_encounter",
  "colleague",
  "same_family_name",
  "series",
  "night",
  "emergency",
  "disputed",
];

/** @param {PageProps} props */
export default function Accesses({ session, query }) {
  const period = {
    from: dayOr(query.from, session.nowMs() - 6 * DAY_MS),
    until: dayOr(query.until, session.nowMs()),
  };
  const filter = query.actor ? { ...period, actor: query.actor } : period;
  const load = useLoad(() => loadAccesses(session, filter, Number(query.start) || 0));
  /** @param {Found} found */
  const answer = ({ accesses }) =>
    accesses.length
      ? t("privacy.accesses.answer", { count: unusual(accesses), total: accesses.length })
      : t("privacy.accesses.none");

  return html`<${Page} title=${t("privacy.accesses.title")} answer=${answer} load=${load}>
    ${(/** @type {Found} */ { accesses, changes, transfers, names, cutMs }) => html`
      ${
        cutMs &&
        html`<p class="notice warning">
          ${t("privacy.accesses.cut", { when: dateTime(cutMs) })}${" "}
          <a href=${href("privacy/accesses", { ...filter, start: String(cutMs) })}
            >${t("privacy.accesses.later")}</a
          >
        </p>`
      }
      <div class="filter">
        <${Form}
          kind="secondary"
          submit=${t("privacy.show")}
          action=${(/** @type {Filter} */ values) => location.assign(href("privacy/accesses", { ...filter, ...values }))}
        >
          <${Field}
            type="date"
            name="from"
            required
            label=${t("privacy.accesses.from")}
            defaultValue=${period.from}
          />
          <${Field}
            type="date"
            name="until"
            required
            label=${t("privacy.accesses.until")}
            defaultValue=${period.until}
          />
        <//>
      </div>
      ${query.actor && html`<p>${t("privacy.accesses.one_person")} <a href=${href("privacy/accesses", period)}>${t("privacy.accesses.everybody")}</a></p>`}
      ${accesses.length > 0 && html`<${List} ...${{ session, accesses }} /><${Totals} accesses=${accesses} period=${period} />`}
      ${transfers.length > 0 && html`<${Transfers} ...${{ session, transfers, names }} reload=${load.reload} />`}
      ${changes.length > 0 && html`<${Changes} listed=${changes} />`}
    `}
  <//>`;
}

/**
 * Returns `text` if it is a date, or else the local date of `ms`.
 * @param {string | undefined} text @param {number} ms
 */
function dayOr(text, ms) {
  if (text && Date.parse(`${text}T00:00`) >= 0) return text;
  return new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
}

/**
 * Loads a period's accesses. If more remain, `cutMs` is the time of the last one loaded.
 * @param {Session} session @param {Filter} filter @param {number} startMs
 */
async function loadAccesses(session, { from, until, actor }, startMs) {
  const query = new URLSearchParams({
    from: String(Math.max(startMs, Date.parse(`${from}T00:00`))),
    until: String(Date.parse(`${until}T24:00`)),
    limit: "200",
  });
  const changes = (await session.list(`/v1/gateway/identity-changes?${query}`))
    .filter(({ change }) => !actor || change.proposer.principal === actor)
    .reverse();
  const own = `/v1/organizations/${session.wallet.organization}`;
  const transfers = (await session.list(`${own}/transfers?${query}`))
    .filter(({ consent }) => !actor || consent.granted_by === actor)
    .reverse();
  if (actor) query.set("actor", actor);
  const listed = [];
  let page;
  do {
    page = await session.get(`/v1/gateway/accesses?${query}`);
    listed.push(...page.items);
    query.set("after", page.next);
  } while (page.next && listed.length < LOADED_MAX);
  return {
    accesses: unusualFirst(listed),
    changes,
    transfers,
    names: new Map(listed.map(({ name, logged }) => [logged.access.actor, name])),
    cutMs: page.next && listed.at(-1).logged.logged_ms,
  };
}

/** @param {Access[]} accesses */
const unusual = (accesses) => accesses.filter(({ flags }) => flags.length).length;

/** @param {Access} access */
const readerOf = ({ name, logged }) => staffInWords(logged.access.actor, name, logged.reader.kind);

/** @param {string[]} names */
const columns = (...names) => names.map((name) => t(`privacy.columns.${name}`));

/** @param {{session: Session, accesses: Access[]}} props */
const List = ({ session, accesses }) => html`
  <h2>${t("privacy.accesses.unusual_first")}</h2>
  <p class="muted">${t("privacy.accesses.what_is_one")}</p>
  <${Details} summary=${t("privacy.accesses.what_is_unusual")}>
    <p>${t("privacy.accesses.no_proof")}</p>
    <dl>
      ${FLAGS.map(
        (flag) =>
          html`<dt>${t(`privacy.flags.${flag}.name`)}</dt>
            <dd>${t(`privacy.flags.${flag}.meaning`, { ...NIGHT, ...SERIES })}</dd>`,
      )}
    </dl>
  <//>
  <${ShowMore} items=${accesses}>
    ${(/** @type {Access[]} */ shown) => html`<${Table} titles=${columns("who", "what", "purpose", "unusual")} rows=${shown.map((look) => rowOf(session, look))} />`}
  <//>
`;

/** @param {Session} session @param {Access} each */
function rowOf(session, each) {
  const { access } = each.logged;
  const reads = each.reads.map(({ logged }) => logged);
  const bases = new Set(reads.map((read) => t(`privacy.bases.${read.access.basis}`)));
  return [
    html`${readerOf(each)}
      <div class="muted">${date(each.atMs, { dateStyle: "medium", timeStyle: "short" })}</div>`,
    html`${extentOf(reads)}<${Details} summary=${t("cases.patient", { id: shortId(each.patient) })}
        ><code>${each.patient}</code><//
      >
      ${each.flags.length > 0 && html`<${People} key=${each.logged.id} session=${session} patients=${[each.patient]} isDue=${false} />`}`,
    html`${t(`privacy.purposes.${access.purpose}`)}
      <div class="muted">${[...bases].join(" · ")}</div>`,
    each.flags.length
      ? each.flags.map(
          (flag) =>
            html`<span class="badge warning">${t(`privacy.flags.${flag}.name`)}</span>${" "}`,
        )
      : t("privacy.accesses.usual"),
  ];
}

/** Lists the identity changes that staff proposed. @param {{listed: any[]}} props */
function Changes({ listed }) {
  /** @param {{change: any, name: string | null}} each */
  const row = ({ change: { kind, status, patients, proposer }, name }) => [
    html`<${Details} summary=${staffInWords(proposer.principal, name)}
      ><code>${proposer.principal}</code><//
    >`,
    html`${t(`privacy.changes.kinds.${kind}`)}:
      ${t(`privacy.changes.statuses.${status}`)}<${Details}
        summary=${t("cases.patient", { id: shortId(patients[0]) })}
        ><code>${patients.join(" ")}</code><//
      >`,
    dateTime(proposer.signed_ms),
  ];
  return html`<h2>${t("privacy.changes.title")}</h2>
    <p>${t("privacy.changes.why")}</p>
    <${ShowMore} items=${listed}>
      ${(/** @type {any[]} */ shown) => html`<${Table} titles=${columns("who", "what", "when")} rows=${shown.map(row)} />`}
    <//>`;
}

/** Shows totals by person, purpose and hour. @param {{accesses: Access[], period: Filter}} props */
function Totals({ accesses, period }) {
  const byUser = Map.groupBy(
    accesses,
    ({ logged: { access } }) => access.actor + (access.user ?? ""),
  );
  const people = [...byUser].sort(([, a], [, b]) => unusual(b) - unusual(a) || b.length - a.length);
  const purposes = [...Map.groupBy(accesses, ({ logged }) => logged.access.purpose)];
  const hours = [...Map.groupBy(accesses, ({ atMs }) => new Date(atMs).getHours())].sort(
    ([a], [b]) => a - b,
  );
  /** @param {string} by @param {[unknown, Access[]][]} groups */
  const table = (by, groups) => html`
    <h2>${t(`privacy.accesses.by_${by}`)}</h2>
    <${ShowMore} items=${groups}>
      ${(/** @type {typeof groups} */ shown) => html`<div class="totals"><${Table} titles=${columns(by, "accesses", "patients", "unusual")} rows=${shown.map(([name, own]) => [name, ...[own.length, countPatients(own), unusual(own)].map((count) => number(count))])} /></div>`}
    <//>
  `;
  return [
    table(
      "who",
      people.map(([, own]) => [
        html`<a href=${href("privacy/accesses", { ...period, actor: own[0].logged.access.actor })}
          >${readerOf(own[0])}</a
        >`,
        own,
      ]),
    ),
    table(
      "purpose",
      purposes.map(([purpose, own]) => [t(`privacy.purposes.${purpose}`), own]),
    ),
    table(
      "when",
      hours.map(([hour, own]) => [t("privacy.accesses.hour", { hour }), own]),
    ),
  ];
}
