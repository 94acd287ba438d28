"""Item summaries for the API: location, custody, and the reasons for quality holds.

Each query reads a bounded number of entries.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ledger.ids import organization_owner
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HELD_BY_CUSTODIAN,
    HELD_BY_EVENT,
    HELD_EXCURSION,
    HELD_QUARANTINED,
    HELD_RECALLED,
    HELD_SUSPECT,
    NEVER,
    PRODUCT,
    SHIPMENT,
    ContainerEntry,
    EventEntry,
    LotEntry,
    Recalled,
    ShipmentEntry,
)
from ledger.schema.quality import (
    EXCURSION,
    QUARANTINE,
    RECALL,
    SUSPECT_HOLD,
    VERIFICATION,
    VerificationEntry,
)
from ledger.schema.supply_fields import Hold
from ledger.state import DecodedState, EntryReader, Overlay, StateReader, decoded
from ledger.supply.custody import (
    ORDER,
    Custody,
    Origin,
    active_recalls,
    blocking_recalls,
    custody_of,
    holds_on,
    item_of,
    lot_for,
    origin_of,
)
from ledger.supply.histories import latest
from ledger.supply.naming import gtin_of
from ledger.supply.quality.classes import recalls_on
from ledger.supply.quality.cold_chain import exceeds, limits_of
from ledger.supply.quality.conditions import adverse_term, verdict_of
from ledger.supply.quality.quarantines import BITS
from ledger.supply.quality.reports import Reports, while_reads_last
from ledger.supply.quality.suspects import is_open
from ledger.supply.timeline import is_about

EVENTS_SHOWN: Final = 16


class Reason(NamedTuple):
    """Why the item, lot or product `subject` is on quality hold. `reason` comes from a quarantine
    or suspect report, or is an event's disposition, such as `damaged`. `source` is the recalled lot
    or product that the subject was made from. Fields that do not apply are None."""

    hold: Hold
    subject: str
    organization: str | None = None
    since_ms: int | None = None
    reason: str | None = None
    recall: bytes | None = None
    source: str | None = None


class ItemSummary(NamedTuple):
    """Everything that the API shows about an item, at one height."""

    custody: Custody
    product: str | None
    lot: LotEntry | None
    holds: tuple[Hold, ...]
    reasons: tuple[Reason, ...]
    shipment: tuple[int, ShipmentEntry] | None
    container: ContainerEntry | None
    events: tuple[tuple[int, EventEntry], ...]


def item_summary(state: StateReader, item: str, now_ms: int) -> ItemSummary | None:
    """Returns an item's summary as of `now_ms` (UTC milliseconds), or None if it is unknown."""
    base = decoded(state)
    custody = custody_of(base, item)
    if custody is None:
        return None
    lot = lot_for(base, custody.entry.lot, custody.custodian, origin_of(custody.entry))
    shipment = None
    if custody.shipment is not None:
        entry = SHIPMENT.get(base, custody.shipment)
        shipment = None if entry is None else (custody.shipment, entry)
    return ItemSummary(
        custody,
        gtin_of(item) or None,
        lot,
        holds_on(base, custody, now_ms),
        tuple(_reasons(base, custody, lot, now_ms)),
        shipment,
        CONTAINER.get(base, item),
        latest_events(base, item, custody),
    )


def latest_events(
    state: EntryReader, item: str, custody: Custody
) -> tuple[tuple[int, EventEntry], ...]:
    """Returns (number, event) for the latest events in the history of `item`, newest first. The
    history is taken from the item's entry in `custody`."""
    numbers = latest(state, item, custody.entry.history, EVENTS_SHOWN)
    read = ((number, EVENT.get(state, number)) for number in numbers)
    return tuple((number, event) for number, event in read if event is not None)


def _reasons(
    state: DecodedState, custody: Custody, lot: LotEntry | None, now_ms: int
) -> Iterator[Reason]:
    """Yields the reasons for holds on an item, its containers, lot and product, most serious
    first."""
    found: list[Reason] = list(_marked(state, custody.item, custody.entry.holds))
    for container in custody.containers:
        entry = item_of(state, container)
        if entry is not None:
            found += _marked(state, container, entry.holds)
    if custody.entry.lot and lot is not None:
        found += class_reasons(
            state, custody.entry.lot, lot, now_ms, custody.custodian, origin_of(custody.entry)
        )
    yield from sorted(found, key=lambda each: (ORDER.index(each.hold), each.subject))


