/** The web app's entry point: the session, the router and the page frame. */

import { render } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useState } from "preact/hooks";
import { START_PAGE, demo, demoSession, loadDemo, takeDemoKey } from "./lib/demo.js";
import { Icon } from "./lib/icons.js";
import { NODES, chooseNode, knownNetwork, nodeCondition, ownNode } from "./lib/node.js";
import { Problem } from "./lib/problems.js";
import { Button, Failure, Field, Loaded, Page, href, html, tab, useLoad } from "./lib/ui.js";
import { LANGUAGES, language, loadPart, loadTexts, t } from "./lib/i18n.js";
import { PAGES, pagesFor } from "./sections.js";
/** @import {Network} from "./lib/node.js" */
/** @import {Session} from "./lib/session.js" */
/** @import {PageProps} from "./lib/ui.js" */
/** @import {Resumed} from "./lib/writes.js" */

const SIGN_IN = "account/sign-in";
/** The number of tabs that fit a phone, including "More". */
const TABS = 5;
const CONDITION_EVERY_MS = 5000;
/** Automatic logoff (HIPAA §164.312(a)(2)(iii)). */
const IDLE_MS = 15 * 60_000;

/** @param {{network?: Network, first?: Session | null, failure?: unknown}} props */
function App({ network, first = null, failure }) {
  const [session, signIn] = useState(first);
  const [, setLanguage] = useState(language);
  const address = useAddress();
  const [asked, search] = address.slice("#/".length).split("?");
  const pages = pagesFor(session);
  const menu = session ? pages.filter((page) => !page.unlisted) : [];
  const isStart = !asked || asked === SIGN_IN;
  const page = isStart ? menu[0] : pages.find((each) => each.path === asked);
  const path = page?.path ?? (session ? null : demo && !asked ? START_PAGE : SIGN_IN);
  const query = Object.fromEntries(new URLSearchParams(search));
  const [resumed, setResumed] = useState(/** @type {Resumed} */ ({}));
  tab.session = session;
  useEffect(() => void (session && begin(session, setResumed)), [session]);

  return html`
    <${Header} menu=${menu} page=${page} />
    <main data-address=${address}>
      ${
        network
          ? html` <${Condition} /> ${resumed.notices}
              ${!session && failure && html`<${Failure} error=${failure} />`}
              ${
                path
                  ? html`<${Module}
                      key=${[path, search, language, resumed.isOver].join()}
                      ...${{ path, session, network, query, signIn }}
                      isGuarded=${page?.guarded && session?.locked}
                    />`
                  : html`<${Page}
                      title=${t("app.missing.title")}
                      answer=${t("app.missing.answer")}
                    />`
              }`
          : html`<${Page} title="Medlock"
              ><${Failure} error=${failure} retry=${() => location.reload()}
            /><//>`
      }
    </main>
    <footer class="bar">
      <p class="muted">
        ${network && (network.development ? t("app.test_network", network) : t("app.served_by", network))}
      </p>
      ${!session && NODES.length > 1 && html`<${NodeChoice} />`}
      ${Object.entries(LANGUAGES)
        .filter(([tag]) => tag !== language)
        .map(
          ([tag, name]) =>
            html`<${Button}
              kind="link"
              lang=${tag}
              action=${() => loadTexts(tag).then(() => setLanguage(tag))}
              >${name}<//
            >`,
        )}
      ${session && html`<${Button} kind="link" action=${() => session.end()}>${t("app.sign_out")}<//>`}
    </footer>
  `;
}

function NodeChoice() {
  /** @param {{currentTarget: HTMLSelectElement}} event */
  const choose = ({ currentTarget }) => chooseNode(currentTarget.value);
  const options = NODES.map((each) => [each, new URL(each).host]);
  return html`<${Field}
    label=${t("app.node")}
    ...${{ options }}
    value=${ownNode()}
    onChange=${choose}
  />`;
}

function useAddress() {
  const [address, setAddress] = useState(location.hash);
  useLayoutEffect(() => {
    addEventListener("hashchange", () => {
      if (takeDemoKey()) return location.reload();
      setAddress(location.hash);
      scrollTo(0, 0);
    });
  }, []);
  return address;
}

/** @param {{menu: ReturnType<typeof pagesFor>, page?: ReturnType<typeof pagesFor>[0]}} props */
function Header({ menu, page }) {
  const sections = menu.filter((each, index) => each.section !== menu[index - 1]?.section);
  const siblings = menu.filter((each) => each.section === page?.section);
  const links = siblings.map(
    ({ section, name, path }) =>
      html`<a href=${href(path)} aria-current=${path === page?.path ? "page" : undefined}
        ><${Icon} name=${name} />${t(`${section}.${name}.nav`)}</a
      >`,
  );
  const more = links.length > TABS ? links.splice(TABS - 1) : null;
  return html`<header>
    <button class="skip" onClick=${() => document.querySelector("h1")?.focus()}>
      ${t("app.skip")}
    </button>
    <div class="bar">
      <a class="brand" href="#/"
        ><img src="icon.svg" alt="" width="24" height="24" /><span>Medlock</span></a
      >
      ${
        sections.length > 0 &&
        html`<nav aria-label=${t("app.sections")}>
          ${sections.map(({ section, path }) => html`<a href=${href(path)} aria-current=${section === page?.section || undefined}>${t(`${section}.nav`)}</a>`)}
        </nav>`
      }
      ${demo && menu.length > 0 && html`<a class="switch" href=${href(START_PAGE)}><${Icon} name="switch" /><span>${t("demo.switch")}</span></a>`}
    </div>
    ${
      siblings.length > 1 &&
      html`<nav class="pages" aria-label=${t("app.pages")}>
        ${links}
        ${
          more &&
          html`<button popovertarget="more"><${Icon} name="more" />${t("app.more")}</button>
            <div
              id="more"
              popover="auto"
              onClick=${(/** @type {any} */ event) => event.currentTarget.hidePopover()}
            >
              ${more}
            </div>`
        }
      </nav>`
    }
  </header>`;
}

/** Shows a banner while the node is unreachable or behind. */
function Condition() {
  const { data: code } = useLoad(nodeCondition, [], CONDITION_EVERY_MS);
  return html`<div class="condition no-print" aria-live="polite">
    ${code && html`<p class="notice warning">${t(`app.condition.${code}`)}</p>`}
  </div>`;
}

/**
 * Loads a page's module and catches its errors.
 * @param {PageProps & {path: string, isGuarded: unknown}} props
 */
function Module({ path, isGuarded, ...props }) {
  const [isOpen, setOpen] = useState(!isGuarded);
  const [defect] = useErrorBoundary((error) => reportError(error));
  const load = useLoad(
    () =>
      Promise.all([
        import(`./${isOpen ? path : "account/confirm"}.js`),
        path.startsWith("account/") && loadPart("account"),
        /^patient\/(appoint|erase|plan)$/.test(path) && loadPart("forms"),
        /^(patient\/(accesses|permissions|appoint|connect)|account\/join)$/.test(path) &&
          loadPart("access"),
      ]).catch((cause) => {
        throw cause instanceof TypeError ? new Problem("node.unreachable", { cause }) : cause;
      }),
    [isOpen],
  );
  const error = defect ?? load.error;
  // Browsers cache a failed import until the document is reloaded.
  if (error) return html`<${Failure} error=${error} retry=${() => location.reload()} />`;
  return html`<${Loaded} load=${load}
    >${() => html`<${load.data?.[0].default} ...${props} confirmed=${() => setOpen(true)} />`}<//
  >`;
}

/** Starts a session's background tasks. @param {Session} session @param {(resumed: Resumed) => void} tell */
function begin(session, tell) {
  if (sessionStorage.getItem(session.wallet.principal))
    import("./lib/writes.js").then(({ resume }) => resume(session, tell));
  let activeMs = Date.now();
  // Compare clock times, because timers pause while a device sleeps.
  const endIfIdle = () => Date.now() - activeMs > IDLE_MS && session.end();
  setInterval(endIfIdle, 1000);
  for (const type of ["pointerdown", "keydown", "wheel"]) {
    addEventListener(type, () => endIfIdle() || (activeMs = Date.now()), { passive: true });
  }
  if (session.store && !session.wallet.organization) setTimeout(cacheApp, 3000);
}

/** Asks the service worker to cache the web app for offline use. */
async function cacheApp() {
  const workers = navigator.serviceWorker;
  if (!workers) return; // fails in some private windows
  if (!workers.controller) await workers.register("worker.js").catch(console.warn);
  (await workers.ready).active?.postMessage("keep");
}

async function start() {
  takeDemoKey();
  // Preload the page while the key is unlocked. Any error appears when the page opens.
  const asked = location.hash.slice("#/".length).split("?")[0] || "patient/home";
  if (PAGES.some(({ path }) => path === asked)) import(`./${asked}.js`).catch(() => {});
  /** @type {Network | undefined} */
  let network;
  try {
    // A static host may not send `frame-ancestors`, and a framing page could steer clicks.
    if (top !== self) throw new Problem("browser.framed");
    if (!isSecureContext) throw new Problem("browser.insecure");
    await crypto.subtle.generateKey("Ed25519", false, ["sign"]).catch((cause) => {
      throw new Problem("browser.too_old", { cause });
    });
    network = await knownNetwork();
    return { network, first: await demoSession(network) };
  } catch (failure) {
    return { network, failure };
  }
}

const [started] = await Promise.all([start(), loadTexts()]);
await loadDemo(started.network);
// Name the start page in the address, so that the Back button returns to it after signing in.
if (demo && !started.first && ["", "#/"].includes(location.hash))
  history.replaceState(null, "", href(START_PAGE));
render(html`<${App} ...${started} />`, /** @type {HTMLElement} */ (document.getElementById("app")));
