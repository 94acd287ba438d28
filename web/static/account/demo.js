/** The start page of a test network: the demo users, and what to try as each. */

import { demo } from "../lib/demo.js";
import { Page, href, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import SignIn from "./sign-in.js";
/** @import {Demo} from "../lib/demo.js" */
/** @import {PageProps} from "../lib/ui.js" */

/**
 * Returns each user's suggestions, as a page and its query. The first is the user's start page.
 * A third element is another user, at whose node the page opens.
 * @param {Demo} demo
 * @returns {Record<string, Record<string, [string, Record<string, string>?, Demo["colleague"]?]>>}
 */
const suggestions = ({
  patient,
  duplicate,
  packs,
  recall,
  scarce,
  app_request,
  colleague,
  keyless,
}) => ({
  patient: {
    start: ["patient/home"],
    results: ["patient/record"],
    accesses: ["patient/accesses"],
    plan: ["patient/plan"],
    ...(app_request && { connect: ["patient/connect", { request: app_request }] }),
  },
  clinician: {
    start: ["clinician/find"],
    read: ["clinician/read", { patient }],
    ...(colleague && { stranger: ["clinician/find", { ask: "others" }, colleague] }),
    ...(colleague &&
      keyless && {
        transfer: ["clinician/transfer", { patient: keyless }],
        transferred: ["clinician/find", {}, colleague],
      }),
    ...(duplicate && { repair: ["clinician/repair", { patient: duplicate }] }),
    inbox: ["clinician/inbox"],
    desk: ["clinician/desk"],
  },
  pharmacist: {
    start: ["goods/scan"],
    scan: ["goods/scan", { code: packs.recalled }],
    trace: ["goods/trace", { code: packs.warm }],
    recall: ["goods/recalls", { id: recall }],
    stock: ["goods/stock", { id: scarce }],
    deliveries: ["goods/deliveries"],
  },
  officer: {
    start: ["privacy/todo"],
    review: ["privacy/todo"],
    accesses: ["privacy/accesses"],
    report: ["privacy/report"],
  },
  operator: {
    start: ["network/now"],
    health: ["network/now"],
    blocks: ["network/blocks"],
    vote: ["network/votes"],
  },
});

/** @param {PageProps} props */
export default function Start(props) {
  if (!demo) return html`<${SignIn} ...${props} />`;
  const { users, member, api } = demo;
  // Staff can read records only at their own organization's node.
  const base = props.network.member === member ? "" : `${api}/app/`;
  return html`<${Page} title=${t("demo.title")} answer=${t("demo.answer")}>
    <div class="demo-users">
      ${Object.entries(suggestions(demo)).map(([role, { start, ...rest }]) => {
        if (!users[role]) return null;
        const { name, key } = users[role];
        /** @param {typeof start} target */
        const link = ([page, query, other]) =>
          other
            ? `${other.api}/app/${href(page, { ...query, key: other.key })}`
            : base + href(page, { ...query, key });
        return html`<section class="card">
          <h2>${t(`demo.${role}.title`)}</h2>
          <p class="muted">${t(`demo.${role}.who`, { name, hospital: users.operator.name })}</p>
          <ul>
            ${Object.entries(rest).map(([each, target]) => html`<li><a href=${link(target)}>${t(`demo.${role}.${each}`)}</a></li>`)}
          </ul>
          <a class="button" href=${link(start)}>${t(`demo.${role}.start`)}</a>
        </section>`;
      })}
    </div>
    <p><a href=${href("account/sign-in")}>${t("demo.own_key")}</a></p>
  <//>`;
}
