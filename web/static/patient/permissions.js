/** Shows and changes a patient's consents, blocks and proxies. */

import { HideSwitch } from "../lib/findable.js";
import { Button, Details, Field, Form, Loaded, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, listed, t } from "../lib/i18n.js";
import {
  loadParts,
  partsInWords,
  permissionsIn,
  purposesInWords,
  readerInWords,
  revocations,
  untilInWords,
} from "./consents.js";
import { Reveal, patientPage, shortNumber } from "./frame.js";
import { hasEnded } from "./patient.js";
import { PermitForm, memberOptions } from "./permit-form.js";
/** @import {BodyProps, View} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

export default patientPage({
  name: "permissions",
  permission: "consent",
  load,
  answer({ permissions }) {
    const names = [...new Set(permissions.map(({ who }) => who))];
    // The patient was not asked about a transfer, so it is not their permission.
    if (permissions.some(({ consent }) => consent.by_staff?.kind === "transfer"))
      return t("patient.permissions.may_read", { who: listed(names) });
    return t("patient.permissions.answer", { count: names.length, who: listed(names) });
  },
  Body,
});

/** @param {Patient} patient */
async function load(patient) {
  const [found, appointed] = await Promise.all([
    patient.listAll("consents"),
    patient.listAll("proxies"),
  ]);
  const names = await patient.names(found);
  // An app's name is sealed to the patient only after its first read.
  const isNameMissing = found.some(({ grantee }) => grantee.is_app && !names[grantee.name]);
  /** @type {{apps: {id: string, name: string}[]}} */
  const { apps } = isNameMissing
    ? await patient.session.get("/v1/apps").catch(() => ({ apps: [] }))
    : { apps: [] };
  const consents = found
    .sort((a, b) => b.consent.granted_ms - a.consent.granted_ms)
    .map((each) => {
      const { clinician, organization_name: organization, name, is_app } = each.grantee;
      const known = names[name] ?? apps.find(({ id }) => id === clinician)?.name;
      return {
        ...each,
        who: clinician
          ? readerInWords({ kind: is_app ? "app" : "clinician", organization }, known)
          : organization,
        author: each.consent.by_staff && patient.session.nameOf(each.consent.by_staff.hospital),
      };
    });
  const nowMs = patient.session.nowMs();
  const namesParts = [...found, ...appointed].some(
    (each) => (each.consent ?? each.appointment).categories.length,
  );
  return {
    permissions: permissionsIn(patient.session, consents),
    blocks: consents.filter(
      ({ consent }) => consent.effect === "deny" && !hasEnded(consent, nowMs),
    ),
    ended: consents.filter(({ consent }) => hasEnded(consent, nowMs)),
    proxies: appointed.filter(({ appointment }) => !hasEnded(appointment, nowMs)),
    parts: namesParts ? await loadParts(patient) : new Map(),
  };
}

