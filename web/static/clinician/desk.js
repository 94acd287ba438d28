/** The front desk: registers patients, and connects their first or their new phone. */

import { useEffect, useState } from "preact/hooks";
import { birthDates, patientOf } from "../lib/cases.js";
import { Fingerprint } from "../lib/cosigning.js";
import { HideSwitch } from "../lib/findable.js";
import { Invitation } from "../lib/invitation.js";
import { Problem } from "../lib/problems.js";
import {
  Button,
  Choice,
  Details,
  Field,
  Form,
  Page,
  fromThisPage,
  href,
  html,
  useLoad,
} from "../lib/ui.js";
import { dateTime, t } from "../lib/i18n.js";
import {
  CorrectLink,
  Matches,
  PatientSearch,
  aboutPatient,
  escaped,
  findPatients,
  identify,
} from "./patients.js";
import { SEXES } from "./person.js";
import { SharedByStaff } from "./shared.js";
/** @import {Card} from "../lib/cosigning.js" */
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {PatientProps} from "./patients.js" */

const POLL_MS = 1500;
const OnePatient = aboutPatient(Connect);

/** @param {string} patient @param {string} person */
const deskLink = (patient, person) =>
  html`<a href=${href("clinician/desk", { patient })}>${person}</a>`;

/** @param {PageProps} props */
export default function Desk(props) {
  const { session, query } = props;
  if (query.patient) return html`<${OnePatient} ...${props} />`;
  return html`<${Page} title=${t("clinician.desk.title")} answer=${t("clinician.desk.answer")}>
    <section class="card">
      <h2>${t("clinician.desk.known")}</h2>
      <${PatientSearch} session=${session}>${deskLink}<//>
    </section>
    <section class="card">
      <h2>${t("clinician.desk.new")}</h2>
      <p class="muted">${t("clinician.desk.search_first")}</p>
      <${Registration} session=${session} />
    </section>
  <//>`;
}

