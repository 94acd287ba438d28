/** An anonymous monthly report, organized by the clauses in docs/reference/compliance.md. */

import { Button, Field, Form, Page, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, number, t } from "../lib/i18n.js";
import { answerDueMs, supervised } from "./parts.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {Awaited<ReturnType<typeof loadReport>>} Report */
/** @typedef {[label: string, count: number]} Row */

/** HIPAA requires such reports to be kept for six years (§164.316(b)(2)(i)). */
const MONTHS_OFFERED = 72;
const ERASURE_OUTCOMES = ["erased", "divided", "refused", "declined", "withdrawn"];

/** @param {PageProps} props */
export default function ReportPage({ session, query }) {
  const now = new Date(session.nowMs());
  const months = Array.from({ length: MONTHS_OFFERED }, (_, back) =>
    monthOf(now.getFullYear(), now.getMonth() - back),
  );
  const month = months.find(({ id }) => id === query.month) ?? months[0];
  const members = supervised(session);
  const member = members.includes(query.member) ? query.member : members[0];
  const load = useLoad(() => loadReport(session, member, month));
  /** @param {Report} report */
  const answer = ({ counts, cases }) =>
    t("privacy.report.answer", {
      name: session.nameOf(member),
      accesses: t("privacy.report.access_count", { count: sum(counts) }),
      cases: t("privacy.report.case_count", {
        count: cases.length,
        open: cases.filter(isOpen).length,
      }),
    });

  return html`<${Page} title=${t("privacy.report.title", month)} answer=${answer} load=${load}>
    ${(/** @type {Report} */ report) => html`
      <div class="filter">
        <${Form}
          kind="secondary"
          submit=${t("privacy.show")}
          action=${(/** @type {any} */ values) => location.assign(href("privacy/report", values))}
        >
          <${Field}
            name="month"
            label=${t("privacy.report.month")}
            value=${month.id}
            options=${months.map(({ id, name }) => [id, name])}
          />
          ${members.length > 1 && html`<${Field} name="member" label=${t("privacy.report.member")} value=${member} options=${members.map((id) => [id, session.nameOf(id)])} />`}
        <//>
        <${Button} action=${() => print()}>${t("privacy.report.print")}<//>
      </div>
      ${!report.isComplete && html`<p class="notice warning">${t("privacy.report.incomplete")}</p>`}
      <div class="report grid">
        ${Object.entries(figures(report, member)).map(([name, rows]) => html`<${Figures} name=${name} rows=${rows} />`)}
      </div>
      <p class="muted">
        ${t("privacy.accesses.what_is_one")} ${t("privacy.report.several_bases")}${" "}
        ${t("privacy.report.source", { ...session.network, height: report.height, when: dateTime(report.madeMs), zone: Intl.DateTimeFormat().resolvedOptions().timeZone })}
        ${month === months[0] && ` ${t("privacy.report.running")}`}
      </p>
      <p class="signature">${t("privacy.report.signature")}</p>
    `}
  <//>`;
}

/**
 * Returns the bounds of a month in the browser's time zone.
 * @param {number} year @param {number} index From 0; may be negative.
 */
function monthOf(year, index) {
  const first = new Date(year, index);
  return {
    id: `${first.getFullYear()}-${String(first.getMonth() + 1).padStart(2, "0")}`,
    name: date(first.getTime(), { month: "long", year: "numeric" }),
    period: `from=${first.getTime()}&until=${new Date(year, index + 1).getTime()}`,
  };
}

/** @param {Session} session @param {string} member @param {{period: string}} month */
async function loadReport(session, member, { period }) {
  const counting = `/v1/organizations/${member}/access-counts?${period}`;
  let page = await session.get(counting);
  const isComplete = page.complete;
  const counts = [...page.items];
  while (page.next) {
    page = await session.get(`${counting}&after=${page.next}`);
    counts.push(...page.items);
  }
  const parts = await session.list(`/v1/organizations/${member}/cases?${period}&limit=200`);
  const cases = [...Map.groupBy(parts, (part) => part.request ?? part).values()].map(asOneCase);
  const { height } = await session.get("/v1/time");
  return { counts, isComplete, cases, height, madeMs: session.clockMs() };
}

/** Combines the parts of a request for erasure, one for each of a person's IDs. @param {any[]} parts */
function asOneCase(parts) {
  const open = parts.find(isOpen);
  if (open) return open;
  // A request counts as erased only if all of it is.
  const outcome = ERASURE_OUTCOMES.findLast((name) => parts.some((part) => part.outcome === name));
  const settled_ms = Math.max(...parts.map((part) => part.settled_ms));
  return { ...parts[0], outcome: outcome ?? parts[0].outcome, settled_ms };
}

/** Adds up the looks, or the `field`, of the node's counts. @param {any[]} counts */
const sum = (counts, field = "looks") => counts.reduce((total, row) => total + row[field], 0);

/** @param {{settled_ms: number | null}} each */
const isOpen = (each) => each.settled_ms === null;

/**
 * Returns the rows of each table in the report.
 * @param {Report} report @param {string} member @returns {Record<string, Row[]>}
 */
function figures({ counts, cases, madeMs }, member) {
  /** @param {string} name @param {number} count @returns {Row} */
  const row = (name, count) => [t(`privacy.report.rows.${name}`), count];
  /** @param {string} field @param {string} group @returns {Row[]} */
  const by = (field, group, counted = "looks") =>
    [...Map.groupBy(counts, (each) => each[field])].map(([value, alike]) => [
      t(`privacy.${group}.${value}`),
      sum(alike, counted),
    ]);
  /** @param {string} kind @param {"ours" | "others" | "all"} whose */
  function outcomes(kind, whose, names = ["justified", "unjustified"]) {
    const found = cases
      .filter((each) => each.kind === kind)
      .filter((each) => whose === "all" || (each.organization === member) === (whose === "ours"));
    const late = found.filter(
      (each) => (each.settled_ms ?? madeMs) > (each.due_ms ?? answerDueMs(each.opened_ms)),
    );
    return [
      row("total", found.length),
      ...names.map((name) => row(name, found.filter(({ outcome }) => outcome === name).length)),
      row("open", found.filter(isOpen).length),
      row("late", late.length),
    ];
  }
  return {
    purposes: [row("total", sum(counts)), ...by("purpose", "purposes")],
    bases: [
      row("total", sum(counts)),
      ...by("basis", "bases", "looks_on_basis"),
      row("deferred", sum(counts.filter(({ deferred }) => deferred))),
    ],
    our_emergencies: outcomes("emergency", "ours"),
    their_emergencies: outcomes("emergency", "others"),
    our_disputes: outcomes("dispute", "ours"),
    their_disputes: outcomes("dispute", "others"),
    transfers: outcomes("transfer", "all"),
    erasures: outcomes("erasure", "others", ERASURE_OUTCOMES),
  };
}

/** @param {{name: string, rows: Row[]}} props */
const Figures = ({ name, rows }) =>
  html`<section class="card">
    <h2 id=${name}>${t(`privacy.report.${name}.title`)}</h2>
    <p class="muted">${t(`privacy.report.${name}.clauses`)}</p>
    <table aria-labelledby=${name}>
      <tbody>
        ${rows.map(
          ([label, count]) =>
            html`<tr>
              <th scope="row">${label}</th>
              <td>${number(count)}</td>
            </tr>`,
        )}
      </tbody>
    </table>
  </section>`;
