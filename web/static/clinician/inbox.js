/** Lists the writes that were not stored or need a check, and lets a clinician settle them. */

import { useState } from "preact/hooks";
import { shortId, useSuccess } from "../lib/cases.js";
import { Problem, explain } from "../lib/problems.js";
import { Button, Choice, Details, Form, Page, Table, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, duration, hasText, t } from "../lib/i18n.js";
import { dayOf, inOrder } from "../record/values.js";
/** @import {Session} from "../lib/session.js" */
/** @import {PageProps} from "../lib/ui.js" */

/** @typedef {(patient?: string) => Promise<void>} Retry Takes the confirmed patient, if any. */

const PATH = "/v1/rejected-messages";
const PAGE_SIZE = 100;
const DAY_MS = 86_400_000;
/** @type {Record<string, string>} */
const FORMATS = { hl7v2: "HL7 v2", fhir: "FHIR", epcis: "EPCIS" };
const DETAILS = ["family", "given", "birth_date", "sex", "numbers"];

/** @param {PageProps} props */
export default function Inbox({ session, query }) {
  if (/^[0-9a-f]{16}$/.test(query.entry))
    return html`<${Entry} session=${session} id=${query.entry} />`;
  return html`<${Entries} session=${session} after=${query.after} />`;
}

/** Names the text that says what to check in a message that was stored. @param {string} code */
const checkKey = (code) => `clinician.inbox.checks.${code.replaceAll(".", "_")}`;

/** Tells whether the message of an entry with this code was stored. @param {string} code */
const isStored = (code) => hasText(checkKey(code));

/** Says why a write is in the inbox. @param {string} code */
function reasonFor(code) {
  if (isStored(code)) return t(checkKey(code));
  const key = `clinician.inbox.reasons.${code.replaceAll(".", "_")}`;
  if (hasText(key)) return t(key);
  return code ? t("clinician.inbox.rejected", { code }) : t("clinician.inbox.no_reason");
}

/** The sender of a write over HTTP is an account's ID. @param {string} sender */
const senderInWords = (sender) =>
  /^[0-9a-f]{32}$/.test(sender)
    ? t("clinician.inbox.account", { id: shortId(sender) })
    : sender || "–";

/** @param {{session: Session, after?: string}} props */
function Entries({ session, after }) {
  const query = new URLSearchParams({ order: "oldest", limit: String(PAGE_SIZE) });
  if (after) query.set("after", after);
  const load = useLoad(() => session.get(`${PATH}?${query}`));
  /** @param {any} page */
  function answer({ items, next }) {
    const isWhole = !after && !next;
    const count = items.length;
    return t(isWhole ? "clinician.inbox.answer" : "clinician.inbox.answer_part", { count });
  }
  /** @param {any} entry */
  function row({ id, time_ms, sender, code, format }) {
    const waitedMs = session.nowMs() - time_ms;
    const [state, tone] = isStored(code) ? ["to_check", "warning"] : ["not_stored", "bad"];
    return [
      html`<strong class=${waitedMs > DAY_MS && "overdue"}>${duration(waitedMs)}</strong>
        <div class="muted">${date(time_ms, { dateStyle: "medium", timeStyle: "short" })}</div>`,
      html`<strong><bdi>${senderInWords(sender)}</bdi></strong>
        <div class="muted">${FORMATS[format]}</div>`,
      html`<span class="badge ${tone}">${t(`clinician.inbox.states.${state}`)}</span>
        <div><a href=${href("clinician/inbox", { entry: id })}>${reasonFor(code)}</a></div>`,
    ];
  }
  const titles = ["waiting", "sender", "reason"].map((name) => t(`clinician.inbox.${name}`));
  return html`<${Page} title=${t("clinician.inbox.title")} answer=${answer} load=${load}>
    ${(/** @type {any} */ { items, next }) => html`
      ${
        items.length > 0 &&
        html`<p class="muted">${t("clinician.inbox.will_be_logged")}</p>
          <${Table} titles=${titles} rows=${items.map(row)} />`
      }
      ${next && html`<a class="button secondary" href=${href("clinician/inbox", { after: next })}>${t("clinician.inbox.newer")}</a>`}
    `}
  <//>`;
}

/**
 * Opens an entry, which logs a read. An entry that is denied to this user, or has no content left,
 * gives a `refusal` instead, because it can still be dismissed.
 * @param {Session} session @param {string} id
 */
async function open(session, id) {
  try {
    return await session.get(`${PATH}/${id}`);
  } catch (error) {
    if (!(error instanceof Problem && [403, 404, 410].includes(error.status))) throw error;
    if (error.status === 404) return { refusal: t("clinician.inbox.closed"), isClosed: true };
    if (error.code.startsWith("access.denied")) return { refusal: t("clinician.inbox.denied") };
    return { refusal: explain(error).sentences };
  }
}

