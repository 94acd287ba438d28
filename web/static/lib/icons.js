/** The icons of pages and tiles by name, as outlines on a grid of 24 by 24. */

import { html } from "./ui.js";

const KEY = "M3 16a4 4 0 1 0 8 0 4 4 0 0 0-8 0m7-3 9-9m-3 3 3 3";
const SHEET = "M6 3h8l5 5v13H6zm4 10h5m-5 4h5";
const PEOPLE = "M6 8a3 3 0 1 0 6 0 3 3 0 0 0-6 0M3 20a6 6 0 0 1 12 0m1-15a3 3 0 0 1 0 6m2 4 3 5";
const CHECKLIST = "m3 7 2 2 3-4m4 2h9M3 17l2 2 3-4m4 2h9";
const SHIELD = "m12 3 8 3v6q0 6-8 9-8-3-8-9V6zm-3 9 2 2 4-4";
const WARNING = "M12 4 2 20h20zm0 6v4m0 3v.1";

/** @type {Record<string, string>} */
const PATHS = {
  accesses: "M2 12q10-13 20 0-10 13-20 0m7 0a3 3 0 1 0 6 0 3 3 0 0 0-6 0",
  alerts: WARNING,
  allergies: WARNING,
  blocks: "m12 3 8 4v10l-8 4-8-4V7zM4 7l8 4 8-4m-8 4v10",
  card: "M3 5h18v14H3zm9 4v6m-3-3h6",
  deliveries: "M3 14v6h18v-6M12 3v12m-4-4 4 4 4-4",
  desk: PEOPLE,
  device: "M7 3h10v18H7zm4 15h2",
  devices: "M3 5h18v11H3zm5 15h8m-4-4v4",
  erase: "M4 7h16M9 7V4h6v3M6 7l1 14h10l1-14",
  find: "M4 10a6 6 0 1 0 12 0 6 6 0 0 0-12 0m11 5 5 5",
  home: "m3 11 9-8 9 8M5 10v11h5v-6h4v6h5V10",
  inbox: "m3 13 3-8h12l3 8v6H3zm0 0h5l1 3h6l1-3h5",
  medicines: "m5 13 8-8a4 4 0 0 1 6 6l-8 8a4 4 0 0 1-6-6m4-4 6 6",
  members: PEOPLE,
  switch: "M4 8h15m-4-4 4 4-4 4M20 16H5m4-4-4 4 4 4",
  more: "M4 6h16M4 12h16M4 18h16",
  now: "M2 12h5l3-8 4 16 3-8h5",
  organization: "M3 21h18M6 21V4h12v17M10 9h4m-4 4h4m-2 8v-4",
  permissions: SHIELD,
  plan: CHECKLIST,
  proof: SHIELD,
  recalls: WARNING,
  replace: KEY,
  results: "M4 4v16h16M8 15l4-5 3 3 5-6",
  scan: "M3 8V4h4m10 0h4v4m0 8v4h-4M7 20H3v-4m5-8v8m4-8v8m4-8v8",
  services: "m8 7-5 5 5 5m8-10 5 5-5 5",
  staff: PEOPLE,
  stock: "M3 12h18v8H3zm9 0v8m-4-8V4h8v8",
  stolen: KEY,
  todo: CHECKLIST,
  trace: "M12 21C1 10 7 3 12 3s11 7 0 18m-2-11a2 2 0 1 0 4 0 2 2 0 0 0-4 0",
  votes: "M4 4h16v16H4zm4 8 3 3 5-6",
};

/** @param {{name: string}} props */
export const Icon = ({ name }) =>
  html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
    <path d=${PATHS[name] ?? SHEET} />
  </svg>`;
