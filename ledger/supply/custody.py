"""Computes an item's location, custodian and quality holds, without changing the state.

Custody is stored on the outermost container (docs/adr/0028). Emptying a container does not update
the entries of the items inside: until an item is written again, its custody is derived from the
container's `EmptiedEntry`. An item is subject to the quality holds on itself, its containers, its
lot and its product (invariant 11 of docs/ledger.md). An item's *exposure* is the total time that it
has spent outside its temperature range.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.ids import organization_owner
from ledger.schema.goods import (
    CLAIM,
    CLAIMED,
    CONTAINER,
    EMPTIED,
    HELD_BY_CUSTODIAN,
    HELD_EXCURSION,
    HELD_QUARANTINED,
    HELD_RECALLED,
    HELD_SUSPECT,
    HOLDING,
    ITEM,
    LOT,
    OWN_EXPIRY,
    PRODUCT,
    SUPPLIERS,
    VOUCHED,
    ClaimEntry,
    ContainerEntry,
    ItemEntry,
    LotEntry,
    Packed,
    ProductEntry,
    Recalled,
    SuppliersEntry,
)
from ledger.schema.quality import QUARANTINE, RECALL
from ledger.schema.stock import CARD
from ledger.schema.supply_fields import Hold, Status
from ledger.state import EntryReader
from ledger.supply.naming import gtin_of, in_transit
from ledger.supply.overflow import Overflow

_BITS: Final[tuple[tuple[int, Hold], ...]] = (
    (HELD_SUSPECT, "suspect"),
    (HELD_EXCURSION, "excursion"),
    (HELD_QUARANTINED, "quarantined"),
)
"""The quality hold that each flag in an entry's `holds` stands for, most serious first."""

ORDER: Final[tuple[Hold, ...]] = ("recalled", "expired", "suspect", "excursion", "quarantined")
"""Quality holds from most to least serious. The most serious one determines the rejection code."""

Origin = tuple[str | None, ...] | None
"""Where goods came from: the member that brought them in from outside the consortium, then any
member that had shipped them out earlier (or None). None instead of a tuple means unknown."""


class Custody(NamedTuple):
    """An item's custody, status and quality holds.

    `containers` lists the containers around it, innermost first. `outermost` is the last of them,
    or the item itself if it is unpacked, and `outer` is the state entry of `outermost`. `holds`
    (bit flags) and `exposure_ms` (time out of temperature range) include what the item inherits
    from its containers, but nothing from its lot or its contents.
    """

    item: str
    entry: ItemEntry
    containers: tuple[str, ...]
    outermost: str
    outer: ItemEntry
    holds: int
    exposure_ms: int

    @property
    def custodian(self) -> str:
        """The member that has custody. While the item is in transit, this is the sender."""
        return self.outer.custodian

    @property
    def shipment(self) -> int | None:
        """The event number of the shipping event that put the item in transit, or None if the item
        is not in transit."""
        return self.outer.shipment

    @property
    def status(self) -> Status:
        """The item's own status or, if that is `active`, the status of its outermost container."""
        return self.entry.status if self.entry.status != "active" else self.outer.status


def item_of(state: EntryReader, item: str) -> ItemEntry | None:
    """Returns an item's entry, or None. If its container was emptied, it appears as unpacked."""
    entry = state.read(ITEM.key(item), ITEM)
    return (
        entry
        if entry is None or entry.packed is None
        else resolve_emptied(state, entry, entry.packed)
    )


def container_of(state: EntryReader, item: str) -> ContainerEntry:
    """Returns the state entry for the contents of the container `item`. The entry must exist."""
    entry = CONTAINER.get(state, item)
    assert entry is not None, "a container's entry is missing from the state"
    return entry


def resolve_emptied(state: EntryReader, entry: ItemEntry, packed: Packed) -> ItemEntry:
    """Returns an item's `entry`, brought up to date if its container, named in `packed`, has been
    emptied since the item was packed. The item is then unpacked and inherits the container's
    custodian, quality holds and time out of temperature range."""
    if container_of(state, packed.container).generation == packed.generation:
        return entry
    emptied = EMPTIED.get(state, packed.container, packed.generation)
    assert emptied is not None, "the entry for an emptied container is missing"
    return replace(
        entry,
        custodian=emptied.custodian,
        shipment=None,
        packed=None,
        status=emptied.status if entry.status == "active" else entry.status,
        holds=entry.holds | emptied.holds,
        exposure_ms=exposure_inside(entry, packed, emptied.exposure_ms, emptied.cleared_ms),
        uses=max(entry.uses, emptied.uses),
        dated_ms=max(entry.dated_ms, emptied.at_ms),
    )


