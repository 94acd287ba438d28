"""The parts that several responses about goods share."""

from collections.abc import Iterable

from client.models.lots import Amendment, Content, ShipmentEntry
from client.models.supply import HoldReason, Shipment
from ledger.schema.goods import EventEntry
from ledger.state import StateReader
from ledger.supply import lookups
from ledger.supply.amounts import total_of
from ledger.supply.quality.conditions import adverse_term
from supply.view.answers import deliveries
from supply.view.answers.causes import Cause
from supply.view.answers.labels import Dates
from supply.view.rules.rows import Portion
from supply.view.snapshot import Snapshot


def event_entry(state: StateReader, number: int) -> EventEntry:
    """Returns an event that the view has named. The state is never older than the view."""
    entry = lookups.event(state, number)
    assert entry is not None, "an event in the supply view is missing from the state"
    return entry


def hold_reasons(state: StateReader, causes: Iterable[Cause]) -> tuple[HoldReason, ...]:
    reasons = []
    for cause in causes:
        reason = cause.reason
        if cause.report is not None:
            reason = reported_problem(state, cause.report)
        placed = (cause.hold, cause.subject, cause.member, cause.since_ms)
        reasons.append(HoldReason(*placed, reason, cause.recall, cause.source))
    return tuple(dict.fromkeys(reasons))


def reported_problem(state: StateReader, number: int) -> str | None:
    """Returns why an event has held goods, such as `damaged`, if the event says so."""
    entry = event_entry(state, number)
    if term := adverse_term(entry):
        return term
    if entry.min_mc is not None:
        return "temperature"
    return None


def amendment_of(dates: Dates) -> Amendment | None:
    decision = dates.amendment
    if decision is None:
        return None
    earlier_ms = tuple(given for given in dates.given_ms if given != decision.expires_ms)
    return Amendment(decision.member, decision.committed_ms, decision.reason, earlier_ms)


def contents(portions: Iterable[Portion]) -> tuple[Content, ...]:
    return tuple(
        Content(portion.lot, portion.pieces, total_of(portion.amount, portion.unit or ""))
        for portion in portions
    )


def shipment_of(snapshot: Snapshot, entry: deliveries.OpenDelivery) -> Shipment:
    delivery = entry.delivery
    details = ShipmentEntry(
        sender=delivery.sender,
        receiver=delivery.receiver,
        shipped_ms=entry.committed_ms,
        due_ms=entry.due_ms,
        shipped=contents(deliveries.shipped_in(snapshot, delivery)),
        open=contents(deliveries.contents_of(snapshot, delivery)),
        items=len(deliveries.items_in(snapshot, delivery)),
        received=tuple(deliveries.receipts_of(snapshot, delivery)),
        packaging=tuple(deliveries.packaging_in(snapshot, delivery)),
    )
    return Shipment(entry.event, details)
