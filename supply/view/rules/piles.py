"""Finds and moves quantities, which lie in piles anywhere in the tree."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from supply.view.facts import ARRIVALS
from supply.view.rules.cold_chain import hold_if_silent
from supply.view.rules.goods import (
    HERE,
    PACKS,
    Boxes,
    Children,
    Contents,
    Delivery,
    Draw,
    Draws,
    Grade,
    Graded,
    ImpliedReceipts,
    LastHold,
    Node,
    Pile,
    Place,
    Receipts,
)
from supply.view.rules.run import Run
from supply.view.rules.tree import Tree, grade_under

Accepts = Callable[[Delivery | str], bool]
"""Says whether a quantity may come out of a delivery or container."""
EVERYTHING: Final = 10**30


class Found(NamedTuple):
    """A pile. Its `outer_grade` reflects the holds of the containers around it."""

    node: Node
    grade: Grade
    outer_grade: Grade
    amount: int


def anywhere(_: Delivery | str) -> bool:
    return True


def add(tree: Tree, node: Node, lot: str, grade: Grade, amount: int) -> None:
    """Adds to the quantity that lies directly in `node`. Packs by lot change only the total."""
    if not amount:
        return
    if grade not in PACKS:
        tree.step.add(Pile(node, lot), grade, amount)
    tree.book(node, {Graded(lot, grade): amount}, 1)
    if grade == "held" and amount > 0 and node == tree.shelf:
        key = LastHold(tree.member, lot)
        tree.step.put(key, max(tree.step.get(key) or 0, tree.number))


def is_missing(tree: Tree, node: Node) -> bool:
    """Once a part of a delivery has a receipt, the rest is missing (convention 6)."""
    return isinstance(node, Delivery) and bool(tree.step.sums(Receipts(node)))


def note_receipt(run: Run, delivery: Delivery | None) -> None:
    if delivery is not None and run.event.step in {"receive", "return"}:
        run.step.add(Receipts(delivery), True, 1)


def take(run: Run, place: Place, lot: str, grade: Grade, wanted: int, accepts: Accepts) -> int:
    """Removes up to `wanted` of one grade from a place, and returns how much there was."""
    available = run.stock(place, lot)[grade]
    if grade in PACKS:
        return _take_packs(run, place, lot, grade, wanted, available)
    wanted = min(wanted, available)
    taken = 0
    piles = _piles(run, place, lot, accepts)
    while taken < wanted and (pile := next(piles, None)):
        if pile.outer_grade == grade:
            amount = min(pile.amount, wanted - taken)
            _draw(run, pile, lot, amount)
            _imply_steps(run, place, pile.node, lot, amount)
            taken += amount
    return taken


def take_out(run: Run, container: str, lot: str, wanted: int, target: Node) -> int:
    """Unpacks a quantity, and returns what was lacking."""
    for pile in _piles(run, container, lot, anywhere):
        amount = min(pile.amount, wanted)
        _draw(run, pile, lot, amount)
        add(run, target, lot, pile.outer_grade, amount)
        wanted -= amount
    if all(graded.lot != lot for graded in run.step.sums(Contents(container))):
        run.note_leaving(container, lot)
    return wanted


def empty(run: Run, container: str, target: Node) -> None:
    for child in run.step.sums(Children(container)):
        run.move(child, target)
    for lot in sorted({graded.lot for graded in run.step.sums(Contents(container))}):
        take_out(run, container, lot, EVERYTHING, target)


def _take_packs(run: Run, place: Place, lot: str, grade: Grade, wanted: int, available: int) -> int:
    """Takes serialized packs by lot. No one knows which, so they stay in the tree, and only the
    total in stock goes down (convention 5)."""
    if place.state == "way":
        if run.event.step in {"return", "void"}:
            return 0
        available += min(0, run.stock(run.shelf, lot)[grade])
        place = run.shelf
    taken = max(0, min(wanted, available))
    add(run, place, lot, grade, -taken)
    return taken


def _piles(tree: Tree, root: Node, lot: str, accepts: Accepts) -> Iterator[Found]:
    """Yields the piles of a lot: unpacked goods first, and then level by level (convention 3)."""
    level = [root]
    while level:
        for node in level:
            holds = tree.location(node).holds if isinstance(node, str) else ()
            for grade, amount in tree.step.sums(Pile(node, lot)).items():
                yield Found(node, grade, grade_under(holds, lot, grade), amount)
        inside: list[tuple[Delivery | str, int]] = []
        for node in level:
            inside.extend(tree.step.sums(Boxes(node, lot)).items())
        inside.sort(key=_oldest_or_emptiest)
        level = [box for box, _ in inside if accepts(box)]


def _oldest_or_emptiest(entry: tuple[Delivery | str, int]) -> tuple[int, Delivery | str]:
    box, amount = entry
    if isinstance(box, Delivery):
        return 0, box
    return amount, box


def _draw(run: Run, pile: Found, lot: str, amount: int) -> None:
    """Removes a quantity from its pile. The containers remember that, for later readings."""
    if amount and isinstance(pile.node, str):
        location = run.location(pile.node)
        if hold_if_silent(run, location):
            run.stop(run.member, lot)
        for container in location.names:
            run.step.add(Draws(container), Draw(lot, run.member, run.at_ms), 1)
    add(run, pile.node, lot, pile.grade, -amount)


def _imply_steps(run: Run, place: Place, node: Node, lot: str, amount: int) -> None:
    """Makes the receipt and the unpacking happen that taking a quantity from `node` implies."""
    is_arrival = run.event.step in ARRIVALS
    if isinstance(node, Delivery):
        note_receipt(run, node)
        if not is_arrival:
            run.step.add(ImpliedReceipts(run.member, lot), "used", amount)
    elif isinstance(node, str):
        location = run.location(node)
        note_receipt(run, location.delivery)
        if place.state == "dispensed":  # A ward keeps the rest.
            take_out(run, node, lot, EVERYTHING, place)
        elif not is_arrival and location.place.state in HERE:
            run.open(node)
