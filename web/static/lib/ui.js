/** Shared UI components and hooks. */

import htm from "htm";
import { h } from "preact";
import { useEffect, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Problem, explain } from "./problems.js";
import { t } from "./i18n.js";
/** @import {ComponentChildren as Children} from "preact" */
/** @import {Network} from "./node.js" */
/** @import {Session} from "./session.js" */

/**
 * @typedef {object} PageProps The properties of every page.
 * @property {Session} session Null on a public page while nobody is signed in.
 * @property {Network} network
 * @property {Record<string, string>} query
 * @property {(session: Session) => void} signIn Takes a session that has started.
 */
/**
 * @template T
 * @typedef {{data?: T, error?: unknown, reload: () => Promise<void>}} Load
 */

export const html = htm.bind(h);
/** This tab's session and patient, the form of its latest action, and its unconfirmed writes. */
export const tab =
  /** @type {{session?: Session | null, patient?: string, form?: any, writes: number}} */ ({
    writes: 0,
  });
const SLOW_MS = 3000;

/**
 * Returns the URL of a page.
 * @param {string} page Such as "patient/home". @param {Record<string, string>} query
 */
export const href = (page, query = {}) =>
  `#/${page}?${new URLSearchParams(query)}`.replace(/\?$/, "");

/** Returns a function that opens a URL, unless the user has left the current page by then. */
export function fromThisPage() {
  const page = location.hash;
  return (/** @type {string} */ url) => location.hash === page && location.assign(url);
}

