/** Decides requests for erasure. A request has a part for each of the person's IDs. */

import { NoteField, byPerson, patientOf, submitWithNote } from "../lib/cases.js";
import { Problem } from "../lib/problems.js";
import { Choice, Details, Field, Form, html } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { Case } from "./case.js";
import { patientIn } from "./finder.js";
import { PlaceHold } from "./holds.js";
import { answerDueMs } from "./parts.js";
import { People } from "./people.js";
/** @import {Session} from "../lib/session.js" */
/** @import {CaseProps, Context} from "./case.js" */

/** The rejections that concern only one part, as in `cli/records/erasure.py`. */
const OF_ONE_PART = ["erasure.in_progress", "erasure.retention_unmet", "scope.erased"];

/** Returns a case for each request that no legal hold keeps waiting. @param {any[]} listed */
export function erasureCases(listed) {
  const open = listed.filter(({ obstacle }) => obstacle !== "hold");
  return byPerson(open, ({ erasure }) => erasure.request).map((parts) => {
    const [{ person }] = parts;
    // The ID in use has the name, so its part is carried out last.
    parts.sort((a, b) => Number(a.id.startsWith(person)) - Number(b.id.startsWith(person)));
    const { id, erasure } = parts.at(-1);
    return { id, person, parts, Card: Erasure, dueMs: answerDueMs(erasure.requested_ms) };
  });
}

/** Returns the request's present parts under the IDs of `parts`. @param {Session} session @param {any[]} parts */
async function reloaded(session, parts) {
  const { request } = parts[0].erasure;
  const lists = [...new Set(parts.map(({ id }) => patientOf(id)))].map(async (patient) => {
    const all = await session.list(`/v1/patients/${patient}/erasures`);
    return all.filter(({ id, erasure }) => erasure.request === request && id.startsWith(patient));
  });
  return (await Promise.all(lists)).flat();
}

/**
 * Approves parts until none is due, and returns them as they are then. A large erasure takes
 * several transactions, and gets more parts if entries must be kept.
 * @param {Session} session @param {any[]} parts
 */
async function approveAll(session, parts) {
  /** @type {Map<string, Problem>} */
  const rejected = new Map();
  /** @param {any} part */
  const isDue = ({ id, erasure, obstacle }) => !erasure.ended_ms && !obstacle && !rejected.has(id);
  let current = await reloaded(session, parts);
  while (current.some(isDue)) {
    for (const { id } of current.filter(isDue))
      await session.submit([{ type: "erasure.approve", erasure: id }]).catch((error) => {
        if (!OF_ONE_PART.includes(error.code)) throw error;
        rejected.set(id, error);
      });
    current = await reloaded(session, parts);
  }
  if (current.some(({ erasure }) => erasure.status === "erased")) return current;
  if (rejected.size) throw [...rejected.values()][0];
  const statuses = current.map(({ erasure }) => erasure.status);
  if (statuses.includes("refused")) throw new Problem("erasure.retention_unmet");
  if (statuses.every((status) => ["withdrawn", "declined"].includes(status)))
    throw new Problem("erasure.not_pending");
  return current;
}

/** Says who asked for what. @param {any[]} parts */
function requestInWords(parts) {
  const erasures = parts.map(({ erasure }) => erasure);
  const wide = erasures.find(({ records }) => !records.length);
  const scope = !wide ? "record" : wide.category ? "category" : "all";
  return t(`privacy.erasure.${scope}`, {
    who: erasures[0].by_staff ? t("privacy.erasure.staff") : t("privacy.erasure.patient"),
    date: date(erasures[0].requested_ms),
    count: erasures.flatMap(({ records }) => records).length,
  });
}

/** @param {CaseProps} props */
function Erasure(props) {
  const { session, succeed, item } = props;
  /** @type {{person: string, parts: any[]}} */
  const { person, parts } = item;
  const obstacles = new Set(parts.flatMap(({ obstacle }) => obstacle ?? []));
  const holders = new Set(parts.flatMap(({ held_elsewhere = [] }) => held_elsewhere));
  const isDue = parts.some(({ obstacle }) => !obstacle);
  const hasBegun = parts.some(
    ({ erasure, obstacle }) => erasure.status !== "requested" && !obstacle,
  );

  async function approve() {
    const [{ complete }] = await approveAll(session, parts);
    await succeed(complete ? t("privacy.erasure.done") : t("privacy.erasure.incomplete"));
  }

  /** @param {{noteText: string}} values */
  async function decline({ noteText }) {
    // An earlier attempt may have declined some parts.
    const current = await reloaded(session, parts);
    const open = current.filter(({ erasure }) => !erasure.ended_ms);
    if (!open.length) throw new Problem("erasure.not_pending");
    for (const { id, erasure, obstacle } of open) {
      const others = obstacle === "void" ? [] : [patientOf(erasure.request)];
      const note = { noteText, patient: patientOf(id), others };
      await submitWithNote(session, { type: "erasure.cancel", erasure: id }, note);
    }
    await succeed(t("privacy.erasure.declined"));
  }

  // A hold covers merged IDs, and translates its category for each.
  const { id, erasure } = parts[parts.length - 1];
  const decision = html`
    ${
      isDue &&
      html`<${Form} kind="danger" submit=${t("privacy.erasure.approve")} action=${approve}>
        <${Choice} name="sure" required label=${t("privacy.erasure.sure")} />
      <//>`
    }
    <${Details} summary=${t("privacy.erasure.keep")}>
      <${PlaceHold}
        ...${{ session, succeed }}
        patient=${patientOf(id)}
        category=${erasure.category}
      />
    <//>
    <${Details} summary=${t("privacy.erasure.cannot")}>
      <${Form} submit=${t("privacy.erasure.decline")} action=${decline}>
        <${NoteField} required label=${t("privacy.erasure.why")} />
      <//>
    <//>
  `;
  const finishing = html`<${Form} submit=${t("privacy.erasure.finish")} action=${approve}
    ><p>${t("privacy.erasure.interrupted")}</p><//
  >`;
  return html`<${Case} ...${props} title=${t("privacy.erasure.title")}>
    <${People} session=${session} patients=${[person]} isDue=${isDue} />
    <p>${requestInWords(parts)}</p>
    ${[...holders].map((member) => html`<p class="notice warning">${t("privacy.erasure.held_elsewhere", { name: session.nameOf(member) })}</p>`)}
    ${[...obstacles].map((obstacle) => html`<p>${t(`privacy.erasure.obstacles.${obstacle}`)}</p>`)}
    ${hasBegun ? finishing : decision}
  <//>`;
}

/** The form with which an administrator asks to erase a patient without keys. @param {Context} props */
export function RequestErasure({ session, succeed }) {
  /** @param {{code: string}} values */
  async function request({ code }) {
    const erasure = await session.newId(patientIn(code));
    await session.submit([{ type: "erasure.request", erasure, records: [] }]);
    await succeed(t("privacy.erasure.requested"));
  }
  return html`<${Form} kind="danger" submit=${t("privacy.erasure.request")} action=${request}>
    <${Field} name="code" required autocomplete="off" label=${t("privacy.erasure.pseudonym")} />
  <//>`;
}
