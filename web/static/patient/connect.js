/** Asks a patient or proxy whether an app may read the record (SMART App Launch). */

import { useState } from "preact/hooks";
import { encode } from "../lib/codec.js";
import { GROUPS, grouped } from "../lib/fhir.js";
import { sealToEach } from "../lib/hpke.js";
import { hasText, loadPart, t } from "../lib/i18n.js";
import { chooseNode, invitingNode, ownNode } from "../lib/node.js";
import { attachmentHash } from "../lib/ownership.js";
import { Problem } from "../lib/problems.js";
import { isLocked, keyContext, openCategoryKey, restrictedCategory } from "../lib/records.js";
import { Button, Choices, Form, Loaded, Page, html, useLoad } from "../lib/ui.js";
import { DAY_MS, loadParts, revocations } from "./consents.js";
import { patientPage } from "./frame.js";
/** @import {PageProps} from "../lib/ui.js" */
/** @import {BodyProps} from "./frame.js" */
/** @import {Patient} from "./patient.js" */

/** As in `ledger/schema/fields.py`. */
const STANDING_KEYS_MAX = 16;
/** The term of a consent for an app that gets no refresh token, and so cannot use a longer one. */
const VISIT_MS = 3_600_000;

await loadPart("account");

/**
 * Only the app's node can approve it, and only the user changes the device's node.
 * @param {PageProps} props
 */
export default function Connect(props) {
  const node = invitingNode();
  if (node === ownNode()) return html`<${Approval} ...${props} />`;
  const values = { host: new URL(node).host };
  return html`<${Page}
    title=${t("patient.connect.title")}
    answer=${t("patient.connect.elsewhere", values)}
  >
    <${Button} action=${() => chooseNode(node)}>${t("patient.connect.switch", values)}<//>
  <//>`;
}

/** @param {Patient} patient */
const mayApprove = (patient) => patient.may("consent") && patient.may("read");

const Approval = patientPage({
  name: "connect",
  load,
  answer: ({ asked }, patient) =>
    t(`patient.connect.${mayApprove(patient) ? "answer" : "not_covered"}`, asked),
  Body,
});

/** @param {Patient} patient */
async function load({ session }) {
  const request = new URLSearchParams(location.hash.split("?")[1]).get("request") ?? "";
  if (!/^[\w-]+$/.test(request)) throw new Problem("app.invalid_request");
  const path = `/v1/app-requests/${request}`;
  return { path, asked: await session.get(path) };
}

/** @param {BodyProps<typeof load>} props */
function Body({ data: { path, asked }, view: { patient } }) {
  const { session } = patient;
  // A proxy who was appointed for some categories cannot permit the whole record.
  const mayShareAll = !patient.categories.length;
  const [isLimited, setLimited] = useState(!mayShareAll);
  const decline = () => location.replace(asked.denial);
  if (!mayApprove(patient))
    return html`<${Button} kind="secondary" action=${decline}>${t("patient.connect.back")}<//>`;

  /** @param {{days?: string}} values @param {FormData} all */
  async function approve({ days }, all) {
    const categories = all.getAll("categories").map(String).sort();
    // The ledger treats an empty list as "all", so require a selection.
    if (isLimited && !categories.length) throw new Problem("app.nothing_chosen");
    const keys = await standingKeys(patient, categories);
    const terms = {
      purposes: ["PATRQT"],
      categories,
      valid_until_ms: session.nowMs() + (days ? Number(days) * DAY_MS : VISIT_MS),
    };
    const granted = [];
    try {
      // A consent has room for only some keys, so the rest go into more with the same terms.
      do {
        const batch = keys.splice(0, STANDING_KEYS_MAX);
        const standing = batch.map(({ key }) => key);
        const grant = await patient.grant("permit", asked.app, { ...terms, standing });
        await session.submit([grant], { attachments: batch.map(({ raw }) => raw) });
        granted.push({ id: grant.consent });
      } while (keys.length);
      location.replace(
        (await session.post(`${path}/approval`, { consent: granted[0].id })).redirect,
      );
    } catch (error) {
      if (!granted.length) throw error;
      // The user sees a failure, and would not expect a permission to remain.
      await session.submit(revocations(granted)).catch((cause) => {
        throw new Problem("app.still_permitted", { cause });
      });
      throw error;
    }
  }

  // Unlike a name, the address that receives the code shows who is behind the app.
  const { host, protocol } = new URL(asked.denial);
  const address = protocol.includes(".") ? protocol.slice(0, -1) : host;
  const values = { ...asked, address, hospital: session.network.name };
  return html`<section class="card">
      <h2>${t("patient.connect.wants")}</h2>
      <ul>
        ${typesInWords(asked.types).map((text) => html`<li>${text}</li>`)}
      </ul>
      <p>${t(`patient.connect.${asked.offline ? "stays" : "once"}`)}</p>
    </section>
    <div class="notice warning">
      <p>${t("patient.connect.gateway", values)}</p>
      <p>${t("patient.connect.copies", values)}</p>
    </div>
    <div class="card">
      <${Form} submit=${t("patient.connect.submit")} action=${approve} cancel=${decline}>
        ${
          mayShareAll &&
          html`<div
            onChange=${(/** @type {any} */ event) => setLimited(event.target.value === "some")}
          >
            <${Choices}
              legend=${t("patient.connect.where")}
              name="extent"
              chosen=${["all"]}
              options=${[
                ["all", t("patient.connect.all")],
                ["some", t("patient.permit.some")],
              ]}
            />
          </div>`
        }
        ${isLimited && html`<${Parts} patient=${patient} />`}
        ${
          asked.offline &&
          html`<${Choices}
            legend=${t("patient.permit.period")}
            name="days"
            chosen=${["90"]}
            options=${["30", "90", "365"].map((days) => [days, t(`patient.permit.days.${days}`)])}
          />`
        }
      <//>
    </div>
    <p class="muted">
      ${t(`patient.connect.${patient.sees("consent") ? "footnote" : "unseen"}`)}
    </p>`;
}

