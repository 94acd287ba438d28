/** Finds the files in an entry. */

/**
 * @typedef {object} FileProps
 * @property {any} resource
 * @property {(id: string, version?: string) => Promise<any>} read Returns a Binary of the same
 *   person's record, or nothing if there is none.
 * @property {() => Promise<void>} [confirm] Throws if the user may no longer read the record.
 */

export const BINARY = /(?:^|\/)Binary\/([0-9a-f]{64})(?:\/_history\/(\d+))?$/;
const DEPTH_MAX = 24;
const ATTACHMENT = /^(attachment|content|document|form|photo|presentedForm|.+Attachment)$/;

/** Returns the Attachments and Binaries at any depth. @param {any} value @returns {any[]} */
export function filesOf(value, name = "", depth = 0) {
  if (!value || typeof value !== "object" || depth > DEPTH_MAX) return [];
  // A URL that starts with "#" names a contained Binary, which is found by itself.
  const hasContent = value.data || (typeof value.url === "string" && !value.url.startsWith("#"));
  if (hasContent && (value.resourceType === "Binary" || ATTACHMENT.test(name))) return [value];
  return Object.entries(value).flatMap(([key, each]) =>
    filesOf(each, Array.isArray(value) ? name : key, depth + 1),
  );
}
