"""Determines who may decide on quality holds, and which member manufactured an item.

A service may put goods on hold, and release those that events have held. Only a person can lift any
other hold (docs/adr/0029). Devices lift none, and patients and proxies have no role here.
"""

from collections.abc import Iterable
from typing import Final

from chain.errors import Rejected
from chain.types import PrincipalKind, Role
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import CONTAINER, PRODUCT, SHIPMENT, ItemEntry
from ledger.state import EntryReader
from ledger.succession import acting_for
from ledger.supply.custody import Custody, custody_of, lot_of
from ledger.supply.naming import gtin_of, is_class, is_product

QUALITY_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor")
"""The kinds of principal in a quality unit (21 CFR 211.22), who issue recalls and release goods."""

OBSERVER_ROLES: Final[tuple[Role, ...]] = ("carrier", "regulator")


def decides_for(request: Request, member: str) -> bool:
    """Returns True if the sender may make quality decisions for `member`, because they belong to
    that member, its successor or a regulator."""
    return request.member == acting_for(request.state, member) or is_regulator(request)


def may_hold(state: EntryReader, outer: ItemEntry, member: str) -> bool:
    """Returns True if `member` is the custodian of the unpacked item `outer`, or its named receiver
    while it is in transit."""
    if outer.custodian == member:
        return True
    shipment = None if outer.shipment is None else SHIPMENT.get(state, outer.shipment)
    return shipment is not None and shipment.receiver == member


def require_active(state: EntryReader, item: str, field: str) -> Custody:
    """Returns an item's custody. Rejects an item that is unknown or no longer active, for example
    because it was dispensed or destroyed."""
    found = custody_of(state, item)
    if found is None or found.status == "undone":
        raise Rejected("supply.unknown_item", field)
    if found.status != "active":
        raise Rejected("supply.final", field)
    return found


def check_serial(state: EntryReader, item: str, field: str) -> None:
    """Rejects `item` if it names a lot or product whose packs have serial numbers, since one pack
    must then be named. An unknown lot is accepted, because counterfeits often have one."""
    if not is_class(item):
        return
    lot = lot_of(state, item)
    has_amount = lot is not None and lot.amount is not None
    has_pieces = lot is not None and lot.pieces > 0
    if not has_amount and (has_pieces or is_product(item)):
        raise Rejected("supply.no_serial", field)


def manufacturer_of_class(state: EntryReader, item_class: str) -> str | None:
    """Returns the member that manufactures a lot or product, or that member's successor. Returns
    None if the product is not registered or its manufacturer is not a member."""
    gtin = gtin_of(item_class)
    product = PRODUCT.get(state, gtin) if gtin else None
    if product is None or product.manufacturer is None:
        return None
    return acting_for(state, product.manufacturer) or product.manufacturer


def manufacturer_of_all(state: EntryReader, classes: Iterable[str]) -> str | None:
    """Returns the manufacturer that all lots or products in `classes` share, or else None."""
    manufacturers = [manufacturer_of_class(state, each) for each in classes]
    return (
        manufacturers[0]
        if manufacturers and manufacturers.count(manufacturers[0]) == len(manufacturers)
        else None
    )


def classes_in(state: EntryReader, item: str, entry: ItemEntry) -> tuple[str, ...]:
    """Returns the name of the lot that `item` belongs to, if any, followed by the names of the lots
    packed inside it. `entry` is the item's state entry."""
    container = CONTAINER.get(state, item)
    inside = () if container is None else container.contents
    own = (entry.lot,) if entry.lot else ()
    return (*own, *(each.item_class for each in inside))


def manufacturer_of_item(state: EntryReader, item: str, entry: ItemEntry | None) -> str | None:
    """Returns the manufacturer that an item and all its contents share, or else None.

    For an item that is not on the ledger (no `entry`), the GTIN in its name is used.
    """
    if entry is None:
        return manufacturer_of_class(state, item)
    return manufacturer_of_all(state, classes_in(state, item, entry))
