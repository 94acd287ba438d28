/** Asks other hospitals whether they know a person, and lists their answers. */

import { useEffect, useId, useState } from "preact/hooks";
import { shortId } from "../lib/cases.js";
import { Samples } from "../lib/samples.js";
import { Choices, Details, Field, Form, Loaded, href, html, useLoad } from "../lib/ui.js";
import { t, time } from "../lib/i18n.js";
import { all } from "../record/values.js";
import { namedIn } from "./warnings.js";
import { SEXES, inWords } from "./person.js";
/** @import {Session} from "../lib/session.js" */

/** @typedef {{patient: string, member: string, grade: string}} Hit */
/** @typedef {Awaited<ReturnType<typeof match>>} Answer */

const MATCH_GRADE = "http://hl7.org/fhir/StructureDefinition/match-grade";
const PURPOSES = ["ETREAT", "TREAT"];
/**
 * Outlasts a visit to one of the hits, because each question is logged and counts toward a limit.
 * @type {WeakMap<Session, Answer | null>}
 */
const latest = new WeakMap();

/** @param {{session: Session, isWanted: boolean}} props */
export function AskOthers({ session, isWanted }) {
  const heading = useId();
  const [answer, setAnswer] = useState(latest.get(session));
  const load = useLoad(() => session.get("/v1/discovery/members"));
  const [hasAsked, setAsked] = useState(false);
  // The card is low on its page, and the answers are at its end.
  useEffect(() => {
    if (isWanted || hasAsked)
      document.getElementById(heading)?.parentElement?.scrollIntoView({ block: "end" });
  }, [load.data, answer]);
  const own = session.wallet.organization;

  /** @param {Answer | null} found */
  function show(found) {
    latest.set(session, found);
    setAnswer(found);
  }
  /** @param {Record<string, string>} values @param {FormData} form */
  async function ask(values, form) {
    show(null);
    setAsked(true);
    show(await match(session, values, form.getAll("member")));
  }
  /** @param {{members: string[]}} takingPart */
  function question({ members }) {
    if (!members.includes(String(own))) return html`<p>${t("problems.discovery.off")}</p>`;
    const others = members.filter((member) => member !== own);
    if (!others.length) return html`<p>${t("clinician.others.alone")}</p>`;
    return html`<${Question}
      hospitals=${others.map((id) => [id, session.nameOf(id)])}
      ask=${ask}
    />`;
  }

  return html`<section class="card" aria-labelledby=${heading}>
    <h2 id=${heading}>${t("clinician.others.title")}</h2>
    <${Loaded} load=${load}>${question}<//>
    <div aria-live="polite">${answer && html`<${Answers} ...${{ session, answer }} />`}</div>
  </section>`;
}

/** @param {{hospitals: [string, string][], ask: (values: any, form: FormData) => unknown}} props */
const Question = ({ hospitals, ask }) =>
  html`<p class="muted">${t("clinician.others.logged")}</p>
    <${Form} submit=${t("clinician.others.submit")} action=${ask}>
      <div class="filter">
        <${Field} label=${t("clinician.desk.given")} name="given" autocomplete="off" />
        <${Field} label=${t("clinician.desk.family")} name="family" autocomplete="off" />
        <${Field} label=${t("clinician.desk.born")} name="birthDate" type="date" required />
        <${Field}
          label=${t("clinician.desk.sex")}
          name="gender"
          options=${SEXES.map((sex) => [sex, t(`clinician.desk.sexes.${sex}`)])}
        />
      </div>
      <${Samples} kind="strangers" />
      <${Details} summary=${t("clinician.others.add_number")}>
        <${Field} label=${t("clinician.others.number")} name="value" autocomplete="off" />
        <${Field}
          label=${t("clinician.others.system")}
          hint=${t("clinician.others.system_hint")}
          name="system"
        />
      <//>
      <${Choices}
        legend=${t("clinician.others.why")}
        name="purpose"
        options=${PURPOSES.map((purpose) => [purpose, t(`clinician.others.purposes.${purpose}`)])}
      />
      <${Choices} several legend=${t("clinician.others.whom")} name="member" options=${hospitals} />
    <//>`;

