/** Brings back what the user has entered, if a reload or a failure removes a form from its page. */

import { unfinished } from "./unfinished.js";
/** @import {Session} from "./session.js" */

/**
 * A required check box is a confirmation, which the user must give again. An input has
 * `data-no-draft` if its page keeps or works out the value.
 */
const CONTROLS =
  "textarea, select, input:not([type=password], [type=file], [type=checkbox][required], [data-no-draft])";

/** @param {HTMLFormElement} form @returns {any[]} */
const controlsOf = (form) => [...form.querySelectorAll(CONTROLS)];
/** @param {HTMLInputElement} control */
const nameOf = (control) => `${control.name} ${control.labels?.[0]?.textContent}`;
/** @param {HTMLInputElement} control */
const propertyOf = (control) => (/checkbox|radio/.test(control.type) ? "checked" : "value");

/** @param {Session} session @param {string | undefined} patient @param {HTMLFormElement} form */
export async function keepDraft(session, patient, form) {
  const title = form.closest("article, li, section, main")?.querySelector("h1, h2, h3, p");
  const blank = controlsOf(form).map((control) => [nameOf(control), control.defaultValue]);
  const id = JSON.stringify([location.hash, patient, title?.textContent, blank]);
  form.dataset.draft = id;
  /** @param {unknown} [draft] */
  async function keep(draft) {
    const kept = await unfinished(session);
    kept.drafts[id] = draft;
    kept.save();
  }
  const entered = () =>
    controlsOf(form).map((control) => [nameOf(control), control[propertyOf(control)]]);
  for (const type of ["input", "submit"]) form.addEventListener(type, () => keep(entered()));
  for (const type of ["finished", "reset"]) form.addEventListener(type, () => keep());

  const { drafts } = await unfinished(session);
  // A text must never appear in another case's form.
  if ([...document.forms].some((other) => other !== form && other.dataset.draft === id)) return;
  for (const [name, value] of drafts[id] ?? []) {
    const control = controlsOf(form).find((found) => nameOf(found) === name);
    if (!control || control[propertyOf(control)] === value) continue;
    control[propertyOf(control)] = value;
    control.dispatchEvent(new Event("change", { bubbles: true }));
    form.closest("details")?.setAttribute("open", "");
    // A choice may reveal the next control.
    await new Promise((resolve) => setTimeout(resolve));
  }
}
