/**
 * Finds the patients who received recalled goods. The ledger stores only a tag for each dispensing,
 * which the organization's own gateway matches against a list of names.
 */

import { useEffect, useState } from "preact/hooks";
import { Problem } from "../lib/problems.js";
import { Samples } from "../lib/samples.js";
import { Field, Form, Table, html } from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import { Gaps, RecordedPatients, recordedPatients } from "./recall-records.js";
import { conditionText, goodsName, stepName, stockText } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Recorded} from "./recall-records.js" */
/** @typedef {{matches: any[], gaps: string[]}} Matched */

/** The limits on the names in a request, as in `gateway/http/recalls.py`. */
const CANDIDATES_MAX = 100_000;
const NAME_LENGTH_MAX = 256;

/** @param {{session: Session, id: string, count: number, cut: boolean, gaps: string[], onFound: (patients: number) => void}} props */
export function Patients({ session, id, count, cut, gaps, onFound }) {
  const [matched, setMatched] = useState(/** @type {Matched | null} */ (null));
  const [recorded, setRecorded] = useState(/** @type {Recorded | null} */ (null));
  const { kind, organization } = session.wallet;
  // Another member's node would deny the search, but only after receiving the names.
  const maySearch =
    organization === session.network.member && ["clinician", "service"].includes(kind);

  const hasDispensed = count > 0 || cut;

  useEffect(() => {
    if (matched || recorded) onFound(patientsIn(matched?.matches ?? [], recorded?.patients));
  }, [matched, recorded]);

  /** @param {{names: string}} values */
  const search = async ({ names }) => {
    const listed = await matchesOf(session, id, namesIn(names));
    setMatched(listed);
    if (!listed.matches.some(isNotListed)) return;
    // A list of current patients lacks the numbers that they had before a merge.
    const found = await recordedPatients(session, id);
    setRecorded(found);
    const aliases = found.patients.flatMap((each) => each.aliases);
    const valid = aliases.filter((each) => each && each.length <= NAME_LENGTH_MAX);
    setMatched(await matchesOf(session, id, valid, listed));
  };
  const searchRecords = async () => setRecorded(await recordedPatients(session, id));

  return html`
    <h2>${t("goods.patients.title")}</h2>
    ${hasDispensed && html`<p>${t("goods.patients.given", { count })}</p>`}
    ${
      maySearch &&
      (hasDispensed || gaps.length > 0) &&
      html`<${Form} submit=${t("goods.patients.search")} action=${search}>
        <${Field}
          type="textarea"
          name="names"
          rows="4"
          required
          autocomplete="off"
          spellcheck=${false}
          label=${t("goods.patients.names")}
          hint=${t("goods.patients.hint")}
        />
        <${Samples} kind="recipients" name="names" />
      <//>`
    }
    <div aria-live="polite">
      <${Gaps} gaps=${matched?.gaps ?? gaps} />
      ${matched && html`<${Matches} ...${matched} recorded=${recorded?.patients} />`}
    </div>
    <p>${t("goods.patients.records_hint")}</p>
    ${
      maySearch
        ? html`<${Form} submit=${t("goods.patients.search_records")} action=${searchRecords} />`
        : html`<p>${t("goods.patients.not_permitted")}</p>`
    }
    <div aria-live="polite">${recorded && html`<${RecordedPatients} ...${recorded} />`}</div>
  `;
}

/**
 * Counts the patients in both lists. A dispensing can name a recorded patient by an alias.
 * @param {any[]} matches @param {any[]} recorded
 */
function patientsIn(matches, recorded = []) {
  const aliases = new Set(recorded.flatMap((each) => each.aliases));
  const names = matches.flatMap((each) => each.patient ?? []);
  return recorded.length + new Set(names.filter((each) => !aliases.has(each))).size;
}

/** @param {any} match */
const isNotListed = ({ patient, readable, dispensing }) =>
  !patient && readable && !dispensing.cautions.includes("no_patient");

/** @param {any} match */
const keyOf = ({ dispensing }) => `${dispensing.number} ${dispensing.lot}`;

/** @param {string} text */
function namesIn(text) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim());
  // A tag matches only the exact text, and pasted lines often have surrounding spaces.
  const names = [...new Set(lines.flatMap((line) => [line, line.trim()]))];
  if (!names.length) throw new Problem("recall.no_names");
  return names;
}

/**
 * Returns every dispensing, with its patient if that is among `names` or was found `earlier`.
 * @param {Session} session @param {string} id @param {string[]} names @param {Matched} earlier
 */
async function matchesOf(session, id, names, earlier = { matches: [], gaps: [] }) {
  const found = new Map(earlier.matches.map((each) => [keyOf(each), each]));
  const gaps = [...earlier.gaps];
  for (let start = 0; start < names.length; start += CANDIDATES_MAX) {
    const pages = await session.pages(`/v1/recalls/${id}/patients`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ patients: names.slice(start, start + CANDIDATES_MAX) }),
    });
    gaps.push(...pages.flatMap((page) => page.gaps));
    for (const match of pages.flatMap((page) => page.items)) {
      const key = keyOf(match);
      if (!found.get(key)?.patient) found.set(key, match);
    }
  }
  return { matches: [...found.values()], gaps };
}

/** @param {any} dispensing */
function amountText(dispensing) {
  const { disposition, conditions } = dispensing.event;
  const part = [disposition, ...conditions].find((each) => each === "partially_dispensed");
  return stockText(dispensing) + (part ? `, ${conditionText(part)}` : "");
}

/** @param {string | null} patient @param {boolean} readable @param {string[]} cautions */
function patientText(patient, readable, cautions) {
  if (patient) return html`<strong>${patient}</strong>`;
  if (cautions.includes("no_patient")) return "";
  return t(readable ? "goods.patients.not_listed" : "goods.patients.unreadable");
}

/** @param {Matched & {recorded?: any[]}} props */
function Matches({ matches, gaps, recorded }) {
  const open = matches.filter((each) => !each.patient).length;
  const rows = matches.map(({ patient, readable, dispensing }) => [
    html`${patientText(patient, readable, dispensing.cautions)}
    ${dispensing.cautions.map(
      (/** @type {string} */ each) => html`<div>${t(`goods.patients.cautions.${each}`)}</div>`,
    )}`,
    html`${dateTime(dispensing.event.event_time_ms)}
      <div>${stepName(dispensing.event)}</div>`,
    goodsName(dispensing.lot),
    amountText(dispensing),
  ]);
  return html`
    <p class="notice ${open || gaps.length ? "warning" : "good"}">
      ${t("goods.patients.found", { count: patientsIn(matches, recorded) })}
      ${" "}${(open > 0 || !gaps.length) && t("goods.patients.open", { count: open })}
    </p>
    <${Table}
      rows=${rows}
      titles=${["patient", "when", "goods", "amount"].map((each) => t(`goods.recall.columns.${each}`))}
    />
  `;
}
