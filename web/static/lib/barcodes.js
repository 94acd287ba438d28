/** Decodes barcodes in images. This module is large, so it is imported only for scanning. */

import { prepareZXingModule, readBarcodes } from "zxing-wasm/reader";
import { Problem } from "./problems.js";

// By default, the library would fetch its WebAssembly from another host.
await prepareZXingModule({
  overrides: { locateFile: () => import.meta.resolve("zxing-wasm/reader/zxing_reader.wasm") },
  fireImmediately: true,
});

const SIDE_MAX = 2000;
/**
 * Retail barcodes are excluded. They are detected more easily than the adjacent DataMatrix but
 * identify no pack.
 * @type {import("zxing-wasm/reader").ReadInputBarcodeFormat[]}
 */
const FORMATS = ["DataMatrix", "QRCode", "Code128", "DataBarExpanded"];

/**
 * Returns the code as a scanner would type it, or null if there is none.
 * @param {ImageBitmapSource} picture
 */
export async function readCode(picture) {
  const bitmap = await createImageBitmap(picture);
  const scale = Math.min(1, SIDE_MAX / Math.max(bitmap.width, bitmap.height));
  const [width, height] = [bitmap.width, bitmap.height].map((side) => Math.ceil(side * scale));
  const canvas = /** @type {OffscreenCanvasRenderingContext2D} */ (
    new OffscreenCanvas(width, height).getContext("2d")
  );
  canvas.fillStyle = "#fff"; // transparent pixels would otherwise be black
  canvas.fillRect(0, 0, width, height);
  canvas.drawImage(bitmap, 0, 0, width, height);
  bitmap.close();
  const symbols = await readBarcodes(canvas.getImageData(0, 0, width, height), {
    formats: FORMATS,
    textMode: "Plain",
  });
  // A pack may also have a code that leads to its leaflet.
  const gs1 = symbols.filter((each) => each.contentType === "GS1");
  const found = gs1.length ? gs1 : symbols;
  // With two packs in view, the user could not tell which one the result refers to.
  if (found.some((each) => each.text !== found[0].text)) throw new Problem("scanner.several");
  return gs1.length ? gs1[0].symbologyIdentifier + gs1[0].text : (found[0]?.text ?? null);
}
