"""Queries about items, lots, products, shipments and events.

Lists are paginated: `limit` is the page size, and `after` the last element of the previous page.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Final, NamedTuple

from ledger.ids import organization_owner
from ledger.schema.goods import (
    EVENT,
    EVENT_NUMBER,
    EXPORT,
    EXPORT_RETURN,
    HOLDING,
    ITEM,
    LOT,
    PRODUCT,
    PRODUCT_SHARE,
    SHIPMENT,
    SHIPMENT_FROM,
    SHIPMENT_TO,
    STOCKED,
    VOUCHED,
    EventEntry,
    LotEntry,
    ProductEntry,
    ShareEntry,
    ShipmentEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Amount, Hold, Status
from ledger.state import StateReader, decoded
from ledger.supply.custody import Custody, custody_of, holds_on
from ledger.supply.events.steps import is_export
from ledger.supply.histories import NO_HISTORY, latest, next_event
from ledger.supply.holdings import parts_of
from ledger.supply.naming import is_class
from ledger.supply.products import party_at
from ledger.supply.queries.trace import history_of, numbers_before

_NUMBER_BYTES: Final = 8


class ItemView(NamedTuple):
    """An item's custody and its quality holds, most serious first."""

    custody: Custody
    holds: tuple[Hold, ...]
    receiver: str | None
    """The receiver, while the item is in transit."""


class Holder(NamedTuple):
    """The quantity of a lot at one location. The goods are in transit from `member` if `receiver`
    is set, and otherwise at `member`. `packed` is the part of `amount` that is in containers."""

    member: str
    receiver: str | None
    status: Status
    pieces: int
    amount: Amount | None
    packed: Amount | None


def item(state: StateReader, item: str, now_ms: int) -> ItemView | None:
    """Returns an item's custody and quality holds at `now_ms`, or None if it is unknown."""
    reader = decoded(state)
    custody = custody_of(reader, item)
    if custody is None:
        return None
    receiver = None
    if custody.shipment is not None:
        entry = SHIPMENT.get(reader, custody.shipment)
        assert entry is not None, "an item in transit has no shipment"
        receiver = entry.receiver
    return ItemView(custody, holds_on(reader, custody, now_ms), receiver)


def lot(state: StateReader, item_class: str) -> LotEntry | None:
    """Returns the entry of a lot (or of a product that has no lots), or None if it is unknown."""
    return LOT.get(decoded(state), item_class)


def vouchers(state: StateReader, item_class: str) -> tuple[str, ...]:
    """Returns the members that brought goods of a lot in from outside the consortium, sorted."""
    prefix = VOUCHED.prefix_for(item_class)
    return tuple(key[len(prefix) :].decode("ascii") for key, _ in state.scan(prefix))


def product(state: StateReader, gtin: str) -> ProductEntry | None:
    return PRODUCT.get(decoded(state), gtin)


def product_shares(state: StateReader, gtin: str) -> tuple[tuple[bytes, ShareEntry], ...]:
    """Returns (organization's binary ID, encrypted key) for each organization that was given the
    secret key with which a product's serial numbers are hashed."""
    return tuple(PRODUCT_SHARE.scan(state, gtin.encode()))


def organization_at(state: StateReader, gln: str) -> str | None:
    """Returns the organization that registered a Global Location Number, or None if there is no
    valid registration (`ledger.supply.products.party_at`)."""
    entry = party_at(decoded(state), gln)
    return None if entry is None else entry.organization


def holders(
    state: StateReader, item_class: str, limit: int, after: str = ""
) -> tuple[tuple[str, Holder], ...]:
    """Returns a page of a lot's (location, quantity) pairs, after the location `after`."""
    prefix = HOLDING.prefix_for(item_class)
    start = HOLDING.key(item_class, after) if after else b""
    found = []
    for key, raw in islice(state.scan(prefix, start), limit):
        location = key[len(prefix) :].decode("ascii")
        entry = HOLDING.decode(raw)
        holder = Holder(*parts_of(location), entry.pieces, entry.amount, entry.packed)
        found.append((location, holder))
    return tuple(found)


def event(state: StateReader, number: int) -> EventEntry | None:
    return EVENT.get(decoded(state), number)


def is_replaced(state: StateReader, entry: EventEntry) -> bool:
    """Returns whether `entry` is the recording of an event that the ledger has since accepted."""
    owner = organization_owner(entry.organization)
    twin = None if entry.binding else EVENT_NUMBER.get(decoded(state), entry.event, owner, True)
    accepted = None if twin is None else event(state, twin.number)
    return accepted is not None and accepted.facts == entry.facts


def recording_number(state: StateReader, entry: EventEntry) -> int | None:
    """Returns the number of the recording that an event replaces, or else that has its key."""
    return event_number(state, entry.replaces or entry.event, entry.organization, binding=False)


def recording_of(state: StateReader, number: int) -> int | None:
    """Returns the number of the unreversed recording that the event `number` has replaced."""
    twin = recording_number(state, entry) if (entry := event(state, number)) else None
    found = event(state, twin) if twin else None
    return twin if found and found.error is None and is_replaced(state, found) else None


