/**
 * All pages and their audiences. The page `a/b` is the module `a/b.js`, with the menu text
 * `a.b.nav`. This only affects navigation: the node and the ledger enforce access.
 */

/** @import {Session} from "./lib/session.js" */

/**
 * @typedef {object} Audience An empty audience includes every signed-in user.
 * @property {string[]} [kinds] The allowed kinds of principal.
 * @property {string[]} [roles] The allowed organization roles.
 * @property {boolean} [public] The page also opens without a session.
 * @property {boolean} [guarded] The page asks for the passphrase or passkey again.
 * @property {boolean} [unlisted] The page is not in the menu.
 */

const STAFF = ["administrator", "service", "clinician", "auditor"];

/**
 * The sections in menu order. A user starts on the first page that they can see.
 * @type {Record<string, Audience & {pages: Record<string, Audience>}>}
 */
export const SECTIONS = {
  patient: {
    kinds: ["patient", "proxy"],
    pages: {
      home: {},
      record: {},
      accesses: {},
      permissions: {},
      card: {},
      plan: {},
      erase: {},
      appoint: { kinds: ["patient"], guarded: true, unlisted: true },
      connect: { unlisted: true },
    },
  },
  clinician: {
    kinds: ["clinician"],
    roles: ["hospital", "clinic"],
    pages: {
      find: {},
      desk: {},
      inbox: {},
      open: { unlisted: true },
      read: { unlisted: true },
      found: { unlisted: true },
      emergency: { unlisted: true },
      plan: { unlisted: true },
      transfer: { unlisted: true },
      repair: { unlisted: true },
      correct: { unlisted: true },
      join: { unlisted: true },
    },
  },
  network: {
    kinds: ["administrator", "service"],
    pages: { now: {}, blocks: {}, members: {}, votes: {}, alerts: {} },
  },
  privacy: {
    kinds: ["auditor", "administrator"],
    pages: {
      todo: { roles: ["hospital", "clinic", "regulator"] },
      accesses: {
        kinds: ["auditor"],
        roles: ["hospital", "clinic", "pharmacy", "payer", "laboratory", "research"],
      },
      proof: {},
      report: { kinds: ["auditor"] },
    },
  },
  goods: {
    kinds: STAFF,
    pages: {
      scan: {},
      stock: {},
      deliveries: { kinds: ["administrator", "service", "clinician"] },
      trace: {},
      recalls: {},
    },
  },
  account: {
    pages: {
      device: {},
      sheet: { kinds: ["patient", "proxy"], guarded: true },
      stolen: { kinds: ["patient", "proxy"], guarded: true },
      proof: { kinds: ["patient", "proxy"] },
      replace: { kinds: ["administrator", "clinician", "auditor"], guarded: true },
      staff: { kinds: ["administrator"], guarded: true },
      devices: { kinds: ["administrator"], guarded: true },
      services: { kinds: ["administrator"], guarded: true },
      organization: { kinds: ["administrator"], guarded: true },
      demo: { public: true, unlisted: true },
      join: { public: true, unlisted: true },
      restore: { public: true, unlisted: true },
      "new-key": { public: true, unlisted: true },
      "sign-in": { public: true, unlisted: true },
    },
  },
};

export const PAGES = Object.entries(SECTIONS).flatMap(([section, { pages, ...common }]) =>
  Object.entries(pages).map(([name, own]) => ({
    ...common,
    ...own,
    section,
    name,
    path: `${section}/${name}`,
  })),
);

/** Returns the pages that the user can open. @param {Session | null} session */
export function pagesFor(session) {
  if (!session) return PAGES.filter((page) => page.public);
  const { kind, organization } = session.wallet;
  const role = session.member(organization)?.role ?? "";
  return PAGES.filter(
    (page) =>
      page.public || ((page.kinds?.includes(kind) ?? true) && (page.roles?.includes(role) ?? true)),
  );
}