/**
 * Returns the Patient that the form describes, without empty elements, which FHIR forbids.
 * @param {Record<string, string>} values
 */
function describe({ given, family, birthDate, gender, system, value }) {
  /** @type {Record<string, unknown>} */
  const person = { resourceType: "Patient", birthDate };
  const name = { family: family.trim() || undefined, given: given.match(/\S+/g) ?? undefined };
  const number = { system: system.trim() || undefined, value: value.trim() || undefined };
  if (name.family || name.given) person.name = [name];
  if (number.system || number.value) person.identifier = [number];
  if (gender !== "unknown") person.gender = gender;
  return person;
}

/**
 * @param {Session} session @param {Record<string, string>} values @param {unknown[]} members
 */
async function match(session, values, members) {
  const { given, family, birthDate, value, purpose } = values;
  const resource = describe(values);
  const name = `${given} ${family}`.trim();
  const named = members.map((valueString) => ({ name: "member", valueString }));
  const bundle = await session.post(
    "/fhir/R4/Patient/$match",
    { resourceType: "Parameters", parameter: [{ name: "resource", resource }, ...named] },
    { "Purpose-Of-Use": purpose },
  );
  const { match = [], outcome = [] } = Object.groupBy(
    all(bundle, "entry"),
    ({ search }) => search.mode,
  );
  return {
    person: inWords({ id: "", name, birth_date: birthDate, number: value.trim() }),
    askedMs: session.clockMs(),
    purpose,
    hits: match.map(hitOf),
    missing: namedIn(all({ outcome }, "outcome.resource.issue"), "awaited-member"),
  };
}

/** @param {any} entry @returns {Hit} */
const hitOf = ({ resource, search }) => ({
  patient: resource.id,
  member: resource.managingOrganization.identifier.value,
  grade: all(search, "extension").find(({ url }) => url === MATCH_GRADE).valueCode,
});

/** @param {{session: Session, answer: Answer}} props */
function Answers({ session, answer: { person, askedMs, purpose, hits, missing } }) {
  const likely = hits.filter(({ grade }) => grade !== "possible");
  /** @param {Hit[]} chosen */
  const opening = (chosen) =>
    href("clinician/found", { patient: chosen.map(({ patient }) => patient).join(), purpose });
  /** @param {Hit} hit */
  const hitRow = (hit) =>
    html`<li>
      <strong>${session.nameOf(hit.member)}</strong>${" "}
      <span class="badge ${hit.grade === "possible" ? "warning" : "good"}"
        >${t(`clinician.others.grades.${hit.grade}`)}</span
      >
      <p>
        ${t("cases.patient", { id: shortId(hit.patient) })}:${" "}${t(`clinician.others.meanings.${hit.grade}`)}
      </p>
      <a class="button secondary" href=${opening([hit])}
        >${t(`clinician.others.open.${purpose}`)}</a
      >
    </li>`;
  /** @param {string} member */
  const missingRow = (member) =>
    html`<li>
      <strong>${session.nameOf(member)}</strong>${" "}
      <span class="badge bad">${t("clinician.others.silent")}</span>
      <p>${t("clinician.others.silent_meaning")}</p>
    </li>`;

  return html`<h3>${t("clinician.others.asked", { person, time: time(askedMs) })}</h3>
    ${
      missing.length
        ? html`<p class="notice bad">${t("clinician.others.incomplete")}</p>`
        : html`<p>${t("clinician.others.hits", { count: hits.length })}</p>`
    }
    <ul class="list">
      ${hits.map(hitRow)}${missing.map(missingRow)}
    </ul>
    ${
      likely.length > 1 &&
      html`<p class="muted">${t("clinician.others.all_hint")}</p>
        <a class="button" href=${opening(likely)}>${t("clinician.others.all")}</a>`
    }`;
}
