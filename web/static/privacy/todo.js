/** Lists the cases that await the user's decision, by deadline. */

import { useId, useState } from "preact/hooks";
import { inWords } from "../clinician/person.js";
import { readCardCode } from "../lib/card.js";
import {
  NoteField,
  StaffNote,
  ifUnavailable,
  patientOf,
  regulators,
  shortId,
  submitWithNote,
  useSuccess,
} from "../lib/cases.js";
import { Fingerprint } from "../lib/cosigning.js";
import { Problem } from "../lib/problems.js";
import { openUntilMs } from "../lib/requests.js";
import {
  Button,
  Choice,
  Choices,
  Details,
  Field,
  Form,
  Loaded,
  Page,
  html,
  useLoad,
} from "../lib/ui.js";
import { date, dateTime, t } from "../lib/i18n.js";
import { DAY_MS, ShowMore, answerDueMs, extentOf, supervised } from "./parts.js";
import { People, lookUp, mayLookUp, peopleWith } from "./people.js";
import { SignedRequest } from "./signed-request.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {{session: Session, succeed: (text: string) => Promise<void>}} Context */
/** @typedef {Context & {item: any}} CaseProps `item` is as the node lists it; a task has `dueMs`. */
/** @typedef {Awaited<ReturnType<typeof loadCases>>} Duties */

const SOON_DAYS = 3;
/** A patient may be waiting at the front desk, so identity changes appear without a reload. */
const CHANGES_EVERY_MS = 2000;
const PSEUDONYM = /^[0-9a-f]{32}$/i;
const UNAPPROVED = ["proposed", "unconfirmed"];

/** @param {PageProps} props */
export default function ToDo({ session }) {
  const load = useLoad(() => loadCases(session));
  const changes = useLoad(() => loadChanges(session), [], CHANGES_EVERY_MS);
  const { notice, succeed } = useSuccess(() => Promise.all([load.reload(), changes.reload()]));
  /** @param {any[]} items */
  const cards = (items) =>
    items.map(
      (item) =>
        html`<${item.Card} key=${item.Card.name + item.id} ...${{ session, succeed, item }} />`,
    );

  /** @param {Duties} duties */
  function answer({ tasks }) {
    const count = tasks.length;
    const overdue = tasks.filter(({ dueMs }) => dueMs < session.nowMs()).length;
    const asked = changes.data?.filter(({ change }) => UNAPPROVED.includes(change.status)).length;
    if (asked) return t("privacy.changes.answer", { count: asked });
    if (overdue) return t("privacy.todo.answer_overdue", { count, overdue });
    return t("privacy.todo.answer", { count, date: count && date(tasks[0].dueMs) });
  }

  return html`<${Page} title=${t("privacy.todo.title")} answer=${answer} load=${load}>
    ${(/** @type {Duties} */ { tasks, holds }) => html`
      ${notice} ${Boolean(changes.data?.length) && html`<h2>${t("privacy.changes.title")}</h2>`}
      <${Loaded} load=${changes}><${ShowMore} items=${changes.data}>${cards}<//><//>
      ${tasks.length > 0 && html`<h2>${t("privacy.todo.urgent_first")}</h2>`}
      <${ShowMore} items=${tasks}>${cards}<//>
      ${session.wallet.kind === "administrator" && html`<${Details} key=${`erase ${tasks.length}`} summary=${t("privacy.erasure.new")}><${RequestErasure} ...${{ session, succeed }} /><//>`}
      <h2>${t("privacy.holds.title")}</h2>
      <p>${t("privacy.holds.count", { count: holds.length })}</p>
      <${ShowMore} items=${holds}>${cards}<//>
      <${Details} key=${holds.length} summary=${t("privacy.holds.new")}
        ><${PlaceHold} ...${{ session, succeed }}
      /><//>
    `}
  <//>`;
}

/** @param {Session} session @param {string[]} members @param {string} list */
async function all(session, members, list) {
  const lists = members.map((each) => session.list(`/v1/organizations/${each}/${list}?limit=200`));
  // A former member's case is listed for every organization that may handle it.
  const found = (await Promise.all(lists)).flat();
  return [...new Map(found.map((each) => [each.id, each])).values()];
}

/**
 * Loads the open identity changes, unapproved ones first. A new one comes after those, so that it
 * cannot take the place of a button that is about to be clicked.
 * @param {Session} session
 */
async function loadChanges(session) {
  if (session.wallet.kind !== "auditor") return [];
  const found = await all(session, supervised(session), "open-identity-changes");
  const rank = (/** @type {any} */ { change }) =>
    change.approver ? Number.MAX_VALUE : change.proposer.signed_ms;
  return found.sort((a, b) => rank(a) - rank(b)).map((each) => ({ ...each, Card: Change }));
}

/**
 * Loads the user's cases. Administrators handle only erasures and legal holds.
 * @param {Session} session
 */
