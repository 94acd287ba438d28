/** Puts a patient's record into a FHIR Bundle in which every reference resolves. */

import { fromUtf8 } from "../lib/bytes.js";
import { medicineIdOf, medicineOf } from "../lib/fhir.js";
import { ownNode } from "../lib/node.js";
import { contextOf, itemOf } from "../record/summary.js";
import { authorOf, openEntry, withDigits } from "./entries.js";
/** @import {Entry} from "./entries.js" */
/** @import {Patient} from "./patient.js" */

/** @typedef {Awaited<ReturnType<typeof openAll>>[number]} Part */

const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;
/** A reference that means nothing outside the Bundle, with its type, ID and version. */
const LOCAL = /^(?:urn:uuid:.+|([A-Z][A-Za-z]+)\/([\w.-]+)(?:\/_history\/([\w.-]+))?)$/;

/** @param {string} path Such as "Patient/1". */
const urlOf = (path) => new URL(`${ownNode()}/fhir/R4/${path}`, location.href).href;

/** Decrypts the entries that are FHIR, and gives each a URL. @param {Patient} patient @param {Entry[]} entries */
async function openAll(patient, entries) {
  const parts = [];
  const taken = new Set();
  for (const entry of entries) {
    const opened = await openEntry(patient, entry).catch(() => null);
    if (!opened?.resource) continue;
    const { id, resourceType } = opened.resource;
    // A gateway stores a resource without its ID and refers to it by the record ID. The command
    // line stores it unchanged, usually with UUID references.
    const name = typeof id === "string" ? id : entry.id;
    let url = UUID.test(name) ? `urn:uuid:${name}` : urlOf(`${resourceType}/${name}`);
    if (taken.has(url)) url = `urn:uuid:${crypto.randomUUID()}`;
    taken.add(url);
    const item = itemOf(entry.id, authorOf(patient, entry), 0, opened.resource);
    const exact = JSON.parse(fromUtf8(opened.raw), withDigits);
    const isRetired = patient.isRetired(entry.id);
    parts.push({
      ...item,
      url,
      isRetired,
      version: entry.record.version,
      exact: { id: name, ...exact },
    });
  }
  return parts;
}

/** Yields the objects in a resource that have a `reference`. @param {any} resource */
function* referencesIn(resource) {
  const objects = [resource];
  for (const object of objects) {
    // A Bundle's references resolve within itself.
    if (object.resourceType === "Bundle") continue;
    if (typeof object.reference === "string") yield object;
    for (const value of Object.values(object)) if (value instanceof Object) objects.push(value);
  }
}

/** Makes the references of a Bundle's parts resolve, and adds the medicines that they lack. */
class Linker {
  /** The hospitals' shared Medications by URL. @type {Map<string, unknown>} */
  medicines = new Map();

  /** @param {Patient} patient @param {Part[]} parts */
  constructor(patient, parts) {
    this.patient = patient;
    this.around = contextOf(parts);
    this.byResource = new Map(parts.map((part) => [part.resource, part]));
    /** @param {Part} part */
    const rank = ({ id, isRetired }) => 2 * Number(isRetired) + Number(!id.startsWith(patient.id));
    /** The Patient under the ID in use comes first. */
    this.people = parts.filter(({ kind }) => kind === "Patient").sort((a, b) => rank(a) - rank(b));
  }

  /** @param {Part} part */
  link(part) {
    for (const link of referencesIn(part.exact)) {
      const [isLocal, type, id, version] = LOCAL.exec(link.reference) ?? [];
      if (!isLocal) continue;
      const url = this.#targetOf(part, link, { type, id, version });
      const isRelative = type && !part.url.startsWith("urn:");
      if (!url) this.#withoutTarget(link, type);
      else if (url !== (isRelative ? urlOf(link.reference) : link.reference)) link.reference = url;
    }
    if (part.kind === "Patient") this.#linkPeople(part);
  }

  /**
   * Returns the URL of the Bundle's entry that a reference means, if there is one.
   * @param {Part} part @param {any} link @param {Record<string, string | undefined>} named
   */
  #targetOf(part, link, { type, id, version }) {
    const target = this.byResource.get(this.around.follow(part.resource, link));
    // The Bundle has only the latest version of each entry.
    if (target && (!version || type === "Patient" || Number(version) === target.version))
      return target.url;
    if (type === "Patient" && id && (id.startsWith(this.patient.id) || this.patient.linkOf(id))) {
      const own = this.people.find((person) => person.id.startsWith(id.slice(0, 32)));
      return (own ?? this.people[0])?.url;
    }
    return link === part.exact.medicationReference ? this.#sharedMedicine(part) : undefined;
  }

  /** Adds the hospital's Medication that a prescription describes. @param {Part} part */
  #sharedMedicine({ exact }) {
    const { code, form, ingredient } = medicineOf(exact, { person: {}, follow: () => undefined });
    const id = medicineIdOf(exact);
    if (!id || !(code || ingredient.length)) return undefined;
    const described = { code, form, ingredient: ingredient.length ? ingredient : undefined };
    const resource = { resourceType: "Medication", id, ...described };
    let url = urlOf(`Medication/${id}`);
    // Prescriptions describe the Medication as it was when each was written.
    const known = this.medicines.get(url);
    if (known && JSON.stringify(known) !== JSON.stringify(resource))
      url = `urn:uuid:${crypto.randomUUID()}`;
    this.medicines.set(url, resource);
    return url;
  }

  /** Turns a reference to something that is not in the Bundle into a logical one. @param {any} link */
  #withoutTarget(link, /** @type {string | undefined} */ type) {
    const value = type ? urlOf(link.reference) : link.reference;
    link.identifier ??= { system: "urn:ietf:rfc:3986", value };
    if (type) link.type ??= type;
    delete link.reference;
  }

  /** Says that the Patients under the person's IDs are one person. @param {Part} part */
  #linkPeople(part) {
    const others = this.people.filter(({ id }) => id.slice(0, 32) !== part.id.slice(0, 32));
    /** @param {Part} old @param {Part} kept */
    const isReplaced = (old, kept) =>
      old.isRetired && !kept.isRetired && old.author === kept.author;
    const links = others.map((other) => ({
      other: { reference: other.url },
      type: isReplaced(part, other)
        ? "replaced-by"
        : isReplaced(other, part)
          ? "replaces"
          : "seealso",
    }));
    if (links.length) part.exact.link = [part.exact.link ?? [], links].flat();
  }
}

/**
 * Returns the Bundle as JSON, and the number of entries that it leaves out.
 * @param {Patient} patient @param {Entry[]} entries
 */
export async function bundleOf(patient, entries) {
  const parts = await openAll(patient, entries);
  const linker = new Linker(patient, parts);
  for (const part of parts) linker.link(part);
  const resources = [...parts.map(({ url, exact }) => [url, exact]), ...linker.medicines];
  const lines = resources.map(([fullUrl, resource]) => JSON.stringify({ fullUrl, resource }));
  const entry = lines.length ? `,"entry":[\n${lines.join(",\n")}\n]` : "";
  return {
    text: `{"resourceType":"Bundle","type":"collection"${entry}}\n`,
    leftOut: entries.length - parts.length,
  };
}
