"""What does not add up about events. A finding goes away if a later commit explains it."""

from collections.abc import Iterator, Mapping
from heapq import merge
from typing import Final, NamedTuple

from supply.view.answers.orders import Order, Orders
from supply.view.engine.keys import key_decoder
from supply.view.facts import Event, Fact, Withdrawal
from supply.view.indexes import OfEvent
from supply.view.order import position_of
from supply.view.rules.rows import Objection, PortionsOf
from supply.view.snapshot import Snapshot

_COUNTERFEIT: Final = "rejected.counterfeit"
_HELD: Final = "rejected.held"
ATTEMPTS: Final[Mapping[str, str]] = {
    "already_commissioned": _COUNTERFEIT,
    "not_manufacturer": _COUNTERFEIT,
    "unknown_item": _COUNTERFEIT,
    "not_custodian": "rejected.wrong_party",
    "not_receiver": "rejected.wrong_party",
    "recalled": _HELD,
    "expired": _HELD,
    "suspect": _HELD,
    "excursion": _HELD,
    "quarantined": _HELD,
    "final": "rejected.not_free",
    "in_use": "rejected.not_free",
    "not_enough": "rejected.quantity",
}
"""The findings that suggest counterfeit or misused goods, and how other members see them."""
EXPLICABLE: Final = frozenset(
    (
        "count_unclear",
        "device_attached",
        "device_not_attached",
        "final",  # The goods may have been returned.
        "foreign_prefix",
        "in_use",  # The goods may have left their container before it went to a ward.
        "lot_differs",  # The event may correct one that has yet to be withdrawn.
        "lot_expiry_differs",
        "not_custodian",
        "not_enough",
        "not_in_container",
        "not_in_transit",
        "not_receiver",
        "unknown_item",
        "unverified",
    )
)
"""The findings that a true event can have while another event is missing."""


class Finding(NamedTuple):
    """Says that the event with the number `event` on the chain does not add up.

    `code` is one of `ledger.codes`, and `subject` the item or lot. The event `may_wait` if a
    missing event could explain this, and its sender has not called it final. If the finding blames
    its member, `attempt` is the kind under which others see it once the wait is over.
    """

    event: int
    member: str
    code: str
    subject: str
    committed_ms: int
    may_wait: bool
    attempt: str


class Outcome(NamedTuple):
    """An event's own `findings`, and those that it has `caused` for its member's other events."""

    is_parked: bool
    findings: tuple[Finding, ...]
    caused: tuple[Finding, ...]


def outcome_of(snapshot: Snapshot, event: int) -> Outcome | None:
    """Returns what the view says about the event with this number, or None if it lacks that."""
    for number in snapshot.numbers(OfEvent(event)):
        return findings_of(snapshot, snapshot.fact(number))
    return None


def findings_of(snapshot: Snapshot, fact: Fact) -> Outcome:
    if snapshot.is_parked(fact.number):
        return Outcome(True, (), ())
    findings: list[Finding] = []
    if isinstance(fact, Event):
        for objection, blames in snapshot.rows(Objection, fact.member, fact.number):
            findings.append(_finding(fact, objection.code, objection.subject, blames=blames))
        findings.extend(order_findings(snapshot, fact))
    caused = _caused(snapshot, fact.number)
    return Outcome(False, tuple(dict.fromkeys(findings)), tuple(dict.fromkeys(caused)))


def findings_since(
    snapshot: Snapshot, since_ms: int, member: str | None = None
) -> Iterator[Finding]:
    """Yields the rules' findings about the events that were committed since a time, oldest first.
    Those for recalled goods are not among them (`order_findings`)."""
    first = snapshot.first_number_since(since_ms)
    members = [member] if member is not None else list(snapshot.first_fields(Objection))
    streams = [snapshot.rows(Objection, name, start=first) for name in members]
    previous = None
    for objection, blames in merge(*streams, key=lambda row: row[0].number):
        if objection != previous:  # Several tries can make the same finding.
            event = snapshot.event(objection.number)
            yield _finding(event, objection.code, objection.subject, blames=blames)
        previous = objection


def parked_events(snapshot: Snapshot, member: str) -> Iterator[int]:
    """Yields the chain's numbers of a member's parked events."""
    for fact in map(snapshot.fact, snapshot.parked_by(member)):
        if isinstance(fact, Event | Withdrawal):
            yield fact.event


def order_findings(snapshot: Snapshot, event: Event) -> Iterator[Finding]:
    """Yields a finding for each of an event's goods that was recalled, or whose lot was held, when
    the event gave it out."""
    if event.is_recording or (event.step in {"ship", "export"} and event.is_unsellable):
        return
    if not any(snapshot.values(PortionsOf(event.number))):
        return  # It gives out no goods that the view knows.
    orders = Orders(snapshot, snapshot.tree(event.member, position_of(event)))
    found: dict[tuple[str, str], Order] = {}
    for name in event.items:
        for order in orders.on_item(name, event.member):
            if order.was_in_force(event.at_ms):
                found[order.kind, name] = order
    for quantity in event.quantities:
        for order in orders.on_lot(quantity.lot, event.member):
            if order.was_in_force(event.at_ms):
                found[order.kind, quantity.lot] = order
    for (kind, name), order in found.items():
        yield _finding(event, kind, name, blames=order.number < event.number)


def _caused(snapshot: Snapshot, cause: int) -> Iterator[Finding]:
    query = "SELECT finding FROM caused WHERE cause = ?"
    for (key,) in list(snapshot.database.execute(query, (cause,))):
        objection = key_decoder(Objection).decode(key)
        for _, blames in snapshot.values(objection):
            event = snapshot.event(objection.number)
            yield _finding(event, objection.code, objection.subject, blames=blames)


def _finding(event: Event, code: str, subject: str, *, blames: bool) -> Finding:
    # The only recording that can be a forgery is a commissioning of another member's goods.
    is_copy = event.step == "commission" and bool(event.failed_right)
    is_open = not event.is_from_old_rules and (is_copy or not event.is_recording)
    return Finding(
        event.event,
        event.member,
        f"supply.{code}",
        subject,
        event.committed_ms,
        may_wait=is_open and event.may_wait and (is_copy or code in EXPLICABLE),
        attempt=ATTEMPTS.get(code, "") if blames and is_open else "",
    )