async function loadCases(session) {
  const judges = session.wallet.kind === "auditor" ? [String(session.wallet.organization)] : [];
  const [signed, reviews, disputes, erasures, holds] = await Promise.all([
    all(session, judges.length ? supervised(session) : [], "signed-requests"),
    all(session, judges, "reviews"),
    all(session, judges, "disputes"),
    all(session, supervised(session), "erasures"),
    all(session, supervised(session), "holds"),
  ]);
  const tasks = [
    ...signed.map((each) => ({ ...each, Card: Signed, dueMs: openUntilMs(each.request) })),
    ...reviews.map((each) => ({ ...each, Card: Review, dueMs: each.emergency.review_by_ms })),
    ...disputes.map((each) => ({
      ...each,
      Card: Dispute,
      dueMs: answerDueMs(each.dispute.disputed_ms),
    })),
    ...erasures
      .filter(({ obstacle }) => obstacle !== "hold")
      .map((each) => ({ ...each, Card: Erasure, dueMs: answerDueMs(each.erasure.requested_ms) })),
  ];
  const blocked = new Set(
    erasures.filter(({ obstacle }) => obstacle === "hold").map(({ id }) => patientOf(id)),
  );
  return {
    tasks: tasks.sort((a, b) => a.dueMs - b.dueMs),
    holds: holds.map((each) => ({ ...each, Card: Hold, blocks: blocked.has(patientOf(each.id)) })),
  };
}

/** @param {CaseProps & {title: string, by?: string, children: unknown}} props `by` is the reader. */
function Case({ session, item, title, by, children }) {
  const heading = useId();
  const days = Math.floor((item.dueMs - session.nowMs()) / DAY_MS);
  return html`<article
    class="notice ${days < 0 ? "bad" : days < SOON_DAYS ? "warning" : ""}"
    aria-labelledby=${heading}
  >
    <h3 id=${heading}>${title} · ${t("cases.patient", { id: shortId(item.id) })}</h3>
    ${item.dueMs && html`<p><span class="badge">${days < 0 ? t("privacy.todo.overdue", { date: date(item.dueMs) }) : t("privacy.todo.days_left", { count: days })}</span></p>`}
    ${children}
    <${Details}>
      <dl>
        <dt>${t("cases.pseudonym")}</dt>
        <dd>${patientOf(item.id)}</dd>
        <dt>${t("privacy.todo.case")}</dt>
        <dd>${item.id}</dd>
        ${
          by &&
          html`<dt>${t("privacy.todo.reader")}</dt>
            <dd>${by}</dd>`
        }
      </dl>
    <//>
  </article>`;
}

/** @param {{principal: string, signed_ms: number}} signer */
const correction = ({ principal, signed_ms }) =>
  html`<p class="notice warning">
    ${t("privacy.changes.corrected", { id: shortId(principal), when: dateTime(signed_ms) })}
  </p>`;

/** @param {CaseProps} props */
function Change(props) {
  const { session, succeed, item } = props;
  const { status, patients, proposer, records, organization, withdrawal } = item.change;
  const kind = item.change.undoes_join ? "undo" : item.change.kind;
  const hasSetKeys = kind === "first_keys" && status === "waiting";
  // Only the proposer's own gateway knows their name.
  const { data: named } = useLoad(() =>
    session
      .list(
        `/v1/gateway/identity-changes?from=${proposer.signed_ms}&until=${proposer.signed_ms + 1}`,
      )
      .catch(ifUnavailable([])),
  );
  const values = {
    name: named?.find(({ id }) => id === item.id)?.name ?? shortId(proposer.principal),
    hospital: session.nameOf(organization),
    when: dateTime(proposer.signed_ms),
    other: shortId(patients[1] ?? ""),
    count: records.length,
  };
  /** @param {string} step */
  const button = (step, fields = {}, label = step) =>
    html`<${Button}
      kind=${step === "cancel" && "secondary"}
      action=${() => session.submit([{ type: `identity.${step}`, change: item.id, ...fields }]).then(() => succeed(t("privacy.judge.done")))}
      >${t(`privacy.changes.${label}`)}<//
    >`;
  const compared = patients.slice(0, item.change.signing_key ? 1 : 2);
  return html`<${Case} ...${props} title=${t(`privacy.changes.kinds.${kind}`)}>
    <${People} session=${session} patients=${compared} isDue=${UNAPPROVED.includes(status)} />
    <p><span class="badge">${t(`privacy.changes.statuses.${status}`)}</span></p>
    <p>${t("privacy.changes.by", values)} ${t(`privacy.changes.checks.${kind}`, values)}</p>
    ${item.change.corrections.map(correction)}
    ${item.change.signing_key && html`<${Fingerprint} card=${{ ...item.change, id: patients[0] }} />`}
    ${hasSetKeys && html`<p>${t(`privacy.changes.${withdrawal ? "asked_back" : "take_back_how"}`, { name: withdrawal && shortId(withdrawal.principal) })}</p>`}
    <div class="actions">
      ${UNAPPROVED.includes(status) && button("approve", { officer: session.wallet.principal })}
      ${status !== "unconfirmed" && button("cancel", {}, hasSetKeys ? "take_back" : "cancel")}
    </div>
  <//>`;
}

