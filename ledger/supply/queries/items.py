"""Queries about items, lots, products, shipments and events. Each works on any `StateReader`.

Lists have pages: `limit` is their size, `after` the last element of the previous page.
"""

from itertools import islice
from typing import Final, NamedTuple

from ledger.ids import organization_owner
from ledger.schema.goods import (
    EVENT,
    HOLDING,
    ITEM,
    LOT,
    LOT_EXPIRY_PREFIX,
    NUMBER,
    PARTY,
    PRODUCT,
    SHARE,
    SHIPMENT,
    SHIPMENT_DUE_PREFIX,
    EventEntry,
    History,
    LotEntry,
    ProductEntry,
    ShareEntry,
    ShipmentEntry,
    event_key,
    event_number_key,
    holding_key,
    holdings_prefix,
    item_key,
    lot_expiry_key,
    lot_key,
    party_key,
    product_key,
    product_shares_prefix,
    shipment_due_key,
    shipment_from_key,
    shipment_key,
    shipment_to_key,
    shipments_from_prefix,
    shipments_to_prefix,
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
        entry = reader.read(shipment_key(custody.shipment), SHIPMENT)
        assert entry is not None, "items in transit are in a shipment"
        receiver = entry.receiver
    return ItemView(custody, holds_on(reader, custody, now_ms), receiver)


def lot(state: StateReader, item_class: str) -> LotEntry | None:
    """A lot, or a product without lots."""
    return decoded(state).read(lot_key(item_class), LOT)


def product(state: StateReader, gtin: str) -> ProductEntry | None:
    """The product with this GTIN."""
    return decoded(state).read(product_key(gtin), PRODUCT)


def product_shares(state: StateReader, gtin: str) -> tuple[tuple[bytes, ShareEntry], ...]:
    """The organizations, by owner id, with which the key for hidden serial numbers was shared. At
    most one entry for each member."""
    prefix = product_shares_prefix(gtin)
    return tuple((key[len(prefix) :], SHARE.decode(raw)) for key, raw in state.scan(prefix))


def organization_at(state: StateReader, gln: str) -> str | None:
    """The organization that registered a Global Location Number."""
    entry = decoded(state).read(party_key(gln), PARTY)
    return None if entry is None else entry.organization


def holders(
    state: StateReader, item_class: str, limit: int, after: str = ""
) -> tuple[tuple[str, Holder], ...]:
    """Up to `limit` of (place, quantity) of a lot, by place, above the place `after`."""
    prefix = holdings_prefix(item_class)
    start = holding_key(item_class, after) if after else b""
    found = []
    for key, raw in islice(state.scan(prefix, start), limit):
        place = key[len(prefix) :].decode("ascii")
        entry = HOLDING.decode(raw)
        holder = Holder(*parts_of(place), entry.pieces, entry.amount, entry.packed)
        found.append((place, holder))
    return tuple(found)


def event(state: StateReader, number: int) -> EventEntry | None:
    """The event with this number."""
    return decoded(state).read(event_key(number), EVENT)


def event_number(
    state: StateReader, event: bytes, organization: str, *, binding: bool
) -> int | None:
    """The number of the event with the key `event` that an organization captured, as `binding` or
    as a mere statement."""
    key = event_number_key(event, organization_owner(organization), binding=binding)
    entry = decoded(state).read(key, NUMBER)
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
    entry = reader.read(item_key(thing), ITEM) or reader.read(lot_key(thing), LOT)
    return NO_HISTORY if entry is None else entry.history


def shipment(state: StateReader, number: int) -> ShipmentEntry | None:
    """The shipment that event `number` shipped."""
    return decoded(state).read(shipment_key(number), SHIPMENT)


def shipments_from(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments from `member`, above number `after`."""
    start = shipment_from_key(member, after) if after else b""
    return _shipments(state, shipments_from_prefix(member), start, limit)


def shipments_to(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments to `member`, above number `after`."""
    start = shipment_to_key(member, after) if after else b""
    return _shipments(state, shipments_to_prefix(member), start, limit)


def overdue(
    state: StateReader, at_ms: int, limit: int, after: tuple[int, int] | None = None
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Up to `limit` open shipments that were due before `at_ms`, the earliest first, after `after`
    (due time, number)."""
    start = b"" if after is None else shipment_due_key(*after)
    end = shipment_due_key(at_ms, 0)
    return _shipments(state, SHIPMENT_DUE_PREFIX, start, limit, end)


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
    start = b"" if after is None else lot_expiry_key(*after)
    found = []
    for key, _ in islice(state.scan(LOT_EXPIRY_PREFIX, start), limit):
        rest = key[len(LOT_EXPIRY_PREFIX) :]
        expires_ms = int.from_bytes(rest[:_NUMBER_BYTES], "big")
        if expires_ms >= before_ms:
            break
        found.append((expires_ms, rest[_NUMBER_BYTES:].decode("ascii")))
    return tuple(found)
