"""How much of a lot each event has concerned, and how much its member had afterward."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from supply.view.facts import Event
from supply.view.names import product_of
from supply.view.order import number_at, position_of
from supply.view.rules.goods import PACKS, Grade, Stock
from supply.view.rules.lots import unit_of
from supply.view.snapshot import Snapshot


class Balance(NamedTuple):
    """The `amount` that an event states, or else that it has moved into or out of its member's
    stock, and the `stock` after it. Both are in millionths, by unit."""

    amount: Mapping[str, int]
    stock: Mapping[str, int]


class _Course(NamedTuple):
    """A member's stock after each of `positions`. `changes` and `last` have, by the number of a
    fact, what it has changed and the last position at which it did."""

    positions: list[bytes]
    stocks: list[Counter[str]]
    changes: dict[int, Counter[str]]
    last: dict[int, bytes]


def stated_amount(snapshot: Snapshot, event: Event, lot: str) -> Counter[str]:
    """Returns the quantity of `lot` that an event names, by unit."""
    stated = Counter[str]()
    for quantity in (*event.quantities, *event.output_quantities):
        if quantity.lot == lot:
            stated[quantity.unit or unit_of(snapshot.tree().step, lot) or ""] += quantity.amount
    return stated


class Balances:
    """Reads the course of each member's stock of one lot, once."""

    def __init__(self, snapshot: Snapshot, lot: str) -> None:
        self._snapshot = snapshot
        self._lot = lot
        self._unit = unit_of(snapshot.tree().step, lot) or ""
        self._courses: dict[str, _Course] = {}

    def of(self, event: Event) -> Balance:
        if event.member not in self._courses:
            self._courses[event.member] = self._read_course(event.member)
        course = self._courses[event.member]
        change = course.changes.get(event.number, Counter())
        # A count of nothing states no quantity, and must not seem to have counted what it lost.
        is_count = event.step == "count"
        moved = {} if is_count else {unit: abs(amount) for unit, amount in change.items()}
        position = course.last.get(event.number) or position_of(event)
        stock = course.stocks[bisect_right(course.positions, position) - 1]
        return Balance(stated_amount(self._snapshot, event, self._lot) or moved, +stock)

    def _read_course(self, member: str) -> _Course:
        course = _Course([b""], [Counter()], {}, {})
        key = Stock(member, "active", product_of(self._lot), self._lot)
        for position, added in self._snapshot.additions(key):
            change, stock = self._by_unit(added), course.stocks[-1].copy()
            stock.update(change)
            course.positions.append(position)
            course.stocks.append(stock)
            course.changes.setdefault(number_at(position), Counter()).update(change)
            course.last[number_at(position)] = position
        return course

    def _by_unit(self, grades: Mapping[Grade, int]) -> Counter[str]:
        totals = Counter[str]()
        for grade, amount in grades.items():
            if grade != "case":
                totals["" if grade in PACKS else self._unit] += amount
        return totals
