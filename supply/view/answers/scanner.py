"""Says whether a member may dispense an item, or some of a lot.

The scanner tries a dispensing without recording it. It also applies recalls, and conventions 6 and
16. Its caller compares the label.
"""

from typing import NamedTuple

from ledger.supply.naming import is_class
from supply.view.answers.doubts import (
    WALK_MAX,
    TooLongError,
    Walk,
    own_report,
    own_suspicion,
    unapplied_facts,
)
from supply.view.answers.orders import Order, Orders, in_force
from supply.view.engine.keys import AFTER_ALL
from supply.view.engine.step import take_step
from supply.view.facts import ONE, Decision, Event, Quantity
from supply.view.rules.goods import Boxes, Place
from supply.view.rules.judge import JUDGE
from supply.view.rules.lots import unit_of
from supply.view.rules.piles import is_missing
from supply.view.rules.rows import Objection
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot


class Scan(NamedTuple):
    """The goods may be dispensed if there are no `codes`.

    Those are the findings that a dispensing would get, without the prefix `supply.`, and
    `recalled`, `not_received` and `behind`. `orders` are the recalls and holds on whole lots that
    apply. `own_report` is the member's own event or decision that stops the goods, if any.
    """

    codes: frozenset[str]
    orders: tuple[Order, ...]
    own_report: Event | Decision | None


def scan(snapshot: Snapshot, member: str, name: str, now_ms: int, walk_max: int = WALK_MAX) -> Scan:
    codes = _dispensing_findings(snapshot, member, name, now_ms)
    tree = snapshot.tree(member)
    if is_class(name):
        orders = in_force(Orders(snapshot, tree).on_lot(name, member))
    else:
        orders = in_force(Orders(snapshot, tree).on_item(name, member))
    codes.update(order.kind for order in orders)
    if _is_only_missing(tree, name):
        codes.add("not_received")
    if snapshot.is_behind:
        codes.add("behind")
    report: Event | Decision | None = None
    walk = Walk(snapshot, walk_max)
    try:
        codes.update(unapplied_facts(walk, member, name))
        if not is_class(name):
            report = own_suspicion(snapshot, member, name) or own_report(walk, member, name)
    except TooLongError:
        codes.add("behind")
    if report is not None:
        codes.add("suspect" if isinstance(report, Decision) else "quarantined")
    return Scan(frozenset(codes), tuple(orders), report)


def _is_only_missing(tree: Tree, name: str) -> bool:
    """Returns whether an item, or all that the member has of a lot, is missing (convention 6)."""
    way = Place(tree.member, "way")
    if location := tree.locate(name):
        return location.place == way and is_missing(tree, location.root)
    if tree.stock(tree.shelf, name).total() > 0:
        return False
    deliveries = tree.step.sums(Boxes(way, name))
    return bool(deliveries) and all(is_missing(tree, delivery) for delivery in deliveries)


def _dispensing_findings(snapshot: Snapshot, member: str, name: str, now_ms: int) -> set[str]:
    items: tuple[str, ...] = ()
    quantities: tuple[Quantity, ...] = ()
    if not is_class(name):
        items = (name,)
    elif unit := unit_of(snapshot.tree().step, name):
        quantities = (Quantity(name, 1, unit),)  # A dose can be any part of a milliliter.
    else:
        quantities = (Quantity(name, ONE),)
    dispensing = Event(
        member=member,
        committed_ms=now_ms,
        number=snapshot.next_number,
        key=b"",
        at_ms=now_ms,
        step="dispense",
        items=items,
        quantities=quantities,
        is_trial=True,
    )
    step = take_step(JUDGE, snapshot, dispensing, AFTER_ALL)
    return {row.code for row in step.rows if isinstance(row, Objection)}
