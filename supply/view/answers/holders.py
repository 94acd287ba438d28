"""Who has how much of a lot or product, and how much of a lot was made."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from ledger.supply.naming import is_product
from supply.view.answers.deliveries import open_deliveries
from supply.view.facts import ONE, Event
from supply.view.indexes import MakingLot
from supply.view.names import product_of
from supply.view.order import LAST_TRY, position_of
from supply.view.rules.goods import (
    BARRED,
    HELD_QUANTITIES,
    HERE,
    ITEMS,
    PACKS,
    Contents,
    Grade,
    Holders,
    Node,
    Pile,
    Place,
    Stock,
)
from supply.view.rules.lots import Lot, LotOf
from supply.view.snapshot import Snapshot


class Holding(NamedTuple):
    """The goods of a lot in a place. If they are on the way, they come from `sender`.

    `pieces` counts packs, and `amount` measures the other goods. Parts of that are `held`, `packed`
    in containers, or `found` by a count.
    """

    lot: str
    place: Place
    sender: str
    pieces: int
    amount: int
    held: int
    packed: int
    found: int


def holdings(snapshot: Snapshot, name: str) -> Iterator[Holding]:
    """Yields the holdings of a lot, or of all lots of a product. Cases that only package other
    products are not among them, nor is what counts have missed."""
    keys = [Holders(product_of(name), name)]
    if is_product(name):
        keys = list(snapshot.counters(Holders, name))
    receivers: dict[str, set[str]] = {}
    for key in keys:
        for place in snapshot.sums(key):
            if place.state == "way":
                receivers.setdefault(place.member, set()).add(key.lot)
            elif place.state != "lost":
                grades = snapshot.sums(Stock(place.member, place.state, key.product, key.lot))
                yield from _holding(snapshot, key.lot, place, grades)
    for receiver, lots in receivers.items():
        yield from _on_the_way(snapshot, receiver, lots)


def _on_the_way(snapshot: Snapshot, receiver: str, lots: set[str]) -> Iterator[Holding]:
    for entry in open_deliveries(snapshot, receiver=receiver):
        by_lot: dict[str, dict[Grade, int]] = {}
        for (lot, grade), amount in snapshot.sums(Contents(entry.delivery)).items():
            if lot in lots:
                by_lot.setdefault(lot, {})[grade] = amount
        for lot, grades in by_lot.items():
            yield from _holding(snapshot, lot, entry.delivery, grades)


def _holding(
    snapshot: Snapshot, lot: str, root: Node, grades: Mapping[Grade, int]
) -> Iterator[Holding]:
    assert not isinstance(root, str), "a holding is in a place or a delivery"
    # Packs that were given by lot while on the way can leave fewer than none on the shelf.
    pieces = max(0, sum(grades.get(grade, 0) for grade in PACKS) // ONE)
    amount = sum(count for grade, count in grades.items() if grade not in ITEMS)
    if not pieces and not amount:
        return
    held = sum(grades.get(grade, 0) for grade in HELD_QUANTITIES)
    packed = amount - sum(snapshot.sums(Pile(root, lot)).values())
    found = grades.get("found", 0)
    if isinstance(root, Place):
        yield Holding(lot, root, "", pieces, amount, held, packed, found)
    else:
        yield Holding(lot, root.place, root.sender, pieces, amount, held, packed, found)


def grades_here(snapshot: Snapshot, member: str, lot: str) -> Counter[Grade]:
    """Returns what a member has of a lot in stock and on the way to it."""
    grades = Counter[Grade]()
    for state in HERE:
        grades.update(snapshot.sums(Stock(member, state, product_of(lot), lot)))
    return +grades


def has_only_packs(snapshot: Snapshot, member: str, lot: str) -> bool:
    """Returns whether all that a member has of a lot has serial numbers. If it has none, returns
    whether all that was made has them."""
    if grades := grades_here(snapshot, member, lot):
        return all(grade in ITEMS for grade in grades)
    return (snapshot.cell(LotOf(lot)) or Lot()).unit is None


def has_held_goods(snapshot: Snapshot, member: str, lot: str) -> bool:
    """A dispensing by lot takes usable goods, but the labels of held ones look the same."""
    return any(grade in BARRED for grade in grades_here(snapshot, member, lot))


def cases_of(snapshot: Snapshot, lot: str) -> int:
    """Returns how many items of a lot only package other products."""
    product, cases = product_of(lot), 0
    for place in snapshot.sums(Holders(product, lot)):
        cases += snapshot.sums(Stock(place.member, place.state, product, lot)).get("case", 0)
    return cases // ONE


def made_of(snapshot: Snapshot, lot: str) -> tuple[int, int]:
    """Returns how many packs of a lot were made or taken in, and what quantity besides."""
    pieces, amount = 0, 0
    for number in snapshot.numbers(MakingLot(product_of(lot), lot)):
        event = snapshot.event(number)
        quantities = event.quantities if event.step == "commission" else event.output_quantities
        named = sum(quantity.amount for quantity in quantities if quantity.lot == lot)
        added = _added_by(snapshot, event, lot)
        amount += min(added, named)
        pieces += max(0, added - named) // ONE
    return pieces, amount


def _added_by(snapshot: Snapshot, event: Event, lot: str) -> int:
    """Returns by how much an event has raised a lot's total, which repeats and returns do not."""
    key, added = Holders(product_of(lot), lot), 0
    for tries in range(LAST_TRY + 1):
        position = position_of(replace(event, tries=tries))
        found, places = next(snapshot.additions(key, position), (b"", {}))
        if found == position:
            added += sum(places.values())
    return max(0, added)
