/** The form that grants a consent. */

import { useState } from "preact/hooks";
import { Problem } from "../lib/problems.js";
import { Choices, Field, Form, Loaded, html, useLoad } from "../lib/ui.js";
import { date, loadPart, t } from "../lib/i18n.js";
import { answerRequest, replacePermissions } from "./answer.js";
import { DAY_MS, heldBy, loadParts, purposesInWords, untilInWords } from "./consents.js";
import { Held } from "./decisions.js";
import { entriesModule } from "./patient.js";
/** @import {Session} from "../lib/session.js" */
/** @import {View} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

await loadPart("access");

const OFFERED_PURPOSES = ["TREAT", "HPAYMT", "HRESCH"];

/**
 * Returns the members as select options, starting with an empty choice.
 * @param {Session} session
 */
export const memberOptions = (session) => [
  ["", t("patient.choose")],
  ...session.members.map(({ id, name }) => [id, name]),
];

/** Restricted entries are shared only if the patient checks this box. */
export const RestrictedBox = () =>
  html`<${Choices}
    several
    legend=${t("patient.permit.restricted_why")}
    name="restricted"
    chosen=${[]}
    options=${[["yes", t("patient.permit.restricted")]]}
  />`;

/**
 * The form that grants a consent, which replaces the grantee's among `permissions`. With `asked`,
 * it answers that access request.
 * @param {{view: View, close: () => void, asked?: {id: string, request: any},
 *   permissions?: any[]}} props
 */
export function PermitForm({ view: { patient, done }, close, asked, permissions = [] }) {
  const { session } = patient;
  const {
    organization,
    purposes = OFFERED_PURPOSES,
    categories = [],
    valid_until_ms: askedMs = null,
  } = asked?.request ?? {};
  const [isLimited, setLimited] = useState(categories.length > 0);
  const [held, setHeld] = useState(/** @type {any[]} */ ([]));
  const periods = ["30", "365"].map((days) => [days, t(`patient.permit.days.${days}`)]);
  if (askedMs) periods.unshift(["asked", t("patient.permit.as_asked", { date: date(askedMs) })]);

  /** @param {Record<string, string>} values @param {FormData} all */
  async function permit({ grantee = organization, period }, all) {
    const ends = new Map([
      ["asked", askedMs],
      ["open", null],
    ]);
    const terms = {
      purposes: all.getAll("purposes").sort(),
      categories: all.getAll("categories").sort(),
      valid_until_ms: ends.has(period)
        ? ends.get(period)
        : session.nowMs() + Number(period) * DAY_MS,
    };
    // The ledger treats an empty list as "all", so require a selection.
    const scopes = isLimited && !terms.categories.length ? [] : [terms.categories];
    // "All" excludes restricted records, so they get a permission of their own.
    if (all.has("restricted"))
      scopes.push([await (await entriesModule()).restrictedCategory(patient.id)]);
    if (!terms.purposes.length || !scopes.length) throw new Problem("consent.nothing_chosen");
    const grants = await Promise.all(
      scopes.map((categories) => patient.grant("permit", grantee, { ...terms, categories })),
    );
    const warning = asked
      ? await answerRequest(patient, asked, grants)
      : await replacePermissions(patient, scopeOf(all), grants);
    close();
    await done(
      t("patient.permit.done", {
        who: session.nameOf(grantee),
        until: untilInWords(terms.valid_until_ms),
      }) + warning,
    );
  }

  /** @param {any} event */
  const noteHeld = (event) =>
    setHeld(heldBy(permissions, scopeOf(new FormData(event.target.form))));

  return html`<div onChange=${noteHeld}>
    <${Form} submit=${t("patient.permit.submit")} action=${permit} cancel=${close}>
      ${!asked && html`<${Field} label=${t("patient.permit.who")} name="grantee" required options=${memberOptions(session)} />`}
      <div onChange=${(/** @type {any} */ event) => setLimited(event.target.value === "some")}>
        <${Choices}
          legend=${t("patient.permit.what")}
          name="extent"
          chosen=${[categories.length ? "some" : "all"]}
          options=${["all", "some"].map((each) => [each, t(`patient.permit.${each}`)])}
        />
      </div>
      ${isLimited && html`<${PartChoices} patient=${patient} asked=${categories} />`}
      ${!patient.lacksRestricted && html`<${RestrictedBox} />`}
      <${Choices}
        several
        legend=${t("patient.permit.why")}
        name="purposes"
        chosen=${asked ? purposes : ["TREAT"]}
        options=${purposes.map((/** @type {string} */ each) => [each, t("patient.permit.for", { purpose: purposesInWords([each]) })])}
      />
      <${Choices}
        legend=${t("patient.permit.period")}
        name="period"
        chosen=${[periods[0][0]]}
        options=${[...periods, ["open", t("patient.permit.open")]]}
      />
      <div role="status">
        ${held.length > 0 && html`<div class="notice warning"><${Held} ...${{ patient, held }} /></div>`}
      </div>
    <//>
  </div>`;
}

/** Returns whom the form permits, and for what. @param {FormData} all */
const scopeOf = (all) => ({
  organization: String(all.get("grantee")),
  purposes: all.getAll("purposes").map(String),
});

/** @param {{patient: Patient, asked: string[]}} props */
function PartChoices({ patient, asked }) {
  const [chosen, setChosen] = useState(asked);
  const load = useLoad(async () => {
    const { emergencySummary, restrictedCategory } = await entriesModule();
    const parts = await loadParts(patient);
    const ids = new Set([...parts.keys(), ...asked]);
    ids.delete(await restrictedCategory(patient.id));
    const options = [...ids].map((id) => [id, parts.get(id) ?? t("patient.permit.part_asked")]);
    return { options, summary: await emergencySummary(patient.id) };
  });
  /** @param {any} event */
  const update = (event) =>
    setChosen(new FormData(event.target.form).getAll("categories").map(String));
  return html`<${Loaded} load=${load}>
    <div onChange=${update}>
      <${Choices}
        several
        legend=${t("patient.permit.parts")}
        name="categories"
        chosen=${asked}
        options=${load.data?.options ?? []}
      />
    </div>
    <div role="status">
      ${!chosen.includes(load.data?.summary ?? "") && html`<p class="notice warning">${t("patient.permit.no_summary")}</p>`}
    </div>
  <//>`;
}