/** @param {BodyProps<typeof load>} props */
function Body({ data: { permissions, blocks, ended, proxies, parts }, view }) {
  const { patient } = view;
  /** @param {any[]} consents */
  const cards = (consents) =>
    consents.map(
      (each) => html`<${Consent} key=${each.id} ...${{ each, permissions, parts, view }} />`,
    );
  /** @param {string} label @param {unknown} form */
  const offer = (label, form) =>
    patient.may("consent") &&
    html`<${Reveal}
      label=${label}
      form=${(/** @type {() => void} */ close) => html`<div class="card"><${form} ...${{ view, permissions, close }} /></div>`}
    />`;
  return html`
    <p class="muted">${t("patient.permissions.always")}</p>
    ${cards(permissions)} ${offer(t("patient.permissions.give"), PermitForm)}
    <h2>${t("patient.permissions.blocks")}</h2>
    ${blocks.length ? cards(blocks) : html`<p>${t("patient.permissions.no_blocks")}</p>`}
    ${offer(t("patient.permissions.block"), BlockForm)}
    ${patient.may("consent") && html`<${HideSwitch} session=${patient.session} patient=${patient.id} />`}
    <h2>${t("patient.proxies.heading")}</h2>
    ${!proxies.length && html`<p>${t("patient.proxies.none")}</p>`}
    ${proxies.map((each) => html`<${Appointment} key=${each.id + each.owner} ...${{ ...each, parts, view }} />`)}
    ${
      !patient.appointment &&
      html`<div class="actions">
        <a class="button secondary" href=${href("patient/appoint")}
          >${t("patient.proxies.appoint")}</a
        >
      </div>`
    }
    ${
      ended.length > 0 &&
      html`<h2>${t("patient.permissions.history")}</h2>
        <${Details} summary=${t("patient.permissions.ended", { count: ended.length })}>
          <ul class="list">
            ${ended.map((each) => html`<li>${sentenceOf(each, parts, "past")}</li>`)}
          </ul>
        <//>`
    }
  `;
}

/** @param {{who: string, author?: string, consent: any}} listed @param {Map<string, string>} parts @param {"present" | "past"} tense */
function sentenceOf({ who, author, consent }, parts, tense) {
  const { effect, data_period: period, valid_from_ms: startMs } = consent;
  return [
    t(`patient.permissions.${effect}.${tense}`, {
      who,
      parts: author
        ? t("patient.parts.written_by", { name: author })
        : partsInWords(consent.categories, parts, effect === "permit"),
      purposes: purposesInWords(consent.purposes, effect),
      until: untilInWords(consent.revoked_ms ?? consent.valid_until_ms),
    }),
    consent.by_staff && t(`patient.permissions.${consent.by_staff.kind}`),
    startMs > consent.granted_ms && t("patient.permissions.start", { date: date(startMs) }),
    period &&
      t("patient.permissions.period", {
        start: date(period.start_ms),
        end: date(period.end_ms - 1),
      }),
  ]
    .filter(Boolean)
    .join(" ");
}

/** @param {{each: any, permissions: any[], parts: Map<string, string>, view: View}} props */
function Consent({ each, permissions, parts, view: { patient, done } }) {
  const { effect } = each.consent;
  /** @type {string[]} */
  const limits = each.exemptions.map((/** @type {any} */ { code, consent }) => {
    const winner = permissions.find(({ id }) => id === consent);
    const text = t(`patient.permissions.despite.${code}`);
    return winner ? `${text} ${sentenceOf(winner, parts, "present")}` : text;
  });
  const kind = each.grantee.is_app && effect === "permit" ? "app" : effect;
  // An app has one permission for each time that it was connected.
  const ofApp = permissions.filter(({ grantee }) => grantee.clinician === each.grantee.clinician);
  async function end() {
    await patient.session.submit(
      revocations(kind === "app" ? ofApp.filter(patient.mayRevoke) : [each]),
    );
    await done(t(`patient.permissions.${kind}.ended`));
  }
  return html`<div class="notice ${effect === "permit" ? "good" : "bad"}">
    <p id=${each.id}>${sentenceOf(each, parts, "present")}</p>
    ${limits.map((text) => html`<p class="muted">${text}</p>`)}
    ${!patient.mayRevoke(each) && html`<p class="muted">${t("links.not_ours")}</p>`}
    ${
      patient.may("consent") &&
      patient.mayRevoke(each) &&
      html`<div class="actions">
        <${Button} kind="secondary" aria-describedby=${each.id} action=${end}
          >${t(`patient.permissions.${kind}.end`)}<//
        >
      </div>`
    }
  </div>`;
}

/**
 * Blocks an organization or a recent reader.
 * @param {{view: View, permissions: any[], close: () => void}} props
 */
function BlockForm({ view: { patient, done }, permissions, close }) {
  const people = useLoad(async () => {
    const found = (await patient.accesses(200)).items.filter(
      ({ reader }) => reader.kind === "clinician",
    );
    const names = await patient.names(found);
    return new Map(
      found.reverse().map(({ access, reader, logged_ms }) => [
        access.actor,
        t("patient.permissions.looked", {
          who: readerInWords(reader, names[reader.name]),
          time: dateTime(logged_ms),
        }),
      ]),
    );
  });
  /** @param {{who: string}} values */
  async function block({ who }) {
    // The ledger ends the grantee's own permissions, but not those of an organization's clinicians.
    const theirs = permissions.filter(
      ({ grantee }) => grantee.clinician && grantee.organization === who,
    );
    await patient.session.submit([
      ...revocations(theirs.filter(patient.mayRevoke)),
      await patient.grant("deny", who),
    ]);
    close();
    await done(t("patient.permissions.blocked"));
  }
  return html`<${Loaded} load=${people}>
    <${Form}
      submit=${t("patient.permissions.block_submit")}
      kind="danger"
      action=${block}
      cancel=${close}
    >
      <${Field}
        label=${t("patient.permissions.block_whom")}
        hint=${t("patient.permissions.block_hint")}
        name="who"
        required
        options=${[...memberOptions(patient.session), ...(people.data ?? [])]}
      />
    <//>
  <//>`;
}

/** @param {{id: string, appointment: any}} proxy @param {Map<string, string>} parts */
const proxyInWords = ({ id, appointment }, parts) =>
  t("patient.proxies.sentence", {
    number: shortNumber(id),
    date: date(appointment.valid_from_ms),
    permissions: listed(
      appointment.permissions.map((/** @type {string} */ each) =>
        t(`patient.proxies.permissions.${each}`),
      ),
    ),
    parts: partsInWords(appointment.categories, parts),
    until: untilInWords(appointment.valid_until_ms),
  });

/** Describes the permissions and proxies that would cross a join. @param {Patient} patient */
export async function gainingAccess(patient) {
  const { permissions, proxies, parts } = await load(patient);
  return [...permissions, ...proxies]
    .filter(({ owner }) => !owner)
    .map((each) => (each.consent ? sentenceOf(each, parts, "present") : proxyInWords(each, parts)));
}

/** @param {{id: string, owner?: string, appointment: any, parts: Map<string, string>, view: View}} props */
function Appointment({ id, appointment, parts, view: { patient, done }, owner = patient.id }) {
  const { session } = patient;
  async function end() {
    await session.submit([{ type: "proxy.revoke", patient: owner, proxy: id }]);
    await done(t("patient.proxies.ended"));
  }
  return html`<div class="card">
    <p id=${owner + id}>${proxyInWords({ id, appointment }, parts)}</p>
    ${owner !== patient.id && html`<p class="muted">${t("links.not_ours")}</p>`}
    ${
      [owner, id].includes(session.wallet.principal) &&
      html`<div class="actions">
        <${Button} kind="secondary" aria-describedby=${owner + id} action=${end}
          >${t("patient.proxies.end")}<//
        >
      </div>`
    }
  </div>`;
}
