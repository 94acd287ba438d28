/** Opens the records that other hospitals reported, each person's in a section of its own. */

import { useId, useState } from "preact/hooks";
import { shortId } from "../lib/cases.js";
import { Failure, Page, href, html, useLoad } from "../lib/ui.js";
import { listed, t } from "../lib/i18n.js";
import { EmergencyForm, loadEmergency, openEmergency, reviewInWords } from "./emergency.js";
import { Read } from "./read.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {Awaited<ReturnType<typeof loadPeople>>[number]} Person */

/** The query's `patient` has the IDs of the hits, separated by commas. @param {PageProps} props */
export default function Found({ session, query }) {
  const isEmergency = query.purpose === "ETREAT";
  const load = useLoad(() => loadPeople(session, (query.patient ?? "").split(",")));
  const [failures, setFailures] = useState(new Map());
  /** @param {Person} person */
  const isClosed = (person) => isEmergency && !person.open;
  const closed = load.data?.filter(isClosed) ?? [];

  /** @param {{noteText: string}} values */
  async function begin({ noteText }) {
    // One person's refusal, such as a limit, must not hold back the others' allergies.
    const failed = new Map();
    for (const person of closed)
      await openEmergency(session, person, noteText).catch((error) =>
        failed.set(person.card, error),
      );
    await load.reload();
    setFailures(failed);
  }
  /** @param {Person} person */
  function content(person) {
    if (!isClosed(person))
      return html`<${Read} ...${{ session, query }} patient=${person.card} isEmbedded />`;
    if (failures.has(person.card)) return html`<${Failure} error=${failures.get(person.card)} />`;
    return html`<p>${reviewInWords(session, person.home)}</p>`;
  }
  const answer = () =>
    closed.length
      ? t("clinician.emergency.answer")
      : t("clinician.found.answer", { count: load.data?.length });

  return html`<${Page} title=${t("clinician.found.title")} answer=${answer} load=${load}>
    ${(/** @type {Person[]} */ people) => html`
      ${closed.length > 0 && html`<${EmergencyForm} action=${begin} />`}
      ${people.map((person) => html`<${Section} key=${person.card} ...${{ session, person }}>${content(person)}<//>`)}
      <p><a href=${href("clinician/find", { ask: "others" })}>${t("clinician.found.back")}</a></p>
    `}
  <//>`;
}

/**
 * Returns one entry for each card, because IDs that are joined to a card are one person.
 * @param {Session} session @param {string[]} patients
 */
async function loadPeople(session, patients) {
  const ids = [...new Set(patients)].map(encodeURIComponent);
  const states = await Promise.all(ids.map((patient) => loadEmergency(session, patient)));
  const byCard = Map.groupBy(states, ({ card }) => card);
  return [...byCard.values()].map((hits) => ({ ...hits[0], hits }));
}

/** @param {{session: Session, person: Person, children: unknown}} props */
function Section({ session, person, children }) {
  const heading = useId();
  const names = person.hits.map(
    ({ hospital, patient }) =>
      `${session.nameOf(hospital)} · ${t("cases.patient", { id: shortId(patient) })}`,
  );
  return html`<section class="person" aria-labelledby=${heading}>
    <h2 id=${heading}>${listed(names)}</h2>
    ${children}
  </section>`;
}
