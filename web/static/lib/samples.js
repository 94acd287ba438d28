/** Sample values to click, which only a test network with sample data has. */

import { demo } from "./demo.js";
import { Button, html } from "./ui.js";
import { t } from "./i18n.js";
/** @import {Demo} from "./demo.js" */

/** The label and value of each sample, by kind. @type {Record<string, (demo: Demo) => [string, string | Record<string, string>][]>} */
const SAMPLES = {
  cards: ({ users, card }) => [[t("demo.card", users.patient), card]],
  cases: ({ cases }) => cases.map((code, index) => [t("demo.case", { number: index + 1 }), code]),
  names: ({ names }) => names.map((name) => [name, name]),
  packs: ({ packs }) =>
    Object.entries(packs).map(([each, code]) => [t(`demo.packs.${each}`), code]),
  strangers: ({ strangers }) =>
    strangers.map((person) => [
      `${person.given} ${person.family}`,
      { ...person, purpose: "ETREAT" },
    ]),
  recipients: ({ recipient }) => [[recipient, recipient]],
};

/**
 * Buttons that each put a value into the enclosing form's field `name`, and submit the form.
 * A value that is an object fills in several fields.
 * @param {{kind: string, name?: string}} props
 */
export function Samples({ kind, name = "" }) {
  /** @param {HTMLFormElement} form @param {string | Record<string, string>} value */
  function submit(form, value) {
    form.reset();
    const values = typeof value === "string" ? { [name]: value } : value;
    for (const [field, text] of Object.entries(values))
      /** @type {HTMLInputElement} */ (form.elements.namedItem(field)).value = text;
    form.requestSubmit();
  }
  const samples = demo ? SAMPLES[kind](demo) : [];
  return (
    samples.length > 0 &&
    html`<div class="samples" role="group" aria-label=${t("demo.samples")}>
      <span class="muted">${t("demo.samples")}</span>
      ${samples.map(([label, value]) => html`<${Button} kind="secondary" onClick=${(/** @type {any} */ event) => submit(event.currentTarget.form, value)}>${label}<//>`)}
    </div>`
  );
}
