"""Renders tilted, blurry pack labels with a GS1 DataMatrix, a retail barcode and a QR code."""

import base64
from pathlib import Path

from playwright.sync_api import Browser

from cli.dev.samples import PRODUCT, SamplePack
from tests.web.harness import ROOT

ZXING = ROOT / "web" / "node_modules" / "zxing-wasm" / "dist"
DRAW = """async (wasm) => {
    const wasmBinary = Uint8Array.from(atob(wasm), (each) => each.charCodeAt(0));
    ZXingWASM.prepareZXingModule({overrides: {wasmBinary}});
    for (const image of document.images) {
        const {svg, error} = await ZXingWASM.writeBarcode(image.alt, {...image.dataset});
        if (error) throw new Error(error);
        image.src = `data:image/svg+xml,${encodeURIComponent(svg)}`;
        await image.decode();
    }
}"""
STYLE = """<style>
    body { background: #765; font: 22px monospace; filter: blur(0.8px) contrast(0.7) }
    div { display: flex; align-items: center; gap: 40px; margin: 80px 120px; padding: 30px;
          background: white; rotate: -7deg }
</style>"""


def photograph(browser: Browser, file: Path, *packs: SamplePack) -> Path:
    """Writes a JPEG, which Chromium also plays as a camera if its name ends in .mjpeg."""
    labels = "".join(
        f"""<div>
            <img width=230 data-format=EAN13 alt={PRODUCT[1:]}>
            <img width=130 data-format=QRCode alt=https://leaflet.example>
            <img width=150 data-format=DataMatrix data-options=gs1 alt="{each.barcode}">
            PC {PRODUCT}<br>SN {each.serial}<br>Lot {each.lot}<br>EXP {each.expiry}
        </div>"""
        for each in packs
    )
    with browser.new_page() as page:
        page.set_content(STYLE + labels)
        page.add_script_tag(path=ZXING / "iife" / "writer" / "index.js")
        wasm = (ZXING / "writer" / "zxing_writer.wasm").read_bytes()
        page.evaluate(DRAW, base64.b64encode(wasm).decode())
        file.write_bytes(page.screenshot(type="jpeg", quality=60))
    return file
