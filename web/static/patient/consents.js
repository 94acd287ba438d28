/** Describes consents in sentences. */

import { unreachable } from "../lib/problems.js";
import { date, listed, t } from "../lib/i18n.js";
import { entriesModule, hasEnded } from "./patient.js";
/** @import {Session} from "../lib/session.js" */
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
  const named = ["app", "service"].includes(reader.kind) ? `named_${reader.kind}` : "named";
  return t(`patient.readers.${name ? named : reader.kind}`, { ...reader, name });
}

/** @param {Patient} patient */
export async function loadParts(patient) {
  const { entriesOf, restrictedCategory } = await entriesModule();
  const { partsOf } = await import("./parts.js").catch(unreachable);
  const parts = await partsOf(patient, await entriesOf(patient));
  return parts.set(await restrictedCategory(patient.id), t("patient.parts.restricted"));
}

/**
 * Returns the permissions in `consents` that have not ended.
 * @param {Session} session @param {any[]} consents
 */
export const permissionsIn = (session, consents) =>
  consents.filter(
    ({ consent }) => consent.effect === "permit" && !hasEnded(consent, session.nowMs()),
  );

/** @param {{id: string}[]} consents */
export const revocations = (consents) =>
  consents.map(({ id }) => ({ type: "consent.revoke", consent: id }));
