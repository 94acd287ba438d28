/** Finds a barcode in a picture. Large: imported only where somebody scans. */

import { prepareZXingModule, readBarcodes } from "zxing-wasm/reader";

// By itself, the library would fetch its WebAssembly from another host.
await prepareZXingModule({
  overrides: { locateFile: () => import.meta.resolve("zxing-wasm/reader/zxing_reader.wasm") },
  fireImmediately: true,
});

const SIDE_MAX = 2000;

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
  const [found] = await readBarcodes(canvas.getImageData(0, 0, width, height), {
    maxNumberOfSymbols: 1,
    textMode: "Plain",
  });
  if (!found?.isValid) return null;
  return found.contentType === "GS1" ? found.symbologyIdentifier + found.text : found.text;
}