/** Offers the patients with the same family name and birth date first. @param {{session: Session}} props */
function Registration({ session }) {
  const [alike, setAlike] = useState(
    /** @type {Awaited<ReturnType<typeof findPatients>> | null} */ (null),
  );

  /** @param {string} family @param {string} birthDate */
  async function checkIsNew(family, birthDate) {
    const criteria = Object.entries({ family: escaped(family), birthdate: birthDate });
    const found = await findPatients(session, criteria);
    // The patients whom only other hospitals know are no duplicates here.
    const causes = found.causes.filter((cause) => cause !== "other-authors");
    if (!found.total && !causes.length) return;
    setAlike({ ...found, causes });
    throw new Problem("patient.may_exist");
  }

  /** @param {Record<string, string>} values */
  async function register({ given, family, birthDate, gender }) {
    const goOn = fromThisPage();
    if (!alike) await checkIsNew(family.trim(), birthDate);
    const name = [{ family: family.trim(), given: given.match(/\S+/g) ?? undefined }];
    const { id } = await session.write(
      "/fhir/R4/Patient",
      { resourceType: "Patient", name, gender, birthDate },
      { Prefer: "return=representation, no-demo-wallet" },
    );
    goOn(href("clinician/desk", { patient: patientOf(id) }));
  }

  const submit = t(alike ? "clinician.desk.register_anyway" : "clinician.desk.register");
  return html`<div onInput=${() => setAlike(null)}>
    <${Form} submit=${submit} kind=${alike && "secondary"} action=${register}>
      ${alike && html`<${Matches} found=${alike}>${deskLink}<//>`}
      <${Field} label=${t("clinician.desk.given")} name="given" autocomplete="off" />
      <${Field} label=${t("clinician.desk.family")} name="family" autocomplete="off" required />
      <${Field}
        label=${t("clinician.desk.born")}
        name="birthDate"
        type="date"
        required
        ...${birthDates(session)}
      />
      <${Field}
        label=${t("clinician.desk.sex")}
        name="gender"
        options=${SEXES.map((each) => [each, t(`clinician.desk.sexes.${each}`)])}
      />
    <//>
  </div>`;
}

/** @param {PatientProps} props */
function Connect({ session, patient }) {
  const [code, setCode] = useState("");
  // Fetch the name only once, because each read appears in the patient's access log.
  const [named] = useState(() => identify(session, patient));
  const load = useLoad(async () => {
    const [person, changes] = await Promise.all([
      named,
      session.list(`/v1/patients/${patient}/identity-changes`),
    ]);
    // Read the keys last. If they were older than an approval, the page would show no phone and
    // stop polling.
    const { principal, card } = await session.get(`/v1/principals/${patient}`);
    const home = session.actingFor(principal.organization) ?? principal.organization;
    // First keys already work while they wait.
    const open = changes.findLast(
      ({ change: { kind, status, signing_key, ended_ms } }) =>
        signing_key && !ended_ms && (kind === "recovery" || status === "proposed"),
    );
    const provisional = changes.find(
      ({ change: { kind, status } }) => kind === "first_keys" && status === "waiting",
    );
    let state = open?.change.status ?? (principal.encryption_key ? "connected" : "none");
    if (state === "none" && card !== patient) state = "joined";
    if (home !== session.wallet.organization) state = "elsewhere";
    return {
      person,
      state,
      open,
      provisional,
      hospital: session.nameOf(home),
      due: open && dateTime(open.change.due_ms),
    };
  });
  const { state, open, provisional } = load.data ?? {};
  const isPending = ["proposed", "waiting"].includes(state);
  useEffect(() => {
    if (!isPending) return;
    const timer = setInterval(load.reload, POLL_MS);
    return () => clearInterval(timer);
  }, [state]);
  const type = state === "none" ? "patient.activate" : "recovery.open";

  const invite = async () =>
    setCode((await session.post("/v1/cosignings", { purpose: type, patient })).code);
  const withdraw = (change = open.id) =>
    session.submit([{ type: "identity.cancel", change }]).then(load.reload);
  const end = () => load.reload().then(() => setCode(""));
  /** @param {Card} card */
  const actionFor = async ({ signing_key, encryption_key }) => ({
    type,
    change: await session.newId(patient),
    actor: session.wallet.principal,
    signing_key,
    encryption_key,
  });

  function next() {
    if (["elsewhere", "joined"].includes(state)) return null;
    if (code)
      return html`<${Invitation}
        ...${{ session, code, actionFor }}
        done=${end}
        cancelled=${end}
      />`;
    const withdrawal = html`<${Button} kind="danger" action=${() => withdraw()}
      >${t("clinician.desk.withdraw")}<//
    >`;
    if (isPending)
      return html`<${Fingerprint} card=${{ ...open.change, id: patient }} />${withdrawal}`;
    return html` ${
        state === "objected" &&
        html`<div class="notice warning">
          <p>${t("clinician.desk.overrule")}</p>
          <${Details}><code>medlock identity overrule ${open.id}</code><//>
          <p>${t("clinician.desk.impostor")}</p>
          ${withdrawal}
        </div>`
      }
      ${
        state === "none" &&
        html`<div class="notice">
          <p>${t("clinician.desk.card")}</p>
          <a class="button secondary" href=${href("clinician/find")}>${t("clinician.desk.scan")}</a>
        </div>`
      }
      <section class="card">
        <h2>${state === "none" ? t("clinician.desk.first") : t("clinician.desk.lost")}</h2>
        <p>${state === "none" ? t("clinician.desk.first_how") : t("clinician.desk.lost_how")}</p>
        <${Form} submit=${t("invitation.show")} action=${invite}>
          <${Choice} label=${t("clinician.desk.checked")} name="checked" required />
        <//>
      </section>
      ${
        provisional &&
        html`<section class="card">
          <h2>${t("clinician.desk.wrong_person")}</h2>
          <p>
            ${t(`clinician.desk.${provisional.change.withdrawal ? "asked_back" : "take_back_how"}`)}
          </p>
          <${Button} kind="secondary" action=${() => withdraw(provisional.id)}
            >${t("clinician.desk.take_back")}<//
          >
        </section>`
      }`;
  }

  return html`<${Page}
    key=${code}
    title=${t("clinician.desk.one_title")}
    load=${load}
    answer=${() => t(`clinician.desk.states.${state}`, load.data)}
    >${() => html`${next()}<${SharedByStaff} ...${{ session, patient }} />${state !== "elsewhere" && html`<${CorrectLink} patient=${patient} /><${HideSwitch} ...${{ session, patient }} />`}`}<//
  >`;
}
