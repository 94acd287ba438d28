"""The deliveries that still have goods on the way."""

from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from chain.types import DAY_MS
from supply.view.facts import ONE
from supply.view.order import number_at
from supply.view.rules.goods import (
    ITEMS,
    Children,
    Contents,
    Delivery,
    Graded,
    OpenDeliveries,
    Receipts,
)
from supply.view.rules.lots import unit_of
from supply.view.rules.rows import Portion
from supply.view.snapshot import Snapshot

TRANSIT_MS: Final = 7 * DAY_MS
"""How long after its commit a shipping without a due date is overdue."""


class OpenDelivery(NamedTuple):
    """`event` is the chain's number of the shipping. A delivery `is_incomplete` once a receipt has
    taken a part of it, so that the rest is missing (convention 6)."""

    delivery: Delivery
    event: int
    committed_ms: int
    due_ms: int
    is_incomplete: bool


def open_deliveries(snapshot: Snapshot, sender: str = "", receiver: str = "") -> list[OpenDelivery]:
    """Returns the open deliveries, earliest due date first. An empty name means any member."""
    keys = [OpenDeliveries(receiver)]
    if not receiver:
        keys = list(snapshot.counters(OpenDeliveries))
    found = []
    for key in keys:
        for delivery in snapshot.sums(key):
            if sender in {"", delivery.sender}:
                found.append(describe(snapshot, delivery))
    return sorted(found, key=lambda entry: (entry.due_ms, entry.event))


def describe(snapshot: Snapshot, delivery: Delivery) -> OpenDelivery:
    shipping = snapshot.event(delivery.number)
    due_ms = shipping.due_ms or shipping.committed_ms + TRANSIT_MS
    is_incomplete = bool(snapshot.sums(Receipts(delivery)))
    return OpenDelivery(delivery, shipping.event, shipping.committed_ms, due_ms, is_incomplete)


def contents_of(snapshot: Snapshot, node: Delivery | str) -> list[Portion]:
    """Returns what is in a delivery or container at any depth, by lot."""
    return _portions(snapshot, snapshot.sums(Contents(node)))


def packaging_in(snapshot: Snapshot, delivery: Delivery) -> list[str]:
    """Returns the lots of which a delivery has only cases, which are not stock."""
    goods = snapshot.sums(Contents(delivery))
    stock = {lot for lot, grade in goods if grade != "case"}
    return sorted({lot for lot, _ in goods} - stock)


def shipped_in(snapshot: Snapshot, delivery: Delivery) -> list[Portion]:
    """Returns what the shipping has put into a delivery, by lot."""
    shipped = Counter[Graded]()
    for position, added in snapshot.additions(Contents(delivery)):
        if number_at(position) == delivery.number:
            shipped.update(added)
    return _portions(snapshot, shipped)


def items_in(snapshot: Snapshot, delivery: Delivery) -> list[str]:
    """Returns the outermost items that are still on the way."""
    return sorted(snapshot.sums(Children(delivery)))


def receipts_of(snapshot: Snapshot, delivery: Delivery) -> list[int]:
    """Returns the chain's numbers of the events that have received a part of a delivery."""
    numbers = {number_at(position) for position, _ in snapshot.additions(Receipts(delivery))}
    return [snapshot.fact(number).event for number in sorted(numbers)]


def _portions(snapshot: Snapshot, goods: Mapping[Graded, int]) -> list[Portion]:
    pieces, amounts = Counter[str](), Counter[str]()
    for (lot, grade), amount in goods.items():
        if grade in ITEMS:
            pieces[lot] += amount
        else:
            amounts[lot] += amount
    step = snapshot.tree().step
    portions = []
    for lot in sorted((+pieces).keys() | (+amounts).keys()):
        portions.append(Portion(lot, pieces[lot] // ONE, amounts[lot], unit_of(step, lot)))
    return portions