/** Returns everyday names for FHIR resource types. @param {string[]} types */
function typesInWords(types) {
  if (types.includes("*")) return [t("patient.connect.everything")];
  const inGroups = Object.values(GROUPS).flat();
  const named = types.filter((each) => !inGroups.includes(each) && hasText(`fhir.kinds.${each}`));
  const rest = types.filter((each) => !named.includes(each));
  return [
    ...named.map((each) => t(`fhir.kinds.${each}`)),
    ...grouped(rest, String).map(({ heading }) => heading),
  ];
}

/** @param {{patient: Patient}} props */
function Parts({ patient }) {
  const load = useLoad(async () => {
    const { categories } = patient;
    const parts = await loadParts(patient);
    if (patient.lacksRestricted) parts.delete(await restrictedCategory(patient.id));
    return [...parts].filter(([id]) => !categories.length || categories.includes(id));
  });
  return html`<${Loaded} load=${load}>
    <${Choices}
      several
      legend=${t("patient.permit.parts")}
      name="categories"
      options=${load.data ?? []}
    />
  <//>`;
}

/**
 * Seals the keys of what the patient wrote to the gateway, because no hospital can grant
 * them. A proxy does not have these keys.
 * @param {Patient} patient @param {string[]} categories Empty means all but the restricted one.
 */
async function standingKeys(patient, categories) {
  const { session, id: owner } = patient;
  if (patient.appointment) return [];
  const restricted = await restrictedCategory(owner);
  const written = (await patient.list("categories")).filter(
    ({ author, category }) =>
      author === owner &&
      (categories.length ? categories.includes(category) : category !== restricted),
  );
  if (!written.length) return [];
  const gateway = await session.recipient(session.network.member);
  const given = (await patient.list("key-grants"))
    .filter(({ reader, author }) => reader === gateway.id && author === owner)
    .map(({ category, epoch }) => `${category} ${epoch}`);
  const keys = [];
  for (const { category, entry } of written) {
    for (let epoch = entry.epoch; epoch >= 0; epoch--) {
      if (given.includes(`${category} ${epoch}`)) continue;
      const key = { category, author: owner, epoch };
      const name = { ...key, owner };
      try {
        const secret = await openCategoryKey(session, name);
        const raw = encode([await sealToEach(secret, [gateway], keyContext(session, name))]);
        keys.push({
          raw,
          key: { ...key, sealed: await attachmentHash(raw, session.wallet.principal) },
        });
      } catch (error) {
        // A lost or erased key must not keep the app from the other entries.
        const { status } = /** @type {Problem} */ (error);
        if (!isLocked(error) && ![404, 410].includes(status)) throw error;
      }
    }
  }
  return keys;
}
