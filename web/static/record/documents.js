/**
 * Opens a document. Its bytes, media type and URL are untrusted, so it reaches the page only as
 * text or pixels. The browser never navigates to it, because a blob URL has the app's origin.
 */

import { useContext, useLayoutEffect, useRef, useState } from "preact/hooks";
import { fromBase64url } from "../lib/bytes.js";
import { Around } from "../lib/fhir.js";
import { Problem } from "../lib/problems.js";
import { Button, Details, Loaded, download, html, useLoad } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { wordsOf } from "./elements.js";
import { BINARY, filesOf } from "./attachments.js";
import { inOrder, text } from "./values.js";
/** @import {Bytes} from "../lib/bytes.js" */
/** @import {RecordContext} from "../lib/fhir.js" */
/** @import {FileProps} from "./attachments.js" */
/** @import {Item} from "./summary.js" */

/** Any other type is saved as `.bin`, so that a double click does not run it. */
const EXTENSIONS = new Map([
  ["application/dicom", "dcm"],
  ["application/pdf", "pdf"],
  ["application/rtf", "rtf"],
  ["application/vnd.openxmlformats-officedocument.wordprocessingml.document", "docx"],
  ["audio/mpeg", "mp3"],
  ["image/bmp", "bmp"],
  ["image/gif", "gif"],
  ["image/jpeg", "jpg"],
  ["image/png", "png"],
  ["image/tiff", "tif"],
  ["image/webp", "webp"],
  ["text/plain", "txt"],
  ["text/rtf", "rtf"],
  ["video/mp4", "mp4"],
]);
const IMAGE = /^image\/(bmp|gif|jpeg|png|webp)$/;
const TEXT = /^(text\/(?!rtf)|application\/(.+\+)?(json|xml)$)/;
const HTML = ["text/html", "application/xhtml+xml"];
/** A CDA section states its content as text. Its entries repeat that in codes, or negate a code. */
const CDA_ENTRY = /<entry(?:\s[^<>]*)?(?<!\/)>.*?(?:<\/entry\s*>|$)/gs;
/** Laying out a longer text would freeze the page. */
const TEXT_BYTES_MAX = 1 << 20;

/**
 * Returns a file's content. `file` is an Attachment or a Binary in `resource`.
 * @param {any} file @param {any} resource @param {RecordContext} around
 */
async function contentOf(file, resource, { follow, read }) {
  async function source() {
    if (file.data) return file;
    const [, id, version] = file.url.match(BINARY) ?? [];
    if (id) return read?.(id, version);
    // The command line keeps an author's own IDs.
    const isOwn = /^(urn:uuid:|Binary\/)[^/]+$/.test(file.url);
    return isOwn && follow(resource, { reference: file.url });
  }
  const found = await source();
  if (!found?.data) throw new Problem("content.elsewhere");
  const bytes = bytesOf(found.data);
  const declared = (text(found, "contentType") || text(file, "contentType")).toLowerCase();
  return { bytes, type: declared.split(";")[0].trim(), charset: charsetOf(bytes, declared) };
}

/** Returns whether a file's stated type allows it to be one of `types`. @param {any} file */
function mayBe(file, /** @type {RegExp[]} */ ...types) {
  const type = text(file, "contentType").toLowerCase().split(";")[0].trim();
  return !type || types.some((pattern) => pattern.test(type));
}

/**
 * Returns what the documents of each item say, and how many items have a file that is not text or
 * did not open. A Binary that no entry describes can be very large, so it is not fetched.
 * @param {Item[]} items @param {RecordContext} around
 */
export async function lettersOf(items, around) {
  const contents = new Map();
  const unread = new Set();
  for (const item of items) {
    /** @param {unknown} error */
    function noteUnread(error) {
      if (!(error instanceof Problem)) throw error;
      unread.add(item);
    }
    let { resource } = item;
    if (item.kind === "DocumentReference")
      resource ??= await around.read?.(item.id).catch(noteUnread);
    if (!resource) unread.add(item);
    const said = [resource];
    for (const file of filesOf(resource)) {
      const content =
        mayBe(file, TEXT) && (await contentOf(file, resource, around).catch(noteUnread));
      const letter = content && letterOf(content);
      if (letter) said.push({ text: letter.words ?? letter.written });
      else unread.add(item);
    }
    if (said.length > 1 || !item.resource) contents.set(item, said);
  }
  return { contents, unread: unread.size };
}

/** Shows a file without a click, for printing. @param {{file: any, resource: any}} props */
function Printed({ file, resource }) {
  const around = useContext(Around);
  const load = useLoad(async () => {
    if (!resource || !mayBe(file, TEXT, IMAGE)) return null;
    return viewOf(await contentOf(file, resource, around));
  }, [file.data, file.url]);
  return html`${text(file, "title") && html`<p>${text(file, "title")}</p>`}
    <${Loaded} load=${load}>${load.data ?? html`<p>${t("document.not_printed")}</p>`}<//>`;
}