/** @param {CaseProps} props */
const Signed = (props) =>
  html`<${Case}
    ...${props}
    title=${t("privacy.signed.title")}
    by=${props.item.request.requested_by}
  >
    <${People} session=${props.session} patients=${[patientOf(props.item.id)]} isDue />
    <${SignedRequest} ...${props} />
  <//>`;

/** @param {CaseProps} props */
function Review(props) {
  const {
    session,
    item: { id, emergency },
  } = props;
  const name = session.nameOf(emergency.organization);
  const texts = emergency.transfer ? "privacy.review.transfer" : "privacy.review";
  const receiver = session.nameOf(emergency.reviewer);
  return html`<${Case} ...${props} title=${t(`${texts}.title`)} by=${emergency.opened_by}>
    <p>${t(`${texts}.what`, { name, receiver, when: dateTime(emergency.opened_ms) })}</p>
    <${StaffNote} session=${session} patient=${patientOf(id)} hash=${emergency.note} />
    ${emergency.recent > 1 && html`<p>${t("privacy.review.recent", { name, count: emergency.recent })}</p>`}
    ${
      emergency.closed_by === null && session.nowMs() < emergency.ends_ms
        ? html`<p>${t("privacy.review.still_open", { when: dateTime(emergency.ends_ms) })}</p>`
        : html`<${Judge}
            ...${props}
            action=${{ type: "emergency.review", emergency: id }}
            others=${[emergency.organization, ...regulators(session)]}
            hint=${t("privacy.review.note_hint", { name })}
          />`
    }
  <//>`;
}

/** @param {CaseProps} props */
function Dispute(props) {
  const {
    session,
    item: { id, access, dispute, reader, logged_ms },
  } = props;
  const facts = {
    who: [t(`kinds.${reader.kind}`), reader.organization].filter(Boolean).join(", "),
    when: dateTime(logged_ms),
    what: extentOf(access),
    purpose: t(`privacy.purposes.${access.purpose}`),
    basis: t(`privacy.bases.${access.basis}`),
  };
  return html`<${Case} ...${props} title=${t("privacy.dispute.title")} by=${access.actor}>
    <p>${t("privacy.dispute.what", { date: date(dispute.disputed_ms) })}</p>
    ${dispute.note && html`<${StaffNote} session=${session} patient=${patientOf(id)} hash=${dispute.note} />`}
    <dl class="side-by-side">
      ${Object.entries(facts).map(
        ([name, text]) =>
          html`<div>
            <dt>${t(`privacy.columns.${name}`)}</dt>
            <dd>${text}</dd>
          </div>`,
      )}
    </dl>
    <${Judge}
      ...${props}
      action=${{ type: "access.resolve", access: id }}
      hint=${t("cases.note_hint")}
    />
  <//>`;
}

/** @param {CaseProps & {action: {type: string}, others?: string[], hint: string}} props */
function Judge({ session, succeed, item, action, others, hint }) {
  /** @param {{outcome: string, noteText: string}} values */
  async function judge({ outcome, noteText }) {
    await submitWithNote(
      session,
      { ...action, outcome },
      { noteText, patient: patientOf(item.id), others },
    );
    await succeed(t("privacy.judge.done"));
  }
  return html`<${Form} submit=${t("privacy.judge.submit")} action=${judge}>
    <${Choices}
      legend=${t("privacy.judge.question")}
      name="outcome"
      options=${[
        ["justified", t("privacy.judge.yes")],
        ["unjustified", t("privacy.judge.no")],
      ]}
    />
    <${NoteField} label=${t("privacy.judge.note")} hint=${hint} />
  <//>`;
}