/** Makes the browser save a file. @param {string} name @param {BlobPart} content */
export function download(name, content, type = "application/octet-stream") {
  const url = URL.createObjectURL(new Blob([content], { type }));
  Object.assign(document.createElement("a"), { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/**
 * Reports an error without a code to the console, because it indicates a defect.
 * @param {unknown} error
 */
function reported(error) {
  if (!(error instanceof Problem)) reportError(error);
  return error;
}

/**
 * Runs `load` immediately, whenever `inputs` change, and `everyMs` after each run. The previous
 * result stays visible while the same inputs reload.
 * @template T
 * @param {() => Promise<T>} load @param {unknown[]} inputs @returns {Load<T>}
 */
export function useLoad(load, inputs = [], everyMs = 0) {
  const [state, setState] = useState(/** @type {{data?: T, error?: unknown}} */ ({}));
  const run = useRef(async () => {});
  useLayoutEffect(() => {
    let latest = 0;
    let timer = 0;
    run.current = async () => {
      const turn = ++latest;
      clearTimeout(timer);
      const outcome = await load().then(
        (data) => ({ data }),
        (error) => ({ error: reported(error) }),
      );
      if (turn !== latest) return;
      setState(outcome);
      if (everyMs) timer = setTimeout(run.current, everyMs);
    };
    setState({});
    run.current();
    return () => {
      latest++;
      clearTimeout(timer);
      run.current = async () => {};
    };
  }, inputs);
  return { ...state, reload: () => run.current() };
}

/**
 * A page's heading, which is `title` unless it has children. The browser's history keeps `title`.
 * @param {{title: string, children?: Children}} props
 */
export function Title({ title, children = title }) {
  const heading = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    document.title = `${title} · Medlock`;
    // Move the focus so that screen readers announce the new page, unless a field has it.
    if (!document.activeElement?.closest("main")) heading.current?.focus({ preventScroll: true });
  }, [title]);
  return html`<h1 tabindex="-1" ref=${heading}>${children}</h1>`;
}

/**
 * A page with a question as its title and a one-sentence answer. With `load`, `answer` and the
 * child are functions of the loaded data.
 * @param {{title: string, answer: any, load?: Load<any>, children?: any}} props
 */
export function Page({ title, answer, load, children }) {
  const isLoaded = !load || "data" in load;
  return html`
    <${Title} title=${title} />
    <p class="answer" aria-live="polite">
      ${isLoaded && (typeof answer === "function" ? answer(load?.data) : answer)}
    </p>
    ${load ? html`<${Loaded} load=${load} children=${children} />` : children}
  `;
}

/**
 * Calls its child with the loaded data, or shows a spinner or the error.
 * @param {{load: Load<any>, children?: any}} props
 */
export function Loaded({ load, children }) {
  if (load.error) return html`<${Failure} error=${load.error} retry=${load.reload} />`;
  if (!("data" in load)) return html`<p class="muted" aria-busy="true">${t("app.loading")}</p>`;
  return typeof children === "function" ? children(load.data) : children;
}

/** Shows an error and how to resolve it. @param {{error: unknown, retry?: () => unknown}} props */
export function Failure({ error, retry }) {
  const { sentences, details } = explain(error);
  return html`<div class="notice bad">
    <p role="alert">${sentences}</p>
    ${retry && html`<${Button} kind="secondary" action=${retry}>${t("app.retry")}<//>`}
    <${Details}><code lang="en">${details}</code><//>
  </div>`;
}

/**
 * A collapsed section for identifiers and other rarely needed details.
 * @param {{summary?: string, children: Children}} props
 */
export const Details = ({ summary = t("app.details"), children }) =>
  html`<details>
    <summary>${summary}</summary>
    ${children}
  </details>`;

/** Runs one action at a time and stores its error. */
function useAction() {
  const [state, setState] = useState(/** @type {{busy?: boolean, error?: unknown}} */ ({}));
  // A second tap can come before the next render.
  const isRunning = useRef(false);
  /** @param {() => unknown} action @param {HTMLFormElement} [form] */
  async function run(action, form) {
    if (isRunning.current) return;
    isRunning.current = true;
    tab.form = form;
    setState({ busy: true });
    try {
      await action();
      form?.dispatchEvent(new Event("finished"));
      setState({});
    } catch (error) {
      setState({ error: reported(error) });
    }
    isRunning.current = false;
  }
  return { ...state, run };
}

/** A double click's second half must not confirm what its first has shown. @param {MouseEvent} event */
function isFirstClick(event) {
  if (event.detail > 1) event.preventDefault();
  return !event.defaultPrevented;
}

/** Says what has become of an action that takes long. */
function Slow() {
  const [key, setKey] = useState("");
  useEffect(() => {
    const timer = setInterval(() => setKey(tab.writes ? "app.unconfirmed" : "app.slow"), SLOW_MS);
    return () => clearInterval(timer);
  }, []);
  return html`<p class=${key ? "notice warning no-print" : "silent"} aria-live="polite">
    ${key && t(key)}
  </p>`;
}

/**
 * A button for something that takes time and may fail.
 * @param {{action: () => unknown, kind?: "secondary" | "danger" | "link", children: Children}} props
 */
export function Button({ action, kind, children, ...attributes }) {
  const { busy, error, run } = useAction();
  // Not `disabled`, which would take the keyboard's focus away.
  return html`
    <button
      type="button"
      class=${kind}
      aria-disabled=${busy}
      onClick=${(/** @type {MouseEvent} */ event) => isFirstClick(event) && run(action)}
      ...${attributes}
    >
      ${children}
    </button>
    ${busy && html`<${Slow} />`} ${error && html`<${Failure} error=${error} />`}
  `;
}

/**
 * A form that shows its errors at the top. `action` receives the values by field name. It cannot be
 * canceled while that runs, because a write that was sent may still take effect.
 * @param {{submit: string, action: (values: any, all: FormData) => unknown, kind?: string,
 *   cancel?: () => void, children?: Children}} props
 */
export function Form({ submit, action, kind, cancel, children }) {
  const { busy, error, run } = useAction();
  const [invalid, setInvalid] = useState(/** @type {HTMLInputElement[]} */ ([]));
  const summary = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => summary.current?.focus(), [error, invalid]);
  const form = useRef(/** @type {any} */ (null));
  useEffect(() => {
    const { session } = tab;
    const element = form.current;
    // The account's forms hold secrets.
    if (!session || location.hash.startsWith("#/account")) return;
    import("./drafts.js").then(
      ({ keepDraft }) => keepDraft(session, tab.patient, element),
      console.warn,
    );
  }, []);

  function discard() {
    form.current.dispatchEvent(new Event("finished"));
    return cancel?.();
  }

  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  function onSubmit(event) {
    event.preventDefault();
    const fields = /** @type {HTMLInputElement[]} */ ([
      ...event.currentTarget.querySelectorAll("[name]"),
    ]).filter((field) => field.matches(":invalid") || isBlank(field));
    setInvalid(fields.filter((field, index) => field.name !== fields[index - 1]?.name));
    const all = new FormData(event.currentTarget);
    if (!fields.length) run(() => action(Object.fromEntries(all), all), form.current);
  }

  return html`<form novalidate ref=${form} onSubmit=${onSubmit}>
    ${
      (invalid.length > 0 || error) &&
      html`<div tabindex="-1" ref=${summary}>
        ${invalid.length ? html`<${Invalid} fields=${invalid} />` : html`<${Failure} error=${error} />`}
      </div>`
    }
    ${children}
    <div class="actions">
      <button class=${kind} aria-disabled=${busy} onClick=${isFirstClick}>${submit}</button>
      ${cancel && !busy && html`<${Button} kind="secondary" action=${discard}>${t("app.cancel")}<//>`}
    </div>
    ${busy && html`<${Slow} />`}
  </form>`;
}

/** @param {HTMLInputElement} field */
const isBlank = ({ required, type, value }) =>
  required && type.startsWith("text") && /^[\s\p{Cf}]*$/u.test(value);

/** @param {{fields: HTMLInputElement[]}} props */
function Invalid({ fields }) {
  /** @param {HTMLInputElement} field */
  const nameOf = (field) =>
    (field.type === "radio" ? field.closest("fieldset")?.firstChild : field.labels?.[0])
      ?.textContent;
  return html`<div class="notice bad" role="alert">
    <p>${t("app.invalid")}</p>
    <ul>
      ${fields.map(
        (field) =>
          html`<li>
            <${Button} kind="link" action=${() => field.focus()}>${nameOf(field)}<//>
            <div>${field.matches(":out-of-range") && field.validationMessage}</div>
          </li>`,
      )}
    </ul>
  </div>`;
}

/**
 * An input, a text area (`type="textarea"`), or a select with `options` (value, label).
 * @param {{label: string, hint?: string, type?: string, options?: [string, string][]} & Record<string, any>} props
 */
export function Field({ label, hint, type, options, ...attributes }) {
  const id = useId();
  const tag = options ? "select" : type === "textarea" ? type : "input";
  return html`<div class="field">
    <label for=${id}>${label}</label>
    ${hint && html`<p class="muted" id="${id}-hint">${hint}</p>`}
    <${tag}
      id=${id}
      type=${tag === "input" ? type : undefined}
      aria-describedby=${hint && `${id}-hint`}
      ...${attributes}
      children=${options?.map(([value, text]) => html`<option value=${value}>${text}</option>`)}
    />
  </div>`;
}

/** One checkbox or radio button. @param {{label: string} & Record<string, any>} props */
export const Choice = ({ label, ...attributes }) =>
  html`<label class="choice"><input type="checkbox" ...${attributes} />${label}</label>`;

/**
 * Required radio buttons, or checkboxes if `several` is set.
 * @param {{legend: string, name: string, options: [string, string][], chosen?: string[], several?: boolean}} props
 */
export const Choices = ({ legend, name, options, chosen = [], several }) =>
  html`<fieldset>
    <legend>${legend}</legend>
    ${options.map(([value, label]) => html`<${Choice} type=${several ? "checkbox" : "radio"} required=${!several} defaultChecked=${chosen.includes(value)} ...${{ name, value, label }} />`)}
  </fieldset>`;

/**
 * A table whose rows become lists on a narrow screen. `heads` replaces the cells of its first row.
 * @param {{titles: string[], rows: Children[][], heads?: Children[]}} props
 */
export const Table = ({ titles, rows, heads }) =>
  html`<table class="stacked">
    <thead>
      <tr>
        ${heads ?? titles.map((title) => html`<th scope="col">${title}</th>`)}
      </tr>
    </thead>
    <tbody>
      ${rows.map(
        (row) =>
          html`<tr>
            ${row.map((cell, index) => html`<td data-title=${titles[index]}><div>${cell}</div></td>`)}
          </tr>`,
      )}
    </tbody>
  </table>`;
