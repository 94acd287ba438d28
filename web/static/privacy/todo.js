/** Lists the cases that await the user's decision, by deadline. */

import {
  NoteField,
  StaffNote,
  ifUnavailable,
  patientOf,
  regulators,
  shortId,
  staffInWords,
  submitWithNote,
  useSuccess,
} from "../lib/cases.js";
import { Fingerprint } from "../lib/cosigning.js";
import { openUntilMs } from "../lib/requests.js";
import { Button, Choices, Details, Form, Loaded, Page, html, useLoad } from "../lib/ui.js";
import { date, dateTime, listed, t } from "../lib/i18n.js";
import { Case } from "./case.js";
import { RequestErasure, erasureCases } from "./erasures.js";
import { Unhide } from "./finder.js";
import { Hold, PlaceHold } from "./holds.js";
import { ShowMore, answerDueMs, extentOf, supervised } from "./parts.js";
import { People } from "./people.js";
import { SignedRequest } from "./signed-request.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */
/** @import {CaseProps} from "./case.js" */

/** @typedef {Awaited<ReturnType<typeof loadCases>>} Duties */

/** A patient may be waiting at the front desk, so identity changes appear without a reload. */
const CHANGES_EVERY_MS = 2000;
const UNAPPROVED = ["proposed", "unconfirmed"];

/** @param {PageProps} props */
export default function ToDo({ session }) {
  const load = useLoad(() => loadCases(session));
  const changes = useLoad(() => loadChanges(session), [], CHANGES_EVERY_MS);
  const { notice, succeed } = useSuccess(() => Promise.all([load.reload(), changes.reload()]));
  const { kind, organization } = session.wallet;
  const mayUnhide = kind === "auditor" && session.member(organization)?.role !== "regulator";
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
      ${kind === "administrator" && html`<${Details} key=${`erase ${tasks.length}`} summary=${t("privacy.erasure.new")}><${RequestErasure} ...${{ session, succeed }} /><//>`}
      <h2>${t("privacy.holds.title")}</h2>
      <p>${t("privacy.holds.count", { count: holds.length })}</p>
      <${ShowMore} items=${holds}>${cards}<//>
      <${Details} key=${holds.length} summary=${t("privacy.holds.new")}
        ><${PlaceHold} ...${{ session, succeed }}
      /><//>
      ${mayUnhide && html`<${Unhide} session=${session} />`}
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
    ...erasureCases(erasures),
  ];
  const blocked = new Set(
    erasures.filter(({ obstacle }) => obstacle === "hold").map(({ person }) => person),
  );
  return {
    tasks: tasks.sort((a, b) => a.dueMs - b.dueMs),
    holds: holds.map((each) => ({ ...each, Card: Hold, blocks: blocked.has(each.person) })),
  };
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
    name: staffInWords(proposer.principal, named?.find(({ id }) => id === item.id)?.name),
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
    ${hasSetKeys && html`<p>${t(`privacy.changes.${withdrawal ? "asked_back" : "take_back_how"}`, { name: withdrawal && staffInWords(withdrawal.principal, null) })}</p>`}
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
    <${People} session=${props.session} patients=${[props.item.person]} isDue />
    <${SignedRequest} ...${props} />
  <//>`;

/** @param {CaseProps} props */
function Review(props) {
  const {
    session,
    item: { id, person, emergency },
  } = props;
  const name = session.nameOf(emergency.organization);
  const texts = emergency.transfer ? "privacy.review.transfer" : "privacy.review";
  const receiver = session.nameOf(emergency.reviewer);
  return html`<${Case} ...${props} title=${t(`${texts}.title`)} by=${emergency.opened_by}>
    <${People} session=${session} patients=${[person]} isDue=${false} />
    <p>${t(`${texts}.what`, { name, receiver, when: dateTime(emergency.opened_ms) })}</p>
    <${StaffNote} session=${session} patient=${patientOf(id)} hash=${emergency.note} />
    <${Reads} session=${session} id=${id} />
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

/** Returns the role and the organization of a reader, whose name only that organization knows. */
const roleOf = (/** @type {any} */ { kind, organization }) =>
  [t(`kinds.${kind}`), organization].filter(Boolean).join(", ");

/** Says how much was read under an emergency or a transfer. @param {{session: Session, id: string}} props */
function Reads({ session, id }) {
  const load = useLoad(() => session.list(`/v1/emergencies/${id}/accesses?limit=200`));
  /** @param {any[]} reads */
  function show(reads) {
    if (!reads.length) return html`<p>${t("privacy.review.nothing_read")}</p>`;
    const byRole = Map.groupBy(reads, ({ reader }) => roleOf(reader));
    const readers = [...byRole].map(([role, own]) => {
      const count = new Set(own.map(({ access }) => access.actor + access.user)).size;
      return t("privacy.review.readers", { role, count });
    });
    return html`<p>
      ${t("privacy.review.read", { what: extentOf(reads), who: listed(readers) })}
    </p>`;
  }
  return html`<${Loaded} load=${load}>${show}<//>`;
}

/** @param {CaseProps} props */
function Dispute(props) {
  const {
    session,
    item: { id, person, access, dispute, reader, logged_ms },
  } = props;
  const facts = {
    who: roleOf(reader),
    when: dateTime(logged_ms),
    what: extentOf([props.item]),
    purpose: t(`privacy.purposes.${access.purpose}`),
    basis: t(`privacy.bases.${access.basis}`),
  };
  return html`<${Case} ...${props} title=${t("privacy.dispute.title")} by=${access.actor}>
    <${People} session=${session} patients=${[person]} isDue=${false} />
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
