/** Reads a code from the camera, an image or a keyboard scanner. */

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Problem } from "./problems.js";
import { Samples } from "./samples.js";
import { Button, Failure, Field, Form, html } from "./ui.js";
import { t } from "./i18n.js";

const FRAME_MS = 100;
const GROUP_SEPARATOR = "\x1d";
/** No one types the digits of the shortest barcode as a quantity without such a pause. */
const BURST = { digits: 8, pauseMs: 200 };

/**
 * A barcode input. `onCode` may throw a `Problem`. `onStart` is called when a new scan begins, so
 * that the previous result is not mistaken for that of a failed scan. With `isLong`, the field has
 * several lines and keeps its text for correction. `samples` is the kind of sample value to offer.
 * @param {{label: string, submit: string, onCode: (text: string) => unknown, onStart?: () => void,
 *   isLong?: boolean, samples?: string}} props
 */
export function Scanner({ label, submit, onCode, onStart, isLong, samples }) {
  const [isFilming, setFilming] = useState(false);
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const root = useRef(/** @type {HTMLElement | null} */ (null));

  // Focus the field, because a user who holds a pack and a scanner has no free hand.
  useLayoutEffect(() => {
    const takeCode = codesInQuantities();
    /** @param {KeyboardEvent} event */
    function redirect(event) {
      const field = root.current?.querySelector(isLong ? "textarea" : "input");
      const focused = /** @type {HTMLInputElement | null} */ (document.activeElement);
      const isCharacter = /^\S$/.test(event.key) && !event.metaKey && !isControl(event);
      if (!field) return;
      if (focused?.type !== "number") {
        if (isCharacter && !focused?.matches(":read-write, select")) field.focus();
      } else if (event.key === "Enter") {
        event.preventDefault(); // The next scan follows, and the form is not finished.
        field.focus();
      } else if (isCharacter) {
        const start = takeCode(focused, event);
        if (start === null) return;
        field.value = start;
        field.focus();
      }
    }
    addEventListener("keydown", redirect);
    return () => removeEventListener("keydown", redirect);
  }, []);

  function start() {
    setError(null);
    onStart?.();
  }

  function toggleCamera() {
    start();
    setFilming(!isFilming);
  }

  /** @param {string} text */
  function found(text) {
    setError(null);
    // A scanner types the next code into this field.
    if (!isLong) root.current?.querySelector("form")?.reset();
    return onCode(text);
  }

  /** @param {Promise<string>} reading */
  const take = (reading) =>
    reading
      .finally(() => setFilming(false))
      .then(found)
      .catch(setError);

  /** @param {Event & {currentTarget: HTMLInputElement}} event */
  function onPicture({ currentTarget: input }) {
    start();
    if (input.files?.[0]) take(codeIn(input.files[0]));
    input.value = "";
  }

  return html`<div class="scanner" ref=${root}>
    ${error && html`<${Failure} error=${error} />`}
    <${Form} submit=${submit} action=${(/** @type {any} */ { code }) => found(code.trim())}>
      <${Field}
        label=${label}
        hint=${t("scanner.hint")}
        name="code"
        ...${isLong && { type: "textarea", rows: 7 }}
        required
        autocomplete="off"
        autocapitalize="off"
        spellcheck=${false}
        onInput=${start}
        onKeyDown=${typeSeparator}
      />
      ${samples && html`<${Samples} kind=${samples} name="code" />`}
    <//>
    <div class="actions">
      <${Button} kind="secondary" action=${toggleCamera}
        >${isFilming ? t("scanner.stop") : t("scanner.camera")}<//
      >
      <label class="button secondary">
        ${t("scanner.picture")}
        <input
          class="visually-hidden"
          type="file"
          accept="image/*"
          onClick=${preload}
          onChange=${onPicture}
        />
      </label>
    </div>
    ${isFilming && html`<${Camera} take=${take} />`}
  </div>`;
}

/**
 * Returns a function that watches the characters that are typed into number fields. Once they turn
 * out to be a code, it takes them out of the field and returns those before the present one.
 * Otherwise it returns null.
 */
function codesInQuantities() {
  let burst = { before: "", digits: "", lastMs: -Infinity };
  /** @param {HTMLInputElement} field @param {KeyboardEvent} event */
  return (field, { key, timeStamp, repeat }) => {
    const isAfterPause = repeat || timeStamp > burst.lastMs + BURST.pauseMs;
    if (isAfterPause) burst = { before: field.value, digits: "", lastMs: 0 };
    if (/[.,]/.test(key)) {
      // A decimal separator belongs to a quantity, so no code can have begun before it.
      burst.lastMs = -Infinity;
      return null;
    }
    if (/\d/.test(key) && burst.digits.length + 1 < BURST.digits) {
      burst.digits += key;
      burst.lastMs = timeStamp;
      return null;
    }
    burst.lastMs = -Infinity;
    field.value = burst.before;
    field.dispatchEvent(new Event("input", { bubbles: true }));
    return burst.digits;
  };
}

/** Windows reports AltGr, with which many keyboards type "]", as Ctrl and Alt. @param {KeyboardEvent} event */
const isControl = (event) => event.ctrlKey && !event.altKey;

/** Scanners type GS1's group separator as Ctrl-]. @param {KeyboardEvent & {currentTarget: HTMLInputElement}} event */
function typeSeparator(event) {
  const isBracket = event.key === "]" || event.code === "BracketRight";
  if (event.key === GROUP_SEPARATOR || (isControl(event) && isBracket)) {
    event.preventDefault();
    event.currentTarget.value += GROUP_SEPARATOR;
  }
}

const loadReader = () =>
  import("./barcodes.js").catch((cause) => {
    throw new Problem("node.unreachable", { cause });
  });

/** Loads the decoder while the user picks an image. Any error appears when it is needed. */
const preload = () => loadReader().catch(() => {});

/** @param {File} picture */
async function codeIn(picture) {
  const { readCode } = await loadReader();
  const text = await readCode(picture).catch((cause) => {
    throw cause instanceof Problem ? cause : new Problem("scanner.no_code", { cause });
  });
  if (text === null) throw new Problem("scanner.no_code");
  return text;
}

/** @param {{take: (reading: Promise<string>) => unknown}} props */
function Camera({ take }) {
  const video = useRef(/** @type {any} */ (null));
  useEffect(() => {
    video.current.scrollIntoView({ block: "center" });
    const ended = new AbortController();
    const reading = scanCamera(video.current, ended.signal);
    const report = () => ended.signal.aborted || take(reading);
    reading.then(report, report);
    return () => ended.abort();
  }, []);
  return html`<video ref=${video} muted playsinline aria-label=${t("scanner.view")}></video>`;
}

/**
 * Returns the first code that the camera sees.
 * @param {HTMLVideoElement} video @param {AbortSignal} signal
 */
async function scanCamera(video, signal) {
  const stream = await navigator.mediaDevices
    .getUserMedia({ video: { facingMode: "environment", width: 1280 } })
    .catch((cause) => {
      throw new Problem("scanner.no_camera", { cause });
    });
  try {
    video.srcObject = stream;
    const [{ readCode }] = await Promise.all([loadReader(), video.play()]);
    for (;;) {
      signal.throwIfAborted();
      const text = await readCode(video);
      if (text !== null) return text;
      await new Promise((resolve) => setTimeout(resolve, FRAME_MS));
    }
  } finally {
    for (const track of stream.getTracks()) track.stop();
  }
}