/** @param {FileProps & {file: any}} props `file` is an Attachment or a Binary in `resource`. */
export function Document({ file, resource, read, confirm }) {
  const around = useContext(Around);
  const [opened, setOpened] = useState(
    /** @type {{view: unknown, save: () => void} | null} */ (null),
  );
  useLayoutEffect(() => setOpened(null), [file.data, file.url]);
  const title = text(file, "title");

  async function open() {
    await confirm?.();
    const content = await contentOf(file, resource, { ...around, read });
    const { bytes, type } = content;
    const save = () => download(`medlock-document.${EXTENSIONS.get(type) ?? "bin"}`, bytes);
    const view = await viewOf(content);
    if (!view) save();
    setOpened({ view, save });
  }
  async function save() {
    await confirm?.();
    opened?.save();
  }
  const verb = opened ? "close" : "open";
  return html`<div class="document">
    ${around.isFlat && !opened?.view && html`<${Printed} ...${{ file, resource }} />`}
    <${Button} kind="link" action=${opened ? () => setOpened(null) : open}
      >${t(`document.${verb}${title ? "_named" : ""}`, { title })}<//
    >
    ${
      opened &&
      html`${opened.view ?? html`<p role="status">${t("document.saved")}</p>`}
        <${Button} kind="link" action=${save}>${t("patient.record.save_file")}<//>`
    }
  </div>`;
}

/** @param {string} data */
function bytesOf(data) {
  try {
    return fromBase64url(data);
  } catch (cause) {
    throw new Problem("content.does_not_open", { cause });
  }
}

/**
 * Returns the encoding that a byte order mark, the media type or the markup states, in that order.
 * @param {Bytes} bytes @param {string} declared
 */
function charsetOf(bytes, declared) {
  const head = String.fromCharCode(...bytes.subarray(0, 1024));
  const marks = { "utf-8": "\xef\xbb\xbf", "utf-16le": "\xff\xfe", "utf-16be": "\xfe\xff" };
  return (
    Object.entries(marks).find(([, mark]) => head.startsWith(mark))?.[0] ??
    declared.match(/;\s*charset="?([\w-]+)/)?.[1] ??
    // Markup that can be read as ASCII is not UTF-16, whatever it says.
    head.match(/<(?:meta|\?xml)[^>]*(?:charset|encoding)=["']?(?!utf-16)([\w-]+)/i)?.[1] ??
    "utf-8"
  );
}

/**
 * Renders a text or an image. Returns null for any other file, and for one that does not decode.
 * @param {Awaited<ReturnType<typeof contentOf>>} content
 */
async function viewOf(content) {
  const { bytes, type } = content;
  if (IMAGE.test(type)) {
    const bitmap = await createImageBitmap(new Blob([bytes], { type })).catch(() => null);
    return bitmap && html`<${Picture} bitmap=${bitmap} />`;
  }
  const letter = letterOf(content);
  if (!letter) return null;
  const source = html`<pre>${inOrder(letter.written)}</pre>`;
  if (letter.words === undefined) return source;
  return html`<p class="notice warning">${t("document.text_only")}</p>
    <pre>${inOrder(letter.words)}</pre>
    <div class="no-print"><${Details}>${source}<//></div>`;
}

/**
 * Decodes a text. If it is markup, `words` is what it says.
 * @param {Awaited<ReturnType<typeof contentOf>>} content
 */
function letterOf({ bytes, type, charset }) {
  if (!TEXT.test(type) || bytes.length > TEXT_BYTES_MAX) return null;
  let written;
  try {
    written = new TextDecoder(charset, { fatal: true }).decode(bytes);
  } catch {
    return null; // A guess at the encoding could turn "µg" into "g".
  }
  const body = type.endsWith("xml") ? written.indexOf("<structuredBody") : -1;
  if (body < 0 && !HTML.includes(type)) return { written };
  const markup = HTML.includes(type) ? written : written.slice(body).replace(CDA_ENTRY, "");
  return { written, words: wordsOf(markup) };
}

/** A canvas needs no URL, which could be opened as a page. @param {{bitmap: ImageBitmap}} props */
function Picture({ bitmap }) {
  const canvas = useRef(/** @type {HTMLCanvasElement | null} */ (null));
  useLayoutEffect(() => canvas.current?.getContext("2d")?.drawImage(bitmap, 0, 0), [bitmap]);
  const { width, height } = bitmap;
  const label = t("document.picture");
  return html`<canvas ref=${canvas} role="img" aria-label=${label} ...${{ width, height }} />`;
}