def class_reasons(
    state: DecodedState,
    item_class: str,
    lot: LotEntry,
    now_ms: int,
    member: str = "",
    origin: Origin = None,
) -> Iterator[Reason]:
    """Yields the reasons for quality holds on the lot `item_class`, whose entry is `lot`, or on
    `member`'s stock of it. `origin` lists the members that brought the goods in from outside the
    consortium, because a recall may cover only one importer's goods."""
    gtin = gtin_of(item_class)
    product = PRODUCT.get(state, gtin)
    if lot.expires_ms is not None and lot.expires_ms <= now_ms:
        yield Reason("expired", item_class, since_ms=lot.expires_ms)
    yield from _marked_class(state, item_class, lot.holds, member)
    yield from _recalled(
        state, item_class, blocking_recalls(state, item_class, lot, origin, member)
    )
    if product is not None:
        name = f"01/{gtin}"
        yield from _marked_class(state, name, product.holds, member)
        yield from _recalled(
            state, name, blocking_recalls(state, item_class, product, origin, member)
        )


def _recalled(state: DecodedState, subject: str, recalls: tuple[Recalled, ...]) -> Iterator[Reason]:
    for recall, source in [(each.recall, each.source) for each in recalls]:
        entry = RECALL.get(state, recall)
        assert entry is not None, "a lot's recall is missing from the state"
        yield Reason(
            "recalled",
            subject,
            entry.organization,
            entry.opened_ms,
            recall=recall,
            source=source,
        )


def _marked_class(state: DecodedState, subject: str, holds: int, member: str) -> Iterator[Reason]:
    yield from _marked(state, subject, holds & ~HELD_BY_CUSTODIAN)
    own = QUARANTINE.get(state, subject, organization_owner(member)) if holds else None
    if own is not None and own.right == "custodian":
        yield Reason("quarantined", subject, member, own.placed_ms, own.reason)


def _marked(state: DecodedState, subject: str, holds: int) -> Iterator[Reason]:
    if holds & HELD_RECALLED:
        named = list(_recalled(state, subject, active_recalls(state, recalls_on(state, subject))))
        yield from named or [Reason("recalled", subject)]
    if holds & HELD_SUSPECT:
        yield _reported(state, subject)
    if holds & HELD_EXCURSION:
        entry = EXCURSION.get(state, subject)
        custodian, since_ms = (None, None) if entry is None else (entry.custodian, entry.since_ms)
        yield Reason("excursion", subject, custodian, since_ms)
    if holds & HELD_QUARANTINED:
        found = (QUARANTINE.decode(raw) for _, raw in state.scan(QUARANTINE.prefix_for(subject)))
        placed = [it for it in found if holds & BITS[it.right]]
        for each in placed:
            yield Reason("quarantined", subject, each.organization, each.placed_ms, each.reason)
        adverse = _event_reason(state, subject) if holds & HELD_BY_EVENT else None
        if adverse is not None:
            yield adverse
        elif not placed:
            yield Reason("quarantined", subject)


def _reported(state: DecodedState, subject: str) -> Reason:
    """Returns the reason why `subject` is on quality hold as suspect, with who reported it and
    when. Those details are missing if the hold was inherited from a container."""
    report = SUSPECT_HOLD.get(state, subject)
    if report is None or not is_open(decoded(state), report):
        return Reason("suspect", subject)
    return Reason("suspect", subject, report.organization, report.reported_ms, report.reason)


def _event_reason(state: DecodedState, item: str) -> Reason | None:
    """Returns the hold reason from the latest event that put an item on quality hold. Returns None
    if that event cannot be found."""
    entry = item_of(state, item)
    assert entry is not None, "the item must exist in the state before this call"
    limits = limits_of(state, entry, CONTAINER.get(state, item))
    # A reading may be a device's, which places another hold, so a reported problem comes first.
    reading: Reason | None = None
    for number in latest(state, item, entry.history, EVENTS_SHOWN):
        event = EVENT.get(state, number)
        if (
            event is None
            or not event.binding
            or event.despite_hold
            or not is_about(state, number, item)
        ):
            continue
        reason = Reason("quarantined", item, event.organization, event.recorded_ms)
        if term := adverse_term(event):
            return reason._replace(reason=term)
        if exceeds(event, limits):
            reading = reason._replace(reason="temperature")
        elif reading and verdict_of(event) == "release":
            break
    return reading or _replayed_reason(state, item)


def _replayed_reason(state: DecodedState, item: str) -> Reason | None:
    """Like `_event_reason`, for an older report or one that concerned a former container."""
    with while_reads_last():
        if reports := Reports(Overlay(state)).taken_along(item, NEVER - 1):
            event = max(reports, key=lambda it: (it.is_certain, it.number)).event
            term = adverse_term(event) or (None if event.min_mc is None else "temperature")
            return Reason("quarantined", item, event.organization, event.recorded_ms, term)
    return None


def verifications(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, VerificationEntry], ...]:
    """Returns up to `limit` (id, entry) pairs of verification requests, sorted by id."""
    return VERIFICATION.page(state, b"", limit, after)