def exposure_inside(entry: ItemEntry, packed: Packed, outer_ms: int, cleared_ms: int) -> int:
    """Returns a packed item's *exposure*: its total time outside its temperature range.

    This is the item's own exposure plus what its container has gained since the item was packed.
    `outer_ms` is the container's exposure now, and `cleared_ms` its exposure when the manufacturer
    last released the contents for use. If the item was inside at that release, and has no contents
    or devices of its own, its exposure counts only from then.
    """
    if packed.exposure_ms < cleared_ms and not entry.contains:
        return outer_ms - cleared_ms
    return entry.exposure_ms + outer_ms - packed.exposure_ms


def custody_of(state: EntryReader, item: str) -> Custody | None:
    """Returns the custody of `item`, or None if it was never commissioned."""
    entry = item_of(state, item)
    if entry is None:
        return None
    containers: list[str] = []
    outermost, outer = item, entry
    holds, exposure_ms = entry.holds, entry.exposure_ms
    while outer.packed is not None:
        packed = outer.packed
        outermost = packed.container
        container = item_of(state, outermost)
        assert container is not None, "an item's container is missing from the state"
        containers.append(outermost)
        outer = container
        holds |= outer.holds
        if len(containers) == 1:
            cleared_ms = container_of(state, outermost).cleared_ms
            exposure_ms = exposure_inside(entry, packed, outer.exposure_ms, cleared_ms)
        else:
            exposure_ms += outer.exposure_ms - packed.exposure_ms
    return Custody(item, entry, tuple(containers), outermost, outer, holds, exposure_ms)


class ClassHolds(NamedTuple):
    """A lot's expiry date, and the active recalls and other quality holds on it and its product."""

    expires_ms: int | None
    recalls: tuple[Recalled, ...]
    bits: int


def lot_of(state: EntryReader, item_class: str) -> LotEntry | None:
    """Returns the entry of a lot (or of a product that has no lots), or None if it is unknown."""
    return LOT.get(state, item_class)


def lot_for(
    state: EntryReader, item_class: str, member: str, origin: Origin = None
) -> LotEntry | None:
    """Returns a lot's entry with the expiry date of `member`'s goods, or of goods from `origin`.
    The date in an intake is only its voucher's word, so it does not bind other vouchers."""
    lot = LOT.get(state, item_class)
    if lot is None or not lot.has_own_dates:
        return lot
    voucher = dated_by(state, item_class, (origin[0] if origin else None) or member)
    own = OWN_EXPIRY.get(state, item_class, voucher)
    return lot if own is None else replace(lot, expires_ms=own.number)


def dated_by(state: EntryReader, lot: str, member: str) -> str:
    """Returns the importer whose expiry date applies to a member's goods of a lot."""
    has_own = VOUCHED.get(state, lot, member) and OWN_EXPIRY.get(state, lot, member)
    known = None if has_own else SUPPLIERS.get(state, lot, member)
    return (known.dated_by if known else None) or member


def product_of(state: EntryReader, item_class: str) -> ProductEntry | None:
    """Returns the product of a pack or lot, or None if it is not registered."""
    return PRODUCT.get(state, gtin_of(item_class))


def claim_on(state: EntryReader, member: str, name: str) -> ClaimEntry | None:
    """Returns the open claim of `member` that names an item or lot, or None."""
    found = CLAIMED.get(state, member, name)
    return None if found is None else CLAIM.get(state, member, found.claim)


def origin_of(entry: ItemEntry) -> Origin:
    """Returns (member that brought the item in from outside the consortium, member that had shipped
    it out earlier or None). Returns an empty tuple if the item did not come from outside."""
    return () if entry.vouch is None else (entry.vouch.member, entry.vouch.exporter)


def importers(state: EntryReader, lot: str, member: str) -> Origin:
    """Returns the members whose intakes may have supplied `member` with goods of a lot, directly or
    through others, or None if there are none. It ignores the order of the deliveries, so that a
    late one has the same effect."""
    members, seen = [member], {member}
    for each in members:  # The list grows as suppliers are found.
        known = SUPPLIERS.get(state, lot, each) or SuppliersEntry()
        # A count's surplus may be a delivery. Otherwise, its announcement must not count, or any
        # member could block another's stock by announcing goods and recalling them.
        has_surplus = (card := CARD.get(state, each, lot)) and card.unverified
        suppliers = {
            it.member
            for it in known.suppliers
            if it.arrived or (has_surplus and HOLDING.get(state, lot, in_transit(it.member, each)))
        }
        members += sorted(suppliers - seen)
        seen |= suppliers
    return tuple([it for it in members if VOUCHED.get(state, lot, it)]) or None


