/** Describes consents in sentences. */

import { unreachable } from "../lib/problems.js";
import { date, listed, t } from "../lib/i18n.js";
import { entriesModule } from "./patient.js";
/** @import {Patient} from "./patient.js" */

export const DAY_MS = 86_400_000;

/** @param {string[]} purposes @param {string} effect */
export const purposesInWords = (purposes, effect = "permit") =>
  listed(purposes.map((each) => t(`patient.purposes.${each}`))) ||
  t(`patient.purposes.any.${effect}`);

/** @param {string[]} categories @param {Map<string, string>} parts */
export const partsInWords = (categories, parts, isPermission = false) =>
  listed(
    categories.map((id) =>
      parts.has(id)
        ? t("patient.parts.named", { name: parts.get(id) })
        : t("patient.parts.unknown"),
    ),
  ) || t(isPermission ? "patient.parts.unrestricted" : "patient.parts.all");

/** @param {number | null} ms */
export const untilInWords = (ms) =>
  ms === null ? t("patient.until.stopped") : t("patient.until.date", { date: date(ms) });

/** @param {{kind: string, organization: string | null}} reader @param {string} [name] */
export function readerInWords(reader, name) {
  const kind = reader.organization ? reader.kind : "proxy";
  const named = ["app", "service", "proxy"].includes(kind) ? `named_${kind}` : "named";
  return t(`patient.readers.${name ? named : reader.kind}`, { ...reader, name });
}

/** Returns the parts that the patient can choose. @param {Patient} patient */
export async function loadParts(patient) {
  const { entriesOf, restrictedCategory } = await entriesModule();
  const { partsOf } = await import("./parts.js").catch(unreachable);
  const parts = await partsOf(patient, await entriesOf(patient));
  return parts.set(await restrictedCategory(patient.id), t("patient.parts.restricted"));
}

/** Returns the names of all parts that a consent can name. @param {Patient} patient */
export async function loadPartNames(patient) {
  const { withEmptyParts } = await import("./parts.js").catch(unreachable);
  return withEmptyParts(patient, await loadParts(patient));
}

/** Returns the consents that apply now or will later. @param {any[]} consents @param {"permit" | "deny"} effect */
export const inForce = (consents, effect) =>
  consents.filter(
    ({ consent, status }) => consent.effect === effect && ["active", "scheduled"].includes(status),
  );

/** No purposes mean all but research. @param {string[]} purposes @param {string} purpose */
const covers = (purposes, purpose) =>
  purposes.length ? purposes.includes(purpose) : purpose !== "HRESCH";

/**
 * Returns the permissions that the asking member and its staff have for a requested purpose.
 * @param {any[]} consents @param {{organization: string, purposes: string[]}} request
 */
export const heldBy = (consents, { organization, purposes }) =>
  inForce(consents, "permit").filter(
    ({ grantee, consent }) =>
      grantee.organization === organization &&
      !grantee.is_app &&
      purposes.some((purpose) => covers(consent.purposes, purpose)),
  );

/** @param {{id: string}[]} consents */
export const revocations = (consents) =>
  consents.map(({ id }) => ({ type: "consent.revoke", consent: id }));
