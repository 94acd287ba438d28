"""Counts of quantities, which no earlier event can change afterward (conventions 7 and 8)."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from supply.view.facts import ARRIVALS, Quantity
from supply.view.rules import piles
from supply.view.rules.goods import (
    HELD_QUANTITIES,
    ITEMS,
    PACKS,
    Boxes,
    Delivery,
    Grade,
    ImpliedReceipts,
    LastCount,
    Place,
    Stock,
)
from supply.view.rules.lots import unit_of
from supply.view.rules.rows import Counted
from supply.view.rules.run import Run

_LOST_FIRST: Final[tuple[Grade, ...]] = ("found", "unbacked", "good", "held", "spoiled")
_REGAINED_FIRST: Final[tuple[Grade, ...]] = (*HELD_QUANTITIES, "good")


def count(run: Run, quantity: Quantity) -> None:
    """Sets the member's stock of a lot. A count cannot say which serial numbers are there."""
    lot = quantity.lot
    stock = run.stock(run.shelf, lot)
    if unit_of(run.step, lot) is None and not stock.total():
        run.finding("unknown_item", lot, blames=False)
        return
    surplus = quantity.amount - stock.total()
    grades_here = {*stock, *run.stock(Place(run.member, "way"), lot)}
    if surplus and not grades_here.isdisjoint(PACKS):
        run.finding("count_unclear", lot, blames=False)
        run.step.emit(Counted(run.member, lot), -1)
        return
    unexplained = adjust(run, lot, surplus)
    run.step.emit(Counted(run.member, lot), unexplained)
    run.step.put(LastCount(run.member, lot), (run.at_ms, run.number))
    _note_counted_uses(run, lot, piles.EVERYTHING)


def adjust(run: Run, lot: str, change: int) -> int:
    """Changes the member's stock as a count does. Returns how much is found."""
    lost = Place(run.member, "lost")
    if change < 0:
        _move(run, run.shelf, lost, lot, _LOST_FIRST, -change)
        return 0
    found = _move(run, lost, run.shelf, lot, _REGAINED_FIRST, change)
    piles.add(run, run.shelf, lot, "found", found)
    return found


def _move(
    run: Run, source: Place, target: Place, lot: str, grades: tuple[Grade, ...], wanted: int
) -> int:
    """Moves up to `wanted` of the `grades`, in their order, and returns what was lacking."""
    for grade in grades:
        taken = piles.take(run, source, lot, grade, wanted, piles.anywhere)
        piles.add(run, target, lot, grade, taken)
        wanted -= taken
    return wanted


def is_counted_since(run: Run, member: str, lot: str) -> bool:
    """Returns whether a count lies between the event's own time and its present try."""
    if not run.event.tries:
        return False
    last_count = run.step.get(LastCount(member, lot))
    return last_count is not None and last_count > (run.at_ms, run.number)


def uphold_counts(run: Run) -> None:
    """Evens out those changes of this try that a count has already seen."""
    way = Place(run.member, "way")
    for key, changes in run.step.changed_counters().items():
        if isinstance(key, Stock) and key.state == "active":
            _undo_if_counted(run, key, changes)
        elif isinstance(key, Boxes) and key.node == way and run.event.step not in ARRIVALS:
            _replace_found(run, key.lot, changes)


def _undo_if_counted(run: Run, stock: Stock, changes: Mapping[Grade, int]) -> None:
    """Restores the counted total. The stock can be another member's, as after a refusal."""
    if not is_counted_since(run, stock.member, stock.lot):
        return
    change = sum(amount for grade, amount in changes.items() if grade not in ITEMS)
    holders_run = Run(run.step, replace(run.event, member=stock.member))
    adjust(holders_run, stock.lot, -change)


def _replace_found(run: Run, lot: str, changes: Mapping[Delivery, int]) -> None:
    """Drops the found goods that a step has just taken from a delivery. Without a reported receipt,
    that delivery may be what the last count has found."""
    last_count = run.step.get(LastCount(run.member, lot))
    if last_count is None or is_counted_since(run, run.member, lot):
        return
    counted_ms, _ = last_count
    taken = -sum(amount for box, amount in changes.items() if box.shipped_ms <= counted_ms)
    replaced = piles.take(run, run.shelf, lot, "found", taken, piles.anywhere)
    _note_counted_uses(run, lot, replaced)


def _note_counted_uses(run: Run, lot: str, most: int) -> None:
    """Notes that the stock now reflects up to `most` of the goods that were used on the way."""
    implied = ImpliedReceipts(run.member, lot)
    amount = min(most, run.step.sums(implied).get("used", 0))
    run.step.add(implied, "used", -amount)
    run.step.add(implied, "counted", amount)
