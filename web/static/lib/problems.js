/** Failures, and how they are told: what happened, and what to do. */

import { hasWords, t } from "./words.js";

/** A failure with a code: one of the node's, or of the pages. Its words are under `problems`. */
export class Problem extends Error {
  /**
   * @param {string} code
   * @param {{status?: number, document?: any, cause?: unknown}} more What the node answered.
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
  429: "general.busy",
  503: "general.busy",
};

/**
 * Sentences for the person, and technical details for whoever helps them.
 * @param {unknown} error
 */
export function explain(error) {
  if (!(error instanceof Problem))
    return { sentences: t("problems.general.defect"), details: String(error) };
  const { code, status, document } = error;
  const general = BY_STATUS[status] ?? (status >= 500 ? "general.defect" : "general.refused");
  return {
    sentences: t(`problems.${hasWords(`problems.${code}`) ? code : general}`, document),
    details: [code, document.detail, document.fix].filter(Boolean).join(" · "),
  };
}