/** @param {CaseProps} props */
function Erasure(props) {
  const {
    session,
    succeed,
    item: { id, erasure, obstacle, held_elsewhere = [] },
  } = props;
  const patient = patientOf(id);
  const scope = erasure.records.length ? "record" : erasure.category ? "category" : "all";

  /** A large erasure takes several transactions, and gets more parts if entries must be kept. */
  async function approve() {
    let parts,
      due = [{ id }];
    do {
      for (const part of due) await session.submit([{ type: "erasure.approve", erasure: part.id }]);
      const all = await session.list(`/v1/patients/${patient}/erasures`);
      parts = all.filter(
        (each) => each.erasure.request === erasure.request && patientOf(each.id) === patient,
      );
      due = parts.filter((each) => each.erasure.ended_ms === null && !each.obstacle);
    } while (due.length);
    if (parts.every((each) => each.erasure.status === "refused"))
      throw new Problem("erasure.retention_unmet");
    await succeed(parts[0].complete ? t("privacy.erasure.done") : t("privacy.erasure.incomplete"));
  }

  /** @param {{noteText: string}} values */
  async function decline({ noteText }) {
    const others = obstacle === "void" ? [] : [patientOf(erasure.request)];
    await submitWithNote(
      session,
      { type: "erasure.cancel", erasure: id },
      { noteText, patient, others },
    );
    await succeed(t("privacy.erasure.declined"));
  }

  const who = erasure.by_staff ? t("privacy.erasure.staff") : t("privacy.erasure.patient");
  const values = { who, date: date(erasure.requested_ms), count: erasure.records.length };
  return html`<${Case} ...${props} title=${t("privacy.erasure.title")}>
    <${People} session=${session} patients=${[patient]} isDue=${!obstacle} />
    <p>${t(`privacy.erasure.${scope}`, values)}</p>
    ${held_elsewhere.map((/** @type {string} */ member) => html`<p class="notice warning">${t("privacy.erasure.held_elsewhere", { name: session.nameOf(member) })}</p>`)}
    ${
      erasure.status === "requested" || obstacle
        ? html`${
              obstacle
                ? html`<p>${t(`privacy.erasure.obstacles.${obstacle}`)}</p>`
                : html`<${Form}
                    kind="danger"
                    submit=${t("privacy.erasure.approve")}
                    action=${approve}
                  >
                    <${Choice} name="sure" required label=${t("privacy.erasure.sure")} />
                  <//>`
            }
            <${Details} summary=${t("privacy.erasure.keep")}
              ><${PlaceHold} ...${{ session, succeed, patient }} category=${erasure.category}
            /><//>
            <${Details} summary=${t("privacy.erasure.cannot")}>
              <${Form} submit=${t("privacy.erasure.decline")} action=${decline}>
                <${NoteField} label=${t("privacy.erasure.why")} />
              <//>
            <//>`
        : html`<${Form} submit=${t("privacy.erasure.finish")} action=${approve}
            ><p>${t("privacy.erasure.interrupted")}</p><//
          >`
    }
  <//>`;
}

/** The form with which an administrator asks to erase a patient without keys. @param {Context} props */
function RequestErasure({ session, succeed }) {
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

/** Returns the pseudonym in a card code or a typed pseudonym. @param {string} code */
function patientIn(code) {
  const patient = readCardCode(code)?.patient ?? code.trim().toLowerCase();
  if (!PSEUDONYM.test(patient)) throw new Problem("card.malformed");
  return patient;
}

/** @param {CaseProps} props */
function Hold(props) {
  const {
    session,
    succeed,
    item: { id, hold, blocks },
  } = props;
  const values = { name: session.nameOf(hold.organization), date: date(hold.placed_ms) };
  const mayLift = [hold.organization, ...regulators(session)].includes(session.wallet.organization);
  const [isAsking, ask] = useState(false);
  async function lift() {
    await session.submit([{ type: "hold.lift", hold: id }]);
    await succeed(t("privacy.holds.lifted"));
  }
  return html`<${Case} ...${props} title=${t("privacy.holds.hold")}>
    <${People} session=${session} patients=${[patientOf(id)]} isDue=${isAsking} />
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
function PlaceHold({ session, succeed, patient: given, category }) {
  const [people, setPeople] = useState(/** @type {{id: string}[]} */ ([]));
  /** @param {{code: string}} values */
  async function find({ code }) {
    if (readCardCode(code) || PSEUDONYM.test(code.trim()) || !mayLookUp(session))
      return setPeople((await peopleWith(session, [patientIn(code)])).people);
    const found = await lookUp(session, { number: code }).catch(ifUnavailable(null));
    if (!found) throw new Problem("hold.no_such_number");
    setPeople(found.people);
  }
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
  if (!given && !people.length) {
    const label = t(mayLookUp(session) ? "privacy.holds.number" : "privacy.holds.patient");
    return html`<${Form} key="find" submit=${t("privacy.holds.find")} action=${find}>
      <${Field} name="code" required autocomplete="off" label=${label} />
    <//>`;
  }
  const options = people.map((person) => [person.id, inWords(person)]);
  const chosen = people.length === 1 ? [people[0].id] : [];
  const cancel = !given && (() => setPeople([]));
  return html`<${Form} submit=${t("privacy.holds.place")} action=${place} cancel=${cancel}>
    ${!given && html`<${Choices} legend=${t("privacy.holds.whose")} name="patient" ...${{ options, chosen }} />`}
    <${NoteField} required label=${t("privacy.holds.why")} />
  <//>`;
}
