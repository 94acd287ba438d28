"""Queries about items, lots, products, shipments and events. Each works on any `StateReader`.

Lists have pages: `limit` is their size, `after` the last element of the previous page.
"""

from itertools import islice
from typing import Final, NamedTuple

from ledger.ids import organization_owner
from ledger.schema.goods import (
    EVENT,
    EVENT_NUMBER,
    HOLDING,
    ITEM,
    LOT,
    LOT_EXPIRY,
    PARTY,
    PRODUCT,
    PRODUCT_SHARE,
    SHIPMENT,
    SHIPMENT_DUE,
    SHIPMENT_FROM,
    SHIPMENT_TO,
    EventEntry,
    History,
    LotEntry,
    ProductEntry,
    ShareEntry,
    ShipmentEntry,
)
from ledger.schema.supply_fields import Amount, Hold, Status
from ledger.state import StateReader, decoded
from ledger.supply.custody import Custody, custody_of, holds_on
from ledger.supply.histories import NO_HISTORY, earliest, latest
from ledger.supply.holdings import parts_of

_NUMBER_BYTES: Final = 8


class ItemView(NamedTuple):
    """An item's custody and its holds, the most serious first."""

    custody: Custody
    holds: tuple[Hold, ...]
    receiver: str | None
    """The receiver, while it is in transit."""


class Holder(NamedTuple):
    """How much of a lot is in one place: in transit from `member` if there is a `receiver`, else
    with `member` in `status`. `packed` is the part of `amount` that is in containers."""

    member: str
    receiver: str | None
    status: Status
    pieces: int
    amount: Amount | None
    packed: Amount | None


def item(state: StateReader, item: str, now_ms: int) -> ItemView | None:
    """An item at `now_ms`; None if it was never commissioned."""
    reader = decoded(state)
    custody = custody_of(reader, item)
    if custody is None:
        return None
    receiver = None
    if custody.shipment is not None:
        entry = SHIPMENT.get(reader, custody.shipment)
        assert entry is not None, "items in transit are in a shipment"
        receiver = entry.receiver
    return ItemView(custody, holds_on(reader, custody, now_ms), receiver)


def lot(state: StateReader, item_class: str) -> LotEntry | None:
    """A lot, or a product without lots."""
    return LOT.get(decoded(state), item_class)


def product(state: StateReader, gtin: str) -> ProductEntry | None:
    """The product with this GTIN."""
    return PRODUCT.get(decoded(state), gtin)


def product_shares(state: StateReader, gtin: str) -> tuple[tuple[bytes, ShareEntry], ...]:
    """The organizations, by owner id, with which the key for hidden serial numbers was shared. At
    most one entry for each member."""
    prefix = PRODUCT_SHARE.prefix_for(gtin)
    return tuple((key[len(prefix) :], PRODUCT_SHARE.decode(raw)) for key, raw in state.scan(prefix))


def organization_at(state: StateReader, gln: str) -> str | None:
    """The organization that registered a Global Location Number."""
    entry = PARTY.get(decoded(state), gln)
    return None if entry is None else entry.organization


def holders(
    state: StateReader, item_class: str, limit: int, after: str = ""
) -> tuple[tuple[str, Holder], ...]:
    """Up to `limit` of (place, quantity) of a lot, by place, above the place `after`."""
    prefix = HOLDING.prefix_for(item_class)
    start = HOLDING.key(item_class, after) if after else b""
    found = []
    for key, raw in islice(state.scan(prefix, start), limit):
        place = key[len(prefix) :].decode("ascii")
        entry = HOLDING.decode(raw)
        holder = Holder(*parts_of(place), entry.pieces, entry.amount, entry.packed)
        found.append((place, holder))
    return tuple(found)


def event(state: StateReader, number: int) -> EventEntry | None:
    """The event with this number."""
    return EVENT.get(decoded(state), number)


def event_number(
    state: StateReader, event: bytes, organization: str, *, binding: bool
) -> int | None:
    """The number of the event with the key `event` that an organization captured, as `binding` or
    as a mere statement."""
    entry = EVENT_NUMBER.get(decoded(state), event, organization_owner(organization), binding)
    return None if entry is None else entry.number


def history(
    state: StateReader, thing: str, limit: int, before: int | None = None
) -> tuple[int, ...]:
    """Up to `limit` numbers of the events of an item or a lot, newest first, below `before`."""
    return latest(decoded(state), thing, _history(state, thing), limit, before)


def history_upwards(state: StateReader, thing: str, limit: int, after: int = 0) -> tuple[int, ...]:
    """Up to `limit` numbers of the events of an item or a lot, oldest first, above `after`."""
    return earliest(decoded(state), thing, _history(state, thing), limit, after)


def _history(state: StateReader, thing: str) -> History:
    reader = decoded(state)
    entry = ITEM.get(reader, thing) or LOT.get(reader, thing)
    return NO_HISTORY if entry is None else entry.history


def shipment(state: StateReader, number: int) -> ShipmentEntry | None:
    """The shipment that event `number` shipped."""
    return SHIPMENT.get(decoded(state), number)


def shipments_from(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments from `member`, above number `after`."""
    start = SHIPMENT_FROM.key(member, after) if after else b""
    return _shipments(state, SHIPMENT_FROM.prefix_for(member), start, limit)


def shipments_to(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments to `member`, above number `after`."""
    start = SHIPMENT_TO.key(member, after) if after else b""
    return _shipments(state, SHIPMENT_TO.prefix_for(member), start, limit)


def overdue(
    state: StateReader, at_ms: int, limit: int, after: tuple[int, int] | None = None
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments that were due before `at_ms`, the earliest first, after `after`
    (due time, number)."""
    start = b"" if after is None else SHIPMENT_DUE.key(*after)
    end = SHIPMENT_DUE.key(at_ms, 0)
    return _shipments(state, SHIPMENT_DUE.prefix, start, limit, end)


def _shipments(
    state: StateReader, prefix: bytes, start: bytes, limit: int, end: bytes | None = None
) -> tuple[tuple[int, ShipmentEntry], ...]:
    found = []
    for key, _ in islice(state.scan(prefix, start), limit):
        if end is not None and key >= end:
            break
        number = int.from_bytes(key[-_NUMBER_BYTES:], "big")
        entry = shipment(state, number)
        assert entry is not None, "indexes name shipments that exist"
        found.append((number, entry))
    return tuple(found)


def lots_expiring(
    state: StateReader, before_ms: int, limit: int, after: tuple[int, str] | None = None
) -> tuple[tuple[int, str], ...]:
    """Up to `limit` of (expiry, lot) that expire before `before_ms`, the earliest first, after
    `after`."""
    start = b"" if after is None else LOT_EXPIRY.key(*after)
    found = []
    for key, _ in islice(state.scan(LOT_EXPIRY.prefix, start), limit):
        rest = key[len(LOT_EXPIRY.prefix) :]
        expires_ms = int.from_bytes(rest[:_NUMBER_BYTES], "big")
        if expires_ms >= before_ms:
            break
        found.append((expires_ms, rest[_NUMBER_BYTES:].decode("ascii")))
    return tuple(found)
