/** Shows and changes a patient's consents, blocks and proxies. */

import { HideSwitch } from "../lib/findable.js";
import { Button, Details, Field, Form, Loaded, href, html, useLoad } from "../lib/ui.js";
import { date, dateTime, listed, t } from "../lib/i18n.js";
import {
  inForce,
  loadPartNames,
  partsInWords,
  readerInWords,
  revocations,
  untilInWords,
} from "./consents.js";
import { sentenceOf, withReaders, withoutRepeats } from "./decisions.js";
import { Reveal, patientPage } from "./frame.js";
import { shortNumber } from "./patient.js";
import { PermitForm, memberOptions } from "./permit-form.js";
import { ProxyName } from "./proxy-name.js";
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
  const consents = await withReaders(patient, found);
  const proxies = appointed.filter(({ status }) => status !== "ended");
  const names = await patient.names(proxies.map((reader) => ({ reader, owner: reader.owner })));
  const namesParts = [...found, ...appointed].some(
    (each) => (each.consent ?? each.appointment).categories.length,
  );
  return {
    permissions: inForce(consents, "permit"),
    blocks: inForce(consents, "deny"),
    ended: consents.filter(({ status }) => ["ended", "erased"].includes(status)),
    proxies: proxies.map((proxy) => ({ ...proxy, called: names[proxy.name] })),
    parts: namesParts ? await loadPartNames(patient) : new Map(),
  };
}

/** @param {BodyProps<typeof load>} props */
function Body({ data: { permissions, blocks, ended, proxies, parts }, view }) {
  const { patient } = view;
  /** @param {any[]} listed */
  const cards = (listed) =>
    [...Map.groupBy(listed, ({ decision }) => decision)].map(
      ([decision, consents]) =>
        html`<${Decision} key=${decision} ...${{ consents, permissions, parts, view }} />`,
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
            ${ended.map((each) => html`<li>${sentenceOf(each, parts)}</li>`)}
          </ul>
        <//>`
    }
  `;
}

/** Shows the consents that make up one decision. @param {{consents: any[], permissions: any[], parts: Map<string, string>, view: View}} props */
function Decision({ consents, permissions, parts, view: { patient, done } }) {
  const [
    {
      id,
      consent: { effect },
      grantee,
      exemptions,
    },
  ] = consents;
  /** @type {string[]} */
  const limits = exemptions.map((/** @type {any} */ { code, consent }) => {
    const winner = permissions.find(({ id }) => id === consent);
    const text = t(`patient.permissions.despite.${code}`);
    return winner ? `${text} ${sentenceOf(winner, parts)}` : text;
  });
  const kind = grantee.is_app && effect === "permit" ? "app" : effect;
  const sentences = new Set(withoutRepeats(consents).map((listed) => sentenceOf(listed, parts)));
  const ours = consents.filter(patient.mayRevoke);
  async function end() {
    await patient.session.submit(revocations(ours));
    await done(t(`patient.permissions.${kind}.ended`));
  }
  return html`<div class="notice ${effect === "permit" ? "good" : "bad"}">
    <p id=${id}>${[...sentences].join(" ")}</p>
    ${limits.map((text) => html`<p class="muted">${text}</p>`)}
    ${ours.length < consents.length && html`<p class="muted">${t("links.not_ours")}</p>`}
    ${
      patient.may("consent") &&
      ours.length > 0 &&
      html`<div class="actions">
        <${Button} kind="secondary" aria-describedby=${id} action=${end}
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

/** @param {{id: string, appointment: any, called?: string}} proxy @param {Map<string, string>} parts */
const proxyInWords = ({ id, appointment, called }, parts) =>
  t("patient.proxies.sentence", {
    who: called ?? t("patient.readers.numbered_proxy", { number: shortNumber(id) }),
    date: date(appointment.valid_from_ms),
    permissions: listed(
      appointment.permissions.map((/** @type {string} */ each) =>
        t(`patient.proxies.permissions.${each}`),
      ),
    ),
    parts:
      appointment.categories.length || appointment.except_restricted
        ? partsInWords(appointment.categories, parts, true)
        : t("patient.parts.with_restricted"),
    until: untilInWords(appointment.valid_until_ms),
  });

/** Describes the permissions and proxies that would cross a join. @param {Patient} patient */
export async function gainingAccess(patient) {
  const { permissions, proxies, parts } = await load(patient);
  return [...permissions, ...proxies]
    .filter(({ owner }) => !owner)
    .map((each) => (each.consent ? sentenceOf(each, parts) : proxyInWords(each, parts)));
}

/** @param {{id: string, owner?: string, called?: string, appointment: any, parts: Map<string, string>, view: View}} props */
function Appointment({
  id,
  appointment,
  called,
  parts,
  view: { patient, done },
  owner = patient.id,
}) {
  const { session } = patient;
  async function end() {
    await session.submit([{ type: "proxy.revoke", patient: owner, proxy: id }]);
    await done(t("patient.proxies.ended"));
  }
  return html`<div class="card">
    <p id=${owner + id}>${proxyInWords({ id, appointment, called }, parts)}</p>
    ${owner === session.wallet.principal && html`<${Details} key=${called} summary=${t(`patient.proxies.name.${called ? "change" : "give"}`)}><${ProxyName} session=${session} proxy=${id} saved=${done} /><//>`}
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
