/** Shows a text as a QR code. */

import { correction, generate } from "lean-qr";
import { html } from "./ui.js";

const QUIET_ZONE = 4;

/**
 * Renders black on white even in dark mode, because some scanners cannot read inverted codes.
 * @param {{text: string, label: string}} props
 */
export function QrCode({ text, label }) {
  const code = generate(text, { minCorrectionLevel: correction.M });
  const side = code.size + 2 * QUIET_ZONE;
  let path = "";
  for (let y = 0; y < code.size; y++) {
    for (let x = 0; x < code.size; x++) {
      if (code.get(x, y)) path += `M${x + QUIET_ZONE} ${y + QUIET_ZONE}h1v1h-1z`;
    }
  }
  return html`<svg
    class="qr"
    role="img"
    aria-label=${label}
    viewBox="0 0 ${side} ${side}"
    shape-rendering="crispEdges"
  >
    <rect width=${side} height=${side} fill="#fff" />
    <path d=${path} />
  </svg>`;
}
