/** The tiles that lead to a patient's medicines, allergies, results, letters and card. */

import { useContext } from "preact/hooks";
import { Around, GROUPS, subjectOf } from "../lib/fhir.js";
import { Icon } from "../lib/icons.js";
import { href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { RecordFrame, entriesIn, isOpening, noneIn } from "../record/summary.js";
import { dayOf } from "../record/values.js";
import { wholeRecordOf } from "./entries.js";
import { Opened } from "./opened.js";
/** @import {ViewProps} from "../record/summary.js" */
/** @import {Patient} from "./patient.js" */

export const TILES = ["medicines", "allergies", "results", "documents"];
/** The tiles need only the labels of all other entries. */
const ON_HOME = [...GROUPS.allergies, ...GROUPS.medicines, "Patient"];
const MEDICINES_NAMED = 3;

/** @param {{name: string}} props */
const Label = ({ name }) =>
  html`<strong><${Icon} name=${name} />${t(`patient.tiles.${name}`)}</strong>`;

/** Names the current allergies or medicines. @param {ViewProps & {group: string}} props */
function Current({ group, ...props }) {
  const around = useContext(Around);
  const { current } = entriesIn(props.items, group);
  const names = [...new Set(current.map((item) => item.title || subjectOf(item.resource, around)))];
  const more = group === "medicines" ? names.splice(MEDICINES_NAMED).length : 0;
  return html`${names.map((name) => html`<span>${name}</span>`)}
  ${more > 0 && html`<span class="muted">${t("patient.tiles.more", { count: more })}</span>`}
  ${(isOpening(props) || !names.length) && html`<span class="muted">${noneIn(props, group)}</span>`}`;
}

/** Says when the latest entry of a group is from. @param {ViewProps & {group: string}} props */
function Latest({ group, ...props }) {
  if (isOpening(props)) return html`<span class="muted">${t("app.loading")}</span>`;
  const own = props.items.filter((item) => item.group === group);
  if (!own.length) return html`<span class="muted">${t("patient.tiles.none_seen")}</span>`;
  const latest = own.reduce((newest, item) => (item.ms > newest.ms ? item : newest));
  const day = dayOf(latest.date);
  return html`<span>${day ? t("patient.tiles.latest", { day }) : t("record.undated")}</span>`;
}

/** @param {ViewProps} props */
function HomeTiles(props) {
  /** @param {string} group */
  const tile = (group) =>
    html`<a class="tile" href=${href("patient/record", { only: group })}>
      <${Label} name=${group} />
      <${["medicines", "allergies"].includes(group) ? Current : Latest}
        ...${props}
        group=${group}
      />
    </a>`;
  return html`<nav class="tiles health" aria-label=${t("patient.tiles.title")}>
    ${TILES.map(tile)}
    <a class="tile" href=${href("patient/card")}>
      <${Label} name="card" /><span>${t("patient.tiles.show_card")}</span>
    </a>
  </nav>`;
}

/** Returns the tiles for the home page, once the record is listed. @param {Patient} patient */
export async function homeTiles(patient) {
  const listed = await wholeRecordOf(patient);
  /** @param {ViewProps} props */
  const show = (props) => html`<${RecordFrame} ...${props}><${HomeTiles} ...${props} /><//>`;
  return html`<${Opened} ...${{ patient, listed, show }} kinds=${ON_HOME} />`;
}

/**
 * The tiles above the record, each of which limits it to one group. The group "" is all of it.
 * @param {{only: string, choose: (group: string) => void}} props
 */
export function RecordTiles({ only, choose }) {
  /** @param {string} group */
  const tile = (group) =>
    html`<button class="tile" aria-pressed=${group === only} onClick=${() => choose(group)}>
      <${Label} name=${group || "all"} />
    </button>`;
  return html`<div
    class="tiles health choices no-print"
    role="group"
    aria-label=${t("patient.tiles.title")}
  >
    ${["", ...TILES].map(tile)}
    <a class="tile" href=${href("patient/card")}><${Label} name="card" /></a>
  </div>`;
}
