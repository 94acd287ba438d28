/** Places, shows and lifts legal holds. */

import { useState } from "preact/hooks";
import { inWords } from "../clinician/person.js";
import { NoteField, StaffNote, patientOf, regulators, submitWithNote } from "../lib/cases.js";
import { Button, Choices, Form, html } from "../lib/ui.js";
import { date, t } from "../lib/i18n.js";
import { Case } from "./case.js";
import { Finder } from "./finder.js";
import { People } from "./people.js";
/** @import {CaseProps, Context} from "./case.js" */

/** @param {CaseProps} props */
export function Hold(props) {
  const {
    session,
    succeed,
    item: { id, person, hold, blocks },
  } = props;
  const values = { name: session.nameOf(hold.organization), date: date(hold.placed_ms) };
  const mayLift = [hold.organization, ...regulators(session)].includes(session.wallet.organization);
  const [isAsking, ask] = useState(false);
  async function lift() {
    await session.submit([{ type: "hold.lift", hold: id }]);
    await succeed(t("privacy.holds.lifted"));
  }
  return html`<${Case} ...${props} title=${t("privacy.holds.hold")}>
    <${People} session=${session} patients=${[person]} isDue=${isAsking} />
    <p>${hold.category ? t("privacy.holds.category", values) : t("privacy.holds.all", values)}</p>
    ${hold.author && html`<p>${t("privacy.holds.own", values)}</p>`}
    <p class="muted">${t("privacy.holds.extent")}</p>
    ${hold.note && html`<${StaffNote} session=${session} patient=${patientOf(id)} hash=${hold.note} />`}
    ${blocks && html`<p>${t("privacy.holds.blocks")}</p>`}
    ${isAsking && html`<p role="alert">${t("privacy.holds.sure")}</p>`}
    ${mayLift && html`<div class="actions"><${Button} kind="secondary" action=${() => ask(!isAsking)}>${t(isAsking ? "app.cancel" : "privacy.holds.lift")}<//>${isAsking && html`<${Button} kind="danger" action=${lift}>${t("privacy.holds.yes")}<//>`}</div>`}
  <//>`;
}

/**
 * The form that places a legal hold. It asks for the patient unless one is given.
 * @param {Context & {patient?: string, category?: string}} props
 */
export function PlaceHold({ session, succeed, patient: given, category }) {
  const [people, setPeople] = useState(/** @type {{id: string}[]} */ ([]));
  /** @param {{patient: string, noteText: string}} values */
  async function place({ patient = String(given), noteText }) {
    const { principal } = await session.get(`/v1/principals/${patient}`);
    await submitWithNote(
      session,
      { type: "hold.place", hold: await session.newId(patient), category },
      { noteText, patient, others: [principal.organization] },
    );
    await succeed(t("privacy.holds.placed"));
  }
  if (!given && !people.length) return html`<${Finder} session=${session} onFound=${setPeople} />`;
  const options = people.map((person) => [person.id, inWords(person)]);
  const chosen = people.length === 1 ? [people[0].id] : [];
  const cancel = !given && (() => setPeople([]));
  return html`<${Form} submit=${t("privacy.holds.place")} action=${place} cancel=${cancel}>
    ${!given && html`<${Choices} legend=${t("privacy.holds.whose")} name="patient" ...${{ options, chosen }} />`}
    <${NoteField} required label=${t("privacy.holds.why")} />
  <//>`;
}
