/** Loads and describes proposals for the Votes and Alerts pages. */

import { t } from "../lib/i18n.js";
/** @import {Session} from "../lib/session.js" */

/**
 * Returns all proposals with their `state`, newest first. Open proposals include their votes, and
 * `isWaiting` if this organization can still vote. An expired suspension has `mayRecount` for one
 * more voting period.
 * @param {Session} session
 */
export async function proposalsFor(session) {
  const own = session.wallet.organization;
  const [consortium, proposals] = await Promise.all([
    session.get("/v1/members"),
    session.list("/v1/proposals?limit=200"),
  ]);
  for (const each of proposals) {
    const { status, opened_ms, expires_ms, subject } = each.proposal;
    const isPending = status === "open" || status === "approved";
    each.state = isPending && expires_ms <= session.nowMs() ? "expired" : status;
    each.mayRecount =
      each.state === "expired" &&
      subject.type === "organization.suspend" &&
      session.nowMs() < expires_ms + (expires_ms - opened_ms);
    if (each.state !== "open") continue;
    Object.assign(each, await session.get(`/v1/proposals/${each.id}`));
    const voted = each.votes.map((/** @type {any} */ vote) => vote.organization);
    // A member votes on its own removal if the others are too few to form a majority.
    const { members, suspended } = consortium;
    const isNeeded =
      /^(validator\.|organization\.remove)/.test(subject.type) &&
      2 * new Set([...suspended, subject.organization]).size >= members.length;
    const concerned = isNeeded ? [] : [subject.organization];
    each.isWaiting = ![...concerned, ...suspended, ...voted].includes(own);
  }
  return {
    consortium,
    proposals: proposals.sort((a, b) => b.proposal.opened_ms - a.proposal.opened_ms),
  };
}

/**
 * Describes a proposal, for example as "Suspend Hospital B".
 * @param {Session} session @param {any} subject
 */
export function subjectText(session, subject) {
  const { type, organization, forced, card, values } = subject;
  if (card && !organization) return t(`network.subjects.${type}`, { who: card.name });
  if (!organization) {
    const what = values?.map((/** @type {any} */ each) => `${each.name} = ${each.value}`);
    return t(`network.subjects.${type}`, { ...subject, what: what?.join(", ") });
  }
  return t(`network.subjects.${forced ? "forced" : type}`, { who: session.nameOf(organization) });
}