def exports(
    state: StateReader, member: str, name: str, after: int = 0
) -> Iterator[tuple[int, Amount | None]]:
    """Yields (event number, amount) for `member`'s shipments of `name` out of the consortium.

    For a lot, it yields each shipment and each return of one, with the amount of goods without
    serial numbers. For an item, it yields the one event that shipped it, and the amount is None.
    Only event numbers greater than `after` are included.
    """
    if is_class(name):
        scans = [
            state.scan(table.prefix_for(name, member), table.key(name, member, after))
            for table in (EXPORT, EXPORT_RETURN)
        ]
        for key, raw in merge(*scans, key=lambda each: each[0][-_NUMBER_BYTES:]):
            number = int.from_bytes(key[-_NUMBER_BYTES:], "big")
            if (it := event(state, number)) and it.error is None and not is_replaced(state, it):
                yield number, EXPORT.decode(raw).amount
        return
    view, found = decoded(state), []
    custody = custody_of(view, name)
    if custody is None or (custody.status, custody.custodian) != ("exported", member):
        return
    # The stored entry still names its container if an intake has emptied that since.
    for _ in range(NESTED_LEVELS_MAX + 1):
        entry = ITEM.get(view, name)
        assert entry is not None, "an item's container is missing from the state"
        for number in numbers_before(state, name, entry.history, next_event(view)):
            it = event(state, number)
            if it and it.organization == member and it.error is None and is_export(it):
                found.append(number)
                break
        if entry.packed is None:
            break
        name = entry.packed.container
    if max(found, default=0) > after:
        yield max(found), None


def event_number(
    state: StateReader, event: bytes, organization: str, *, binding: bool
) -> int | None:
    """Returns the sequence number of the organization's event whose eventID hashes to `event`, or
    None. `binding` selects the state-changing event or the record-only one, as both can exist."""
    entry = EVENT_NUMBER.get(decoded(state), event, organization_owner(organization), binding)
    return None if entry is None else entry.number


def history(
    state: StateReader, subject: str, limit: int, before: int | None = None
) -> tuple[int, ...]:
    """Returns an item's or lot's last `limit` event numbers less than `before`, newest first."""
    return latest(decoded(state), subject, history_of(state, subject) or NO_HISTORY, limit, before)


def shipment(state: StateReader, number: int) -> ShipmentEntry | None:
    """Returns the shipment that the shipping event with this event `number` began, or None."""
    return SHIPMENT.get(decoded(state), number)


def lots_in_stock(state: StateReader, member: str, limit: int) -> tuple[str, ...]:
    """Returns the first `limit` lots that `member` has in stock, sorted by name."""
    page = STOCKED.page(state, member.encode() + b"\0", limit)
    return tuple(name.decode() for name, _ in page)


def shipments_from(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Returns up to `limit` (event number, shipment) pairs for the shipments in transit from
    `member`, starting after event number `after`."""
    start = SHIPMENT_FROM.key(member, after) if after else b""
    return _shipments(state, SHIPMENT_FROM.prefix_for(member), start, limit)


def shipments_to(
    state: StateReader, member: str, limit: int, after: int = 0
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Returns up to `limit` (event number, shipment) pairs for the shipments in transit to
    `member`, starting after event number `after`."""
    start = SHIPMENT_TO.key(member, after) if after else b""
    return _shipments(state, SHIPMENT_TO.prefix_for(member), start, limit)


def shipments_between(
    state: StateReader,
    sender: str,
    receiver: str,
    at_ms: int,
    limit: int,
    after: tuple[int, int] | None = None,
) -> tuple[tuple[int, ShipmentEntry], ...]:
    """Returns up to `limit` shipments from `sender` to `receiver` that are still in transit and
    were due before `at_ms`, earliest first.

    An empty `sender` or `receiver` matches any member. `after` is the (due time, event number) of
    the last shipment on the previous page.
    """
    wanted = ((SHIPMENT_FROM, sender), (SHIPMENT_TO, receiver))
    prefixes = [table.prefix_for(member) for table, member in wanted if member]
    indexes = [
        {
            (SHIPMENT_TO.decode(raw).number, int.from_bytes(key[-_NUMBER_BYTES:], "big"))
            for key, raw in state.scan(prefix)
        }
        for prefix in prefixes or [SHIPMENT_TO.prefix]
    ]
    due = sorted(it for it in set.intersection(*indexes) if (after or ()) < it < (at_ms, 0))
    return _numbered(state, [number for _, number in due[:limit]])


def _shipments(
    state: StateReader, prefix: bytes, start: bytes, limit: int
) -> tuple[tuple[int, ShipmentEntry], ...]:
    keys = [key for key, _ in islice(state.scan(prefix, start), limit)]
    return _numbered(state, [int.from_bytes(key[-_NUMBER_BYTES:], "big") for key in keys])


def _numbered(state: StateReader, numbers: list[int]) -> tuple[tuple[int, ShipmentEntry], ...]:
    found = []
    for number in numbers:
        entry = shipment(state, number)
        assert entry is not None, "an indexed shipment is missing from the state"
        found.append((number, entry))
    return tuple(found)