def is_held_by(recalled: Recalled, origin: Origin) -> bool:
    """Returns True if the recall `recalled` blocks goods that the members in `origin` brought in
    from outside the consortium. A recall blocks all goods of a lot unless it is limited to those
    that one member brought in."""
    if recalled.voucher is None:
        return True
    return recalled.sole if origin is None else recalled.voucher in origin


def class_holds(
    state: EntryReader, item_class: str, origin: Origin = None, member: str = ""
) -> ClassHolds:
    """Collects the expiry, recalls and quality holds that apply to goods of a lot.

    `origin` lists the members that brought the goods in from outside the consortium, because a
    recall may cover only one importer's goods. Without it, the goods are `member`'s whole stock of
    the lot. A quarantine that `member` placed on its own stock is included.
    """
    lot, product = lot_for(state, item_class, member, origin), product_of(state, item_class)
    expires_ms = None if lot is None else lot.expires_ms
    recalls = () if lot is None else blocking_recalls(state, item_class, lot, origin, member)
    if product is not None and product.recalls:
        recalls += blocking_recalls(state, item_class, product, origin, member)
    bits = (0 if lot is None else lot.holds) | (0 if product is None else product.holds)
    if bits & HELD_BY_CUSTODIAN:
        # On a lot or product, this flag only says that some member has quarantined its own stock.
        owner = organization_owner(member)
        subjects = (item_class, f"01/{gtin_of(item_class)}")
        if not any(QUARANTINE.get(state, each, owner) for each in subjects):
            bits &= ~HELD_BY_CUSTODIAN
    return ClassHolds(expires_ms, recalls, bits)


def has_quarantined(state: EntryReader, member: str, lot: str) -> bool:
    """Returns True if `member` has quarantined its whole stock of a lot."""
    return bool(class_holds(state, lot, member=member).bits & HELD_BY_CUSTODIAN)


def blocking_recalls(
    state: EntryReader, lot: str, entry: LotEntry | ProductEntry, origin: Origin, member: str
) -> tuple[Recalled, ...]:
    """Returns the recalls in the `entry` of a `lot` or its product that block goods of `origin`, or
    `member`'s stock if that is None. If there are none, returns one for which the entry had no
    room, if any."""
    if not entry.recalls:
        return ()
    origin = importers(state, lot, member) if origin is None else origin
    if found := active_recalls(state, tuple(it for it in entry.recalls if is_held_by(it, origin))):
        return found
    is_product = isinstance(entry, ProductEntry)
    name = f"01/{gtin_of(lot)}" if is_product else lot
    for voucher in (None, *(origin or ())):
        if mark := next(Overflow(name, is_product, voucher).marks(state), None):
            return (mark,)
    return ()


def active_recalls(state: EntryReader, recalls: tuple[Recalled, ...]) -> tuple[Recalled, ...]:
    """Returns those of a lot's `recalls` that have not been lifted as a mistake."""
    return tuple([each for each in recalls if not _is_lifted(state, each.recall)])


def _is_lifted(state: EntryReader, recall: bytes) -> bool:
    entry = RECALL.get(state, recall)
    assert entry is not None, "a lot's recall is missing from the state"
    return entry.lifted


def holds_of_class(
    state: EntryReader, item_class: str, now_ms: int, origin: Origin = None, member: str = ""
) -> tuple[Hold, ...]:
    """Returns the quality holds on a lot or on `member`'s stock of it, most serious first. `origin`
    lists the members that brought the goods in from outside the consortium, because a recall may
    cover only one importer's goods."""
    found = class_holds(state, item_class, origin, member)
    expired = found.expires_ms is not None and found.expires_ms <= now_ms
    return holds_in(found.bits, recalled=bool(found.recalls), expired=expired)


def holds_in(bits: int, *, recalled: bool = False, expired: bool = False) -> tuple[Hold, ...]:
    """Returns the names of the quality holds flagged in `bits`, most serious first. A lot's
    recall and expiry have no flag, so the caller passes them as `recalled` and `expired`."""
    found: list[Hold] = []
    if recalled or bits & HELD_RECALLED:
        found.append("recalled")
    if expired:
        found.append("expired")
    found.extend(hold for bit, hold in _BITS if bits & bit)
    return tuple(found)


def holds_on(state: EntryReader, custody: Custody, now_ms: int) -> tuple[Hold, ...]:
    """Returns the quality holds on an item, its containers, its lot and its product, most serious
    first. Holds on its contents are not included (see `EventContext.check_free`)."""
    lot, origin = custody.entry.lot, origin_of(custody.entry)
    found = class_holds(state, lot, origin, custody.custodian) if lot else ClassHolds(None, (), 0)
    expired = found.expires_ms is not None and found.expires_ms <= now_ms
    return holds_in(found.bits | custody.holds, recalled=bool(found.recalls), expired=expired)
