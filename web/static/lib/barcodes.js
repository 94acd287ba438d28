/** Finds a barcode in a picture. Large: imported only where somebody scans. */

import { prepareZXingModule, readBarcodes } from "zxing-wasm/reader";
import { Problem } from "./problems.js";

// By itself, the library would fetch its WebAssembly from another host.
await prepareZXingModule({
  overrides: { locateFile: () => import.meta.resolve("zxing-wasm/reader/zxing_reader.wasm") },
  fireImmediately: true,
});

const SIDE_MAX = 2000;
/**
 * Not the retail barcode, which is easier to find than the square code beside it, and names no pack.
 * @type {import("zxing-wasm/reader").ReadInputBarcodeFormat[]}
 */
const FORMATS = ["DataMatrix", "QRCode", "Code128", "DataBarExpanded"];

/** The text as a scanner would type it; null without a code. @param {ImageBitmapSource} picture */
export async function readCode(picture) {
  const bitmap = await createImageBitmap(picture);
  const scale = Math.min(1, SIDE_MAX / Math.max(bitmap.width, bitmap.height));
  const [width, height] = [bitmap.width, bitmap.height].map((side) => Math.ceil(side * scale));
  const canvas = /** @type {OffscreenCanvasRenderingContext2D} */ (
    new OffscreenCanvas(width, height).getContext("2d")
  );
  canvas.fillStyle = "#fff"; // else what is transparent would be black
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
  // With a second pack in view, nobody could tell which one the answer is about.
  if (found.some((each) => each.text !== found[0].text)) throw new Problem("scanner.several");
  return gs1.length ? gs1[0].symbologyIdentifier + gs1[0].text : (found[0]?.text ?? null);
}
