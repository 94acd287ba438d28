/** Keeps the patient in view on each page of a chart, from what has been read already. */

import { useLayoutEffect, useState } from "preact/hooks";
import { shortId } from "../lib/cases.js";
import { Title, html } from "../lib/ui.js";
import { listed, t, timeSpan } from "../lib/i18n.js";
import { SEXES, bornInWords } from "./person.js";
/** @import {Person} from "./person.js" */

/**
 * @typedef {object} Facts What a banner shows. Only the chart itself reads all of it.
 * @property {Person} person
 * @property {{text: string, tone: string}} [allergies]
 * @property {string[]} [bases] What permits the read, such as "consent".
 */

export const BASES = ["emergency", "transfer", "desk", "consent", "author"];
const CHART_PAGES = /^#\/clinician\/(read|plan|transfer|repair|correct|join|emergency)\?/;
const DAY_MS = 86_400_000;

/** @type {{patient: string, facts: Facts} | null} */
let openChart = null;
let onChange = () => {};

/** Adds to what is known about the open chart. @param {string} patient @param {Facts} facts */
export function remember(patient, facts) {
  const known = openChart?.patient === patient && openChart.facts;
  openChart = { patient, facts: { ...known, ...facts } };
  onChange();
}

export function forget() {
  openChart = null;
  onChange();
}

/** Stops naming what permits the read, because that may have ended. */
export function forgetAccess() {
  if (openChart) remember(openChart.patient, { ...openChart.facts, bases: [] });
}

// Allergies from an earlier visit to the chart may be out of date.
addEventListener("hashchange", () => CHART_PAGES.test(location.hash) || forget());

/** The banner of a page that the chart leads to. @param {{patient: string, nowMs: number}} props */
export function RememberedBanner({ patient, nowMs }) {
  const [, redraw] = useState({});
  useLayoutEffect(() => {
    onChange = () => redraw({});
  }, []);
  return openChart?.patient === patient && html`<${Banner} ...${openChart.facts} nowMs=${nowMs} />`;
}

/** Returns an age in years, or a small child's in months or days. @param {string} born */
function ageOf(born, /** @type {number} */ nowMs) {
  const [birth, now] = [new Date(`${born}T00:00`), new Date(nowMs)];
  if (!/^\d{4}-\d\d-\d\d$/.test(born) || !(birth <= now)) return "";
  const begun = 12 * (now.getFullYear() - birth.getFullYear()) + now.getMonth() - birth.getMonth();
  const months = begun - Number(now.getDate() < birth.getDate());
  if (months >= 24) return timeSpan(Math.floor(months / 12), "year");
  if (months >= 2) return timeSpan(months, "month");
  return timeSpan(Math.round((now.setHours(0, 0, 0, 0) - birth.getTime()) / DAY_MS), "day");
}

/** @param {Person} person @param {number} nowMs */
function detailsOf({ birth_date: born = "", sex = "", number, resource }, nowMs) {
  const hasDied = resource?.deceasedBoolean === true || Boolean(resource?.deceasedDateTime);
  if (!resource && !born) return t("clinician.banner.no_details");
  const details = [
    born ? bornInWords(born) : t("clinician.banner.no_birth_date"),
    hasDied ? html`<strong>${t("clinician.banner.died")}</strong>` : ageOf(born, nowMs),
    SEXES.slice(1).includes(sex) && t(`clinician.desk.sexes.${sex}`),
    number && html`<bdi>${number}</bdi>`,
  ];
  return details.filter(Boolean).map((detail, index) => [index > 0 && " · ", detail]);
}

/** With `isTitle`, the name is the page's heading. @param {Facts & {nowMs: number, isTitle?: boolean}} props */
export function Banner({ person, allergies, bases = [], nowMs, isTitle }) {
  const called = person.name || t("cases.patient", { id: shortId(person.id) });
  const name = html`<bdi title=${called}>${called}</bdi>`;
  const grounds = listed(bases.map((basis) => t(`clinician.banner.bases.${basis}`)));
  return html`<div class="banner">
    <div>
      ${isTitle ? html`<${Title} title=${t("clinician.read.nav")}>${name}<//>` : html`<p class="name">${name}</p>`}
      <p class=${isTitle && "answer"}>${detailsOf(person, nowMs)}</p>
    </div>
    <div>
      <p class="allergies ${allergies?.tone ?? ""}">
        ${allergies?.text ?? t("clinician.banner.unread")}
      </p>
      ${grounds && html`<p class=${bases.includes("emergency") ? "basis bad" : "basis"}>${t("clinician.banner.access", { grounds })}</p>`}
    </div>
  </div>`;
}
