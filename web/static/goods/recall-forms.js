/** Forms that open, acknowledge and close a recall. */

import { useState } from "preact/hooks";
import { sealNote } from "../lib/notes.js";
import { Problem } from "../lib/problems.js";
import { Choice, Choices, Details, Field, Form, fromThisPage, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { ownerId } from "../lib/wallet.js";
import { amountOf, amountsText, goodsName, unitName, valueOf, verdictOn } from "./wording.js";
/** @import {Session} from "../lib/session.js" */
/** @import {Amount} from "./wording.js" */

/** @typedef {{recall: string, scope: string[], outcomes: string[], cut: boolean,
 *   quantities: Record<string, Amount[]>}} Draft */

/** The most names in one `recall.open` action. */
const RECALLED_MAX = 25;

/**
 * Returns whether the user may open a recall or, if `recall` is given, close it.
 * @param {Session} session @param {any} [recall]
 */
export function mayRecall(session, recall) {
  const { kind, organization } = session.wallet;
  const role = session.member(organization)?.role;
  const isAuthor = recall ? recall.organization === organization : role === "manufacturer";
  return ["administrator", "auditor"].includes(kind) && (isAuthor || role === "regulator");
}

/** First shows what a recall would cover, then opens it. @param {{session: Session}} props */
export function NewRecall({ session }) {
  const [draft, setDraft] = useState(/** @type {Draft | null} */ (null));
  return html`<section class="card">
    <h2>${t("goods.new.title")}</h2>
    <div onInput=${() => setDraft(null)}>
      <${Form}
        submit=${t("goods.new.preview")}
        kind="secondary"
        action=${async (/** @type {any} */ values) => setDraft(await draftOf(session, values))}
      >
        <${Field}
          name="gtin"
          required
          inputmode="numeric"
          pattern="[0-9]{8,14}"
          label=${t("goods.new.product")}
        />
        <${Field} name="lots" label=${t("goods.new.lots")} hint=${t("goods.new.lots_hint")} />
        <${Field} type="textarea" name="serials" label=${t("goods.new.serials")} />
      <//>
    </div>
    <div aria-live="polite">${draft && html`<${Confirm} session=${session} draft=${draft} />`}</div>
  </section>`;
}

/** @param {Session} session @param {Record<string, string>} values @returns {Promise<Draft>} */
async function draftOf(session, { gtin, lots, serials }) {
  const product = `(01)${gtin.padStart(14, "0")}`;
  const codes = lots.match(/\S+/g)?.map((lot) => `${product}(10)${lot}`) ?? [];
  const found = [];
  for (const serial of new Set(serials.match(/\S+/g))) {
    const { id, item, findings } = await verdictOn(session, `${product}(21)${serial}`);
    if (findings[0]?.code === "serial_hidden") throw new Problem("product.key_not_shared");
    // The node hashes a hidden serial number only if it knows the pack.
    if (!id && (await session.get(`/v1/products/${gtin.padStart(14, "0")}`)).product.seals)
      throw new Problem("item.unknown");
    found.push(await session.get(`/v1/lots/${encodeURIComponent(id ?? item)}/outcomes`));
  }
  if (!codes.length && !found.length) codes.push(product);
  for (const code of new Set(codes)) {
    const path = `/v1/lots/${encodeURIComponent(code)}`;
    // The ledger accepts unknown lots, since they may be made later, so catch typos here.
    await session.get(`${path}/holders?limit=1`).catch((error) => {
      throw error.status === 400 ? new Problem("lot.unknown", error) : error;
    });
    found.push(await session.get(`${path}/outcomes`));
  }
  return {
    // Choose the ID now, so that a retry cannot open a second recall.
    recall: await session.newId(),
    scope: found.map((each) => each.id).sort(),
    outcomes: [...new Set(found.flatMap((each) => each.outcomes).map((each) => each.id))],
    cut: found.some((each) => each.cut),
    quantities: Object.fromEntries(
      found.flatMap((each) => [each, ...each.outcomes]).map((each) => [each.id, each.quantity]),
    ),
  };
}

/** @param {{session: Session, draft: Draft}} props */
function Confirm({ session, draft: { recall, scope, outcomes, cut, quantities } }) {
  const [follows, setFollows] = useState(true);
  const isEmpty = [...scope, ...(follows ? outcomes : [])].every((it) => !quantities[it].length);
  /** @param {string} name */
  const quantity = (name) => ` (${amountsText(quantities[name])})`;

  /** @param {Record<string, string>} values */
  async function open({ recall_class, noteText, follow }) {
    const goOn = fromThisPage();
    const note = noteText.trim() ? await noteToAll(session, noteText) : null;
    for (let start = 0; start < scope.length; start += RECALLED_MAX) {
      const sealed = start ? null : note;
      const action = {
        type: "recall.open",
        recall,
        scope: scope.slice(start, start + RECALLED_MAX),
        outcomes: Boolean(follow),
        recall_class,
        note: sealed?.hash ?? null,
      };
      await session.submit([action], { attachments: sealed ? [sealed.raw] : [] }).catch((error) => {
        // An earlier attempt has already added this part.
        if (error.code !== "recall.unchanged") throw error;
      });
    }
    goOn(href("goods/recalls", { id: recall }));
  }

  return html`<${Form} submit=${t("goods.new.open")} kind="danger" action=${open}>
    <h3>${t("goods.new.covers")}</h3>
    <ul>
      ${scope.map((name) => html`<li><strong>${goodsName(name)}</strong>${quantity(name)}</li>`)}
      ${outcomes.map((name) => html`<li>${t("goods.recall.outcome", { goods: goodsName(name) })}${quantity(name)}</li>`)}
      ${cut && html`<li>${t("goods.new.more")}</li>`}
    </ul>
    <div onChange=${() => setFollows(!follows)}>
      <${Choice} name="follow" defaultChecked label=${t("goods.new.outcomes")} />
    </div>
    ${isEmpty && html`<${Choice} name="anyway" required label=${t("goods.new.empty")} />`}
    <${Choices}
      name="recall_class"
      legend=${t("goods.new.class")}
      options=${["I", "II", "III"].map((each) => [each, t(`goods.recall.classes.${each}`)])}
    />
    <${Field} type="textarea" name="noteText" label=${t("goods.new.note")} />
  <//>`;
}

/** @param {Session} session @param {string} noteText */
async function noteToAll(session, noteText) {
  const ids = [session.wallet.principal, ...session.members.map((each) => each.id)];
  const recipients = await Promise.all(ids.map((id) => session.recipient(id)));
  return sealNote(
    session,
    noteText,
    await ownerId(String(session.wallet.organization)),
    recipients,
  );
}

/** Returns whether patients may be unknown as long as nobody has searched. @param {Session} session @param {any} own */
function mayLackPatients(session, own) {
  if (own?.acknowledgment && !own.awaited) return false;
  const role = session.member(session.wallet.organization)?.role ?? "";
  // Medical records can name the goods even if no event does.
  return (
    own?.acknowledgment?.incomplete || own?.dispensings > 0 || ["hospital", "clinic"].includes(role)
  );
}

/**
 * The acknowledgment form, prefilled from the previous acknowledgment unless that is outdated, and
 * otherwise from the ledger. `recipients` is the outcome of the search for patients, if any.
 * @param {{session: Session, id: string, own: any, reload: () => unknown,
 *   recipients: {patients: number, complete: boolean} | null}} props
 */
export function Acknowledge({ session, id, own, recipients, reload }) {
  const [isSent, setSent] = useState(false);
  const isOutdated = Boolean(own?.awaited && own.acknowledgment?.incomplete === false);
  const isUnsure = recipients ? !recipients.complete : mayLackPatients(session, own);
  // The patients must be counted again, and a zero could be sent by mistake.
  const start = isOutdated
    ? { ...own, resolved: "", notified: "" }
    : (own?.acknowledgment ?? own ?? {});
  /** @type {Amount[]} */
  const amounts = [own, start].flatMap((each) =>
    each?.held ? [...each.held, ...each.dispensed] : [],
  );
  const units = [...new Set(["", ...amounts.map((each) => each.unit)])].sort();

  /** @param {Record<string, string>} values */
  async function send(values) {
    setSent(false);
    const [held, dispensed] = ["held", "dispensed"].map((name) =>
      units
        .map((unit) => amountOf(Number(values[name + unit]), unit))
        .filter((each) => each.mantissa),
    );
    const [resolved, notified] = [values.resolved, values.notified].map(Number);
    if (notified > resolved) throw new Problem("recall.more_notified");
    const incomplete = Boolean(values.incomplete);
    const answer = { recall: id, held, dispensed, resolved, notified, incomplete };
    await session.submit([{ type: "recall.acknowledge", ...answer }]).catch((error) => {
      // Rules version 2 does not know the field.
      const isUnknown = incomplete && error.code === "codec.wrong_type";
      throw isUnknown ? new Problem("recall.cannot_mark", error) : error;
    });
    await reload();
    setSent(true);
  }

  /** @param {string} name @param {number | string} value */
  const field = (name, value, unit = "") =>
    html`<${Field}
      type="number"
      required
      min="0"
      max="1000000000"
      step=${unit ? "0.000001" : "1"}
      name=${name + unit}
      defaultValue=${String(value)}
      label=${t(`goods.acknowledge.${name}`, { unit: unitName(unit) })}
    />`;
  /** @param {string} name @param {string} unit */
  function amountField(name, unit) {
    const amount = start[name]?.find((/** @type {Amount} */ each) => each.unit === unit);
    return field(name, amount ? valueOf(amount) : 0, unit);
  }

  return html`<section class="no-print">
    <h2>${t("goods.acknowledge.title")}</h2>
    ${isOutdated && html`<p class="notice warning">${t("goods.acknowledge.outdated")}</p>`}
    <p>${t("goods.acknowledge.hint")}</p>
    <${Form} submit=${t("goods.acknowledge.send")} action=${send}>
      <div class="counts">
        ${units.map((unit) => [amountField("held", unit), amountField("dispensed", unit)])}
        ${field("resolved", recipients?.patients ?? start.resolved ?? 0)}
        ${field("notified", start.notified ?? 0)}
      </div>
      <${Choice}
        key=${isUnsure}
        name="incomplete"
        defaultChecked=${isUnsure}
        data-no-draft
        label=${t("goods.acknowledge.incomplete")}
      />
      <p class="muted">${t("goods.acknowledge.incomplete_hint")}</p>
    <//>
    <div role="status">
      ${isSent && html`<p class="notice good">${t("goods.acknowledge.sent")}</p>`}
    </div>
  </section>`;
}

/**
 * The controls for a recall's author and for regulators.
 * @param {{session: Session, id: string, reload: () => unknown}} props
 */
export function Manage({ session, id, reload }) {
  /** @param {{why: string}} values */
  async function close({ why }) {
    const lift = why === "mistake";
    await session.submit([{ type: "recall.close", recall: id, lift }]);
    await reload();
  }
  return html`
    <${Details} summary=${t("goods.close.title")}>
      <${Form} submit=${t("goods.close.submit")} kind="danger" action=${close}>
        <${Choices}
          name="why"
          legend=${t("goods.close.why")}
          options=${["done", "mistake"].map((each) => [each, t(`goods.close.${each}`)])}
        />
      <//>
    <//>
  `;
}
