/** Errors, and their explanations for users. */

import { hasText, t } from "./i18n.js";

/** An error with a code from the node or the web app. Its text is under `problems`. */
export class Problem extends Error {
  /**
   * @param {string} code
   * @param {{status?: number, document?: any, cause?: unknown}} more The node's response.
   */
  constructor(code, { status = 0, document = {}, cause } = {}) {
    super(code, { cause });
    this.code = code;
    this.status = status;
    this.document = document;
  }
}

/** @type {Record<number, string>} */
const BY_STATUS = {
  401: "auth.token",
  403: "general.forbidden",
  404: "general.missing",
  410: "general.missing",
  429: "general.busy",
  503: "general.busy",
};

/**
 * Returns a message for the user and technical details for support staff.
 * @param {unknown} error
 */
export function explain(error) {
  if (!(error instanceof Problem))
    return { sentences: t("problems.general.defect"), details: String(error) };
  const { code, status, document } = error;
  const general = BY_STATUS[status] ?? (status >= 500 ? "general.defect" : "general.refused");
  return {
    sentences: t(`problems.${hasText(`problems.${code}`) ? code : general}`, document),
    details: [code, document.detail, document.fix].filter(Boolean).join(" · "),
  };
}

/** Reports a module that failed to load. @param {unknown} cause @returns {never} */
export function unreachable(cause) {
  throw new Problem("node.unreachable", { cause });
}
