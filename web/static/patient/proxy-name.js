/** Lets a patient give a trusted person a name, which is sealed to the patient alone. */

import { Problem } from "../lib/problems.js";
import { Field, Form, html } from "../lib/ui.js";
import { t } from "../lib/i18n.js";
import { Patient } from "./patient.js";
/** @import {Session} from "../lib/session.js" */

/** @param {{session: Session, proxy: string, saved: (text: string) => unknown}} props */
export function ProxyName({ session, proxy, saved }) {
  /** @param {{called: string}} values */
  async function save({ called }) {
    if (!called.trim()) throw new Problem("proxy.no_name");
    const patient = new Patient(session, session.wallet.principal);
    await patient.submitWithNote({ type: "proxy.name", proxy }, called.trim(), []);
    await saved(t("patient.proxies.name.saved"));
  }
  return html`<${Form} submit=${t("patient.proxies.name.save")} action=${save}>
    <${Field}
      name="called"
      required
      maxlength="100"
      autocomplete="off"
      label=${t("patient.proxies.name.label")}
      hint=${t("patient.proxies.name.hint")}
    />
  <//>`;
}
