"""Reads the quantity of a lot at each location, and lists the lots of products."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.schema.goods import HOLDING, LOT, SHIPMENT, HoldingEntry
from ledger.schema.supply_fields import Amount
from ledger.state import StateReader, decoded
from ledger.supply.custody import custody_of
from ledger.supply.holdings import ended, parts_of
from ledger.supply.naming import gtin_of, is_lot, is_pack, is_product, lots_stem, product_name

IN_HAND: Final = "in hand"
IN_TRANSIT: Final = "in transit"


class Inventory(NamedTuple):
    """The quantity of a lot at one location.

    `state` is "in hand", "in transit" to `receiver`, or a final status such as `dispensed`. `held`
    is the part of `amount` that the custodian's events put on quality hold.
    """

    item_class: str
    place: str
    member: str
    receiver: str | None
    state: str
    pieces: int
    amount: Amount | None
    held: Amount | None
    packed: Amount | None


def inventory_of(state: StateReader, item_class: str) -> Iterator[Inventory]:
    """Yields a lot's quantity at each location, in name order, even if the lot is only packaging.
    The name of a pack yields that pack alone."""
    if is_pack(item_class):
        yield from _pack_inventory(state, item_class)
        return
    prefix = HOLDING.prefix_for(item_class)
    places = {key[len(prefix) :].decode(): HOLDING.decode(raw) for key, raw in state.scan(prefix)}
    for place, holding in list(places.items()):
        if gone := holding.unnamed:
            target = ended(place, "dispensed")
            given = places.get(target) or HoldingEntry(0, None, None, None)
            places[place] = replace(holding, pieces=holding.pieces - gone)
            places[target] = replace(given, pieces=given.pieces + gone)
    for place, holding in sorted(places.items()):
        if not (holding.pieces or holding.amount):
            continue
        member, receiver, status = parts_of(place)
        found = IN_TRANSIT if receiver else IN_HAND if status == "active" else status
        yield Inventory(
            item_class,
            place,
            member,
            receiver,
            found,
            holding.pieces,
            holding.amount,
            holding.held,
            holding.packed,
        )


def is_packaging(state: StateReader, name: str) -> bool:
    """Returns True for a lot of cases that only package other products, and so are not stock."""
    lot = LOT.get(decoded(state), name)
    return lot is not None and lot.is_packaging


def _pack_inventory(state: StateReader, pack: str) -> Iterator[Inventory]:
    found = custody_of(decoded(state), pack)
    if found is not None and found.status != "undone":
        shipment = None if found.shipment is None else SHIPMENT.get(decoded(state), found.shipment)
        receiver = None if shipment is None else shipment.receiver
        where = IN_TRANSIT if receiver else IN_HAND if found.status == "active" else found.status
        yield Inventory(pack, "", found.custodian, receiver, where, 1, None, None, None)


def lots_of(state: StateReader, scope: Sequence[str], after: str = "") -> Iterator[str]:
    """Yields the distinct lots in `scope`, a sorted list of lots and products, after lot `after`.

    For a product, it yields the product's own name (for goods without a lot) and each known lot.
    """
    products = {each for each in scope if is_product(each)}
    for item_class in scope:
        gtin = gtin_of(item_class)
        assert gtin, "a recall's scope must list only lots and products"
        if item_class in products:
            if item_class > after:
                yield item_class
            yield from _lots_of_product(state, gtin, after)
        elif product_name(gtin) not in products and item_class > after:
            yield item_class


def other_spellings(state: StateReader, lot: str) -> list[str]:
    """Returns the known lots whose names differ from `lot` only in upper and lower case. They are
    different lots to GS1 and to the rules, but far more often one of them was mistyped."""
    stem, separator, number = lot.partition("/10/")
    starts = [stem + separator] if is_lot(lot) else []
    for part in re.findall("%..|.", number):
        cases = dict.fromkeys((part, part.swapcase() if len(part) == 1 else part))
        starts = [start + it for start in starts for it in cases]
        if len(cases) > 1:  # Only spellings that exist are followed, not all that are possible.
            starts = [it for it in starts if lot.startswith(it) or any(state.scan(LOT.key(it)))]
    return [it for it in starts if it != lot and LOT.get(decoded(state), it) is not None]


def _lots_of_product(state: StateReader, gtin: str, after: str) -> Iterator[str]:
    prefix = LOT.key(lots_stem(gtin))
    start = LOT.key(after) if after.startswith(lots_stem(gtin)) else b""
    if after > lots_stem(gtin) and not start:
        return
    for key, _ in state.scan(prefix, start):
        yield key[len(LOT.prefix) :].decode("ascii")
