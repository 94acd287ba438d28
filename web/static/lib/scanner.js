/** Takes a code from the camera, from a picture, or from a scanner that types. */

import { useEffect, useRef, useState } from "preact/hooks";
import { Problem } from "./problems.js";
import { Button, Failure, Field, Form, html } from "./ui.js";
import { t } from "./words.js";

const FRAME_MS = 100;

/** `onCode` may throw a `Problem`. @param {{label: string, submit: string, onCode: (text: string) => unknown}} props */
export function Scanner({ label, submit, onCode }) {
  const [isFilming, setFilming] = useState(false);
  const [error, setError] = useState(/** @type {unknown} */ (null));
  const root = useRef(/** @type {HTMLElement | null} */ (null));

  /** @param {string} text */
  function found(text) {
    setError(null);
    root.current?.querySelector("form")?.reset(); // a scanner types the next code into this field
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
    if (input.files?.[0]) take(codeIn(input.files[0]));
    input.value = "";
  }

  return html`<div ref=${root}>
    ${error && html`<${Failure} error=${error} />`}
    <${Form} submit=${submit} action=${(/** @type {any} */ { code }) => found(code.trim())}>
      <${Field}
        label=${label}
        hint=${t("scanner.hint")}
        name="code"
        required
        autocomplete="off"
        autocapitalize="off"
        spellcheck=${false}
        onKeyDown=${typeSeparator}
      />
    <//>
    <div class="actions">
      <${Button} kind="secondary" action=${() => setFilming(!isFilming)}
        >${isFilming ? t("scanner.stop") : t("scanner.camera")}<//
      >
    </div>
    ${isFilming && html`<${Camera} take=${take} />`}
    <${Field} label=${t("scanner.picture")} type="file" accept="image/*" onChange=${onPicture} />
  </div>`;
}

/** Scanners type GS1's group separator as Ctrl-]. @param {KeyboardEvent & {currentTarget: HTMLInputElement}} event */
function typeSeparator(event) {
  if (event.ctrlKey && (event.key === "]" || event.code === "BracketRight")) {
    event.preventDefault();
    event.currentTarget.value += "\x1d";
  }
}

/** @param {File} picture */
async function codeIn(picture) {
  const { readCode } = await import("./barcodes.js");
  const text = await readCode(picture).catch((cause) => {
    throw new Problem("scanner.no_code", { cause });
  });
  if (text === null) throw new Problem("scanner.no_code");
  return text;
}

/** @param {{take: (reading: Promise<string>) => unknown}} props */
function Camera({ take }) {
  const video = useRef(/** @type {any} */ (null));
  useEffect(() => {
    const ended = new AbortController();
    const reading = film(video.current, ended.signal);
    const report = () => ended.signal.aborted || take(reading);
    reading.then(report, report);
    return () => ended.abort();
  }, []);
  return html`<video ref=${video} muted playsinline aria-label=${t("scanner.view")}></video>`;
}

/** The first code that the camera sees. @param {HTMLVideoElement} video @param {AbortSignal} signal */
async function film(video, signal) {
  const stream = await navigator.mediaDevices
    .getUserMedia({ video: { facingMode: "environment", width: 1280 } })
    .catch((cause) => {
      throw new Problem("scanner.no_camera", { cause });
    });
  try {
    video.srcObject = stream;
    const [{ readCode }] = await Promise.all([import("./barcodes.js"), video.play()]);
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
