/** Puts the node's list of a patient's consents into words. */

import { Loaded, html, useLoad } from "../lib/ui.js";
import { date, loadPart, t } from "../lib/i18n.js";
import {
  loadPartNames,
  partsInWords,
  purposesInWords,
  readerInWords,
  untilInWords,
} from "./consents.js";
import { entriesModule } from "./patient.js";
/** @import {Patient} from "./patient.js" */

await loadPart("access");

/** Adds the readers' names to `consents`, newest first. @param {Patient} patient @param {any[]} found */
export async function withReaders(patient, found) {
  const names = await patient.names(found);
  // An app's name is sealed to the patient only after its first read.
  const isNameMissing = found.some(({ grantee }) => grantee.is_app && !names[grantee.name]);
  /** @type {{apps: {id: string, name: string}[]}} */
  const { apps } = isNameMissing
    ? await patient.session.get("/v1/apps").catch(() => ({ apps: [] }))
    : { apps: [] };
  const signerName = await patient.signerNames(found.map(({ consent }) => consent.mandate?.proxy));
  return found
    .toSorted(
      (a, b) =>
        b.consent.granted_ms - a.consent.granted_ms ||
        a.consent.categories.length - b.consent.categories.length,
    )
    .map((listed) => {
      const { clinician, organization_name: organization, name, is_app } = listed.grantee;
      const known = names[name] ?? apps.find(({ id }) => id === clinician)?.name;
      return {
        ...listed,
        who: clinician
          ? readerInWords({ kind: is_app ? "app" : "clinician", organization }, known)
          : organization,
        proxy: signerName(listed.consent.mandate?.proxy),
        author: listed.consent.by_staff && patient.session.nameOf(listed.consent.by_staff.hospital),
      };
    });
}

/** @param {{who: string, author?: string, proxy?: string, consent: any, status: string}} listed @param {Map<string, string>} parts */
export function sentenceOf({ who, author, proxy, consent, status }, parts) {
  const { effect, data_period: period, valid_from_ms: startMs } = consent;
  const tense = ["ended", "erased"].includes(status) ? "past" : "present";
  const until = untilInWords(consent.revoked_ms ?? consent.valid_until_ms);
  return [
    t(`patient.permissions.${effect}.${tense}`, {
      who,
      parts: author
        ? t("patient.parts.written_by", { name: author })
        : partsInWords(consent.categories, parts, effect === "permit"),
      purposes: purposesInWords(consent.purposes, effect),
      until: status === "erased" ? t("patient.until.erased") : until,
    }),
    consent.by_staff && t(`patient.permissions.${consent.by_staff.kind}`),
    proxy && t("patient.permissions.decided_by", { who: proxy, date: date(consent.granted_ms) }),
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

/** Of a transfer under several merged IDs, keeps the newest. @param {any[]} consents Newest first. */
export const withoutRepeats = (consents) =>
  consents.filter(
    (listed) =>
      !listed.consent.by_staff ||
      listed === consents.find(({ decision }) => decision === listed.decision),
  );

/**
 * Shows the permissions that a new one replaces, or the answer if the patient `isAsked`.
 * @param {{patient: Patient, held: any[], isAsked?: boolean}} props
 */
export function Held({ patient, held, isAsked }) {
  const load = useLoad(async () => {
    const restricted = await (await entriesModule()).restrictedCategory(patient.id);
    let parts = new Map([[restricted, t("patient.parts.restricted")]]);
    // Other parts are named after their entries, and a proxy's read of those must wait for a click.
    const categories = held.flatMap(({ consent }) => consent.categories);
    if (!patient.appointment && categories.some((id) => id !== restricted))
      parts = await loadPartNames(patient);
    return withoutRepeats(await withReaders(patient, held)).map(
      (listed) =>
        html`<li>
          ${sentenceOf(listed, parts)} ${!patient.mayRevoke(listed) && t("links.not_ours")}
        </li>`,
    );
  }, [held.map(({ id }) => id).join()]);
  return html`<p>
      <strong>${t(isAsked ? "patient.permissions.held" : "patient.permissions.replaced")}</strong>
    </p>
    <${Loaded} load=${load}
      ><ul>
        ${load.data}
      </ul><//
    >`;
}