/** @param {{session: Session, id: string}} props */
function Entry({ session, id }) {
  const load = useLoad(() => open(session, id));
  const [isSettled, setSettled] = useState(false);
  const { notice, succeed } = useSuccess(() => setSettled(true));

  /** @type {Retry} */
  async function retry(patient) {
    const { is_closed, code, warnings } = await session.post(`${PATH}/${id}/retry`, { patient });
    if (!is_closed) {
      // Another cause can call for other actions.
      if (code !== load.data.entry.code) await load.reload();
      throw new Problem("inbox.still_open", {
        document: { reason: reasonFor(code), detail: code },
      });
    }
    const key = warnings.length ? "clinician.inbox.stored_with_warnings" : "clinician.inbox.stored";
    await succeed(t(key, { codes: warnings.join(", ") }));
  }
  async function dismiss() {
    await session.get(`${PATH}/${id}/dismiss`, { method: "POST" });
    await succeed(t("clinician.inbox.dismissed"));
  }
  /** @param {any} opened */
  function answer({ entry, refusal }) {
    if (isSettled) return t("clinician.inbox.closed");
    return refusal ?? reasonFor(entry.code);
  }

  const opened = load.data;
  const isOpen = opened && !opened.isClosed && !isSettled;
  const needsCheck = Boolean(opened?.entry && isStored(opened.entry.code));
  const effect = needsCheck ? "clinician.inbox.checked_effect" : "clinician.inbox.dismiss_effect";
  const sure = needsCheck ? "clinician.inbox.checked_sure" : "clinician.inbox.dismiss_sure";
  const patients = /** @type {string[]} */ (opened?.patients ?? []);
  return html`<${Page} title=${t("clinician.inbox.entry_title")} answer=${answer} load=${load}>
      ${notice} ${isOpen && opened.entry && html`<${Opened} opened=${opened} retry=${retry} />`}
      ${
        isOpen &&
        html`<${Details} summary=${t("clinician.inbox.dismiss_title")}>
          <p>${t(effect)}</p>
          <${Form} kind="danger" submit=${t("clinician.inbox.dismiss")} action=${dismiss}>
            <${Choice} name="sure" required label=${t(sure)} />
          <//>
        <//>`
      }
    <//>
    <p class="actions">
      ${patients.length === 1 && html`<a class="button secondary" href=${href("clinician/read", { patient: patients[0] })}>${t("clinician.find.open")}</a>`}
      <a class="button secondary" href=${href("clinician/inbox")}>${t("clinician.inbox.back")}</a>
    </p>`;
}

/** @param {{opened: any, retry: Retry}} props */
function Opened({ opened: { entry, label, error, text, patients, written, registered }, retry }) {
  const isHl7 = entry.format === "hl7v2";
  const mayConfirm = isHl7 && entry.code === "patient.another_person" && written.length === 1;
  const facts = {
    sender: senderInWords(entry.sender),
    time: dateTime(entry.time_ms),
    label: inOrder(label),
  };
  /** @param {string} patient @param {number} index */
  const comparison = (patient, index) =>
    html`<${Comparison}
      written=${written[0]}
      registered=${registered[index]}
      confirm=${() => retry(patient)}
    />`;
  return html`
    ${patients.length > 0 && html`<p class="muted">${t("clinician.inbox.logged")}</p>`}
    ${mayConfirm && patients.map(comparison)}
    ${
      !isStored(entry.code) &&
      html`<section class="card">
        <h2>${t("clinician.inbox.retry_title")}</h2>
        <p>${isHl7 ? t("clinician.inbox.retry_effect") : t("clinician.inbox.resend")}</p>
        ${isHl7 && html`<${Button} kind="secondary" action=${() => retry()}>${t("clinician.inbox.retry")}<//>`}
      </section>`
    }
    <section class="card document">
      <h2>${t("clinician.inbox.message")}</h2>
      <p>${t("clinician.inbox.facts", facts)}</p>
      <p><code lang="en">${inOrder(error)}</code></p>
      ${
        text === null
          ? html`<p class="notice warning">${t("clinician.inbox.undecodable")}</p>`
          : html`<pre>${inOrder(text).replaceAll(/\r\n?/g, "\n")}</pre>`
      }
    </section>
  `;
}

/**
 * Shows the person in the message beside a registered patient, to confirm that they are the same.
 * @param {{written: any, registered: any, confirm: () => unknown}} props
 */
function Comparison({ written, registered, confirm }) {
  /** @param {string} detail */
  function row(detail) {
    const [sent, stored] = [written, registered].map((person) => wordsFor(person, detail));
    const differs = sent && stored && sent !== stored;
    return html`<tr>
      <th scope="row">
        ${t(`clinician.inbox.details.${detail}`)}${" "}
        ${differs && html`<span class="badge warning">${t("clinician.inbox.differs")}</span>`}
      </th>
      <td><bdi>${sent || "–"}</bdi></td>
      <td><bdi>${stored || "–"}</bdi></td>
    </tr>`;
  }
  const titles = ["detail", "in_message", "in_record"];
  return html`<section class="card">
    <h2>${t("clinician.inbox.same_person")}</h2>
    <table class="compared">
      <thead>
        <tr>
          ${titles.map((name) => html`<th scope="col">${t(`clinician.inbox.${name}`)}</th>`)}
        </tr>
      </thead>
      <tbody>
        ${DETAILS.map(row)}
      </tbody>
    </table>
    <p>${t("clinician.inbox.confirm_effect")}</p>
    <${Form} submit=${t("clinician.inbox.confirm")} action=${confirm}>
      <${Choice} name="sure" required label=${t("clinician.inbox.confirm_sure")} />
    <//>
  </section>`;
}

/** @param {any} person @param {string} detail */
function wordsFor(person, detail) {
  const value = inOrder([person[detail]].flat().join(", "));
  if (detail === "birth_date") return dayOf(value) || value;
  const sex = `clinician.desk.sexes.${value}`;
  return detail === "sex" && hasText(sex) ? t(sex) : value;
}
