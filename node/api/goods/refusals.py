"""Explains in everyday words why the supply view refuses scanned goods."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from client.models.supply import Finding, FindingCode, HoldReason
from client.supply.phrases import HOLDS, format_time_ago
from ledger.codes import REJECTIONS
from ledger.schema.supply_fields import Hold
from supply.view.answers.causes import SERIOUSNESS
from supply.view.answers.item_states import STATUSES, ending_of
from supply.view.facts import Event
from supply.view.rules.tree import Location
from supply.view.snapshot import Snapshot

BEHIND: Final = Finding(
    "behind", "this node has yet to work through recent events, so it cannot approve the goods"
)
_UNJUDGED: Final = Finding(
    "unjudged", "this node could not work out what an event did to the goods"
)
_DO_NOT_ADD_UP: Final = "the reports about where the goods have been do not add up"
_OF_ITEMS: Final[Mapping[str, Finding]] = {
    "behind": BEHIND,
    "unjudged": _UNJUDGED,
    "suspect": Finding("suspect", f"{_DO_NOT_ADD_UP}, so they may be a copy"),
    "held_inside": Finding("held_inside", "something inside is on quality hold"),
    "not_received": Finding(
        "not_received",
        "the goods have not been received: they were missing when their delivery was recorded",
    ),
}
"""The findings for the codes of a scan that no hold explains."""
_OF_LOTS: Final[Mapping[str, Finding]] = {
    "behind": BEHIND,
    "unjudged": _UNJUDGED,
    "suspect": Finding("suspect", _DO_NOT_ADD_UP),
    "held_inside": Finding("quarantined", "all that you have of this lot is on quality hold"),
    "not_received": _OF_ITEMS["not_received"],
    "not_enough": Finding("not_custodian", "you have no stock of this lot"),
}
ABOUT_CUSTODY: Final = frozenset(("final", "not_custodian"))
"""The codes of a scan that `custody_findings` explains."""
_OWN_REASONS: Final[Mapping[str, str]] = {
    "disputed": _DO_NOT_ADD_UP,
    "input": "something is wrong with what they were made from",
}
"""The reasons that the view itself gives, and so are no member's word."""


def code_finding(code: str, *, is_lot: bool) -> Finding:
    """Returns the finding for a code of a scan. Every code has one, so every code refuses."""
    known = _OF_LOTS if is_lot else _OF_ITEMS
    if code in known:
        return known[code]
    for hold in SERIOUSNESS:
        if hold == code:
            return Finding(hold, HOLDS[hold])
    return rejection_finding(f"supply.{code}")


def rejection_finding(code: str) -> Finding:
    explanation = REJECTIONS.get(code, (f"a dispensing would fail with {code}",))
    return Finding("rejected", " ".join(explanation))


def hold_findings(reasons: Sequence[HoldReason], others: Mapping[str, str]) -> Iterator[Finding]:
    """Describes the holds that `reasons` explain, most serious first. `others` has the subjects
    that are other goods, each with a verb for how the scanned goods are related to those."""
    for hold in SERIOUSNESS:
        if own := [reason for reason in reasons if reason.hold == hold]:
            yield _hold_finding(hold, own, others)


def _hold_finding(hold: Hold, reasons: list[HoldReason], others: Mapping[str, str]) -> Finding:
    parts = [HOLDS[hold]]
    related = [reason.subject for reason in reasons if reason.subject in others]
    for verb in dict.fromkeys(others[subject] for subject in related):
        subjects = dict.fromkeys(subject for subject in related if others[subject] == verb)
        parts.append(f"they {verb} {', '.join(subjects)}")
    if sources := dict.fromkeys(reason.source for reason in reasons if reason.source):
        parts.append(f"they were made from {', '.join(sources)}")
    given = []
    for reason in reasons:
        if reason.reason and reason.reason in _OWN_REASONS:
            given.append(_OWN_REASONS[reason.reason])
        elif reason.reason:
            given.append(f"{reason.reason}, according to {reason.organization}")
    if given:
        parts.append("; ".join(dict.fromkeys(given)))
    return Finding(hold, ": ".join(parts))


def custody_findings(
    snapshot: Snapshot, location: Location, member: str, now_ms: int
) -> Iterator[Finding]:
    """Describes an item's status and holder, unless `member` has it or it is on the way there."""
    holder = location.place.member
    status = STATUSES[location.place.state]
    if status != "active":
        ending = ending_of(snapshot, location)
        if ending is None:
            yield Finding(status, f"the pack was {status}", holder)
        else:
            who = "your own site" if holder == member else holder
            when = format_time_ago(ending.committed_ms, now_ms)
            message = f"the pack was {status} {when} by {who}"
            yield Finding(status, message, holder, ending.committed_ms)
    if holder == member:
        return
    if location.delivery is not None:
        yield Finding("in_transit", f"the pack is in transit to {holder}", holder)
    else:
        message = f"the pack is in the custody of {holder}, not in yours"
        yield Finding("not_custodian", message, holder)


def own_use_finding(use: Event) -> Finding:
    """Describes the member's own use of a pack, which has not taken the pack out of stock."""
    code: FindingCode = "dispensed"
    if use.step == "transform":
        code = "consumed"
    elif use.step == "export":
        code = "exported"
    if use.is_recording:
        why = "that event was only recorded: send it again, or declare it an error"
    else:
        why = "the pack was not in your stock at that time: correct that event"
    message = f"your site has already {code} the pack, but {why}"
    return Finding(code, message, use.member, use.committed_ms)
