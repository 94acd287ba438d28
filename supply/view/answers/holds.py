"""The holds on some goods, in the order in which a member's lifts would end them."""

from collections.abc import Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

from ledger.supply.naming import is_class, is_product
from supply.view.answers.checks import ends_own_report
from supply.view.answers.orders import Order, Orders, in_force
from supply.view.answers.stock import Shelves
from supply.view.facts import Decision
from supply.view.rules import lifts
from supply.view.rules.goods import BARRED, Contents, Grade, HoldKind, Pile
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot

Kind: TypeAlias = Literal[
    "quarantine",
    "disputed",
    "stop",
    "reported",
    "bad_input",
    "recall",
    "suspect",
    "excursion",
    "unbacked",
    "container",
    "part",
]
"""`container` is a hold that quantities have from a container, and `part` one on only some packs,
lots or contents."""
_OF_ORDERS: Final[dict[str, Kind]] = {
    "recalled": "recall",
    "quarantined": "quarantine",
    "suspect": "suspect",
}
_OF_ITEMS: Final[dict[HoldKind, Kind]] = {
    "quarantine": "quarantine",
    "disputed": "disputed",
    "reported": "reported",
    "bad_input": "bad_input",
    "suspect": "suspect",
    "excursion": "excursion",
    "condemned": "excursion",
}
"""`in_use` is missing, because it forbids only a sale."""
_OF_GRADES: Final[dict[Grade, Kind]] = {
    "unbacked": "unbacked",
    "spoiled": "container",
    "pack_held": "part",
}


class OtherHold(NamedTuple):
    """A hold that the lift cannot end. `member` has placed it, or is empty if that is not known."""

    kind: Kind
    member: str = ""


class Holds(NamedTuple):
    liftable: list[lifts.Liftable]
    others: list[OtherHold]


def holds_before(snapshot: Snapshot, lift: Decision) -> Holds:
    """Returns the holds on the subject of `lift`, which is not committed yet."""
    tree = snapshot.tree(lift.organization)
    if is_class(lift.subject):
        liftable = lifts.on_class(lift, tree)
        others = _others_on_class(snapshot, tree, lift)
    else:
        location = tree.locate(lift.subject)
        liftable = [] if location is None else lifts.on_item(lift, location)
        if "reported" not in liftable and ends_own_report(snapshot, lift):
            liftable.append("reported")
        others = _others_on_item(snapshot, tree, lift)
    return Holds(liftable, list(dict.fromkeys(others)))


def _others_on_item(snapshot: Snapshot, tree: Tree, lift: Decision) -> Iterator[OtherHold]:
    yield from map(_of_order, in_force(Orders(snapshot, tree).on_item(lift.subject, tree.member)))
    location = tree.locate(lift.subject)
    if location is None:
        return
    for hold in location.holds:
        if hold.kind in _OF_ITEMS and not lifts.may_lift(lift, location, hold):
            has_author = hold.kind in {"quarantine", "reported"}
            yield OtherHold(_OF_ITEMS[hold.kind], hold.member if has_author else "")
    for lot, grade in snapshot.sums(Contents(lift.subject)):
        if grade in BARRED or tree.is_stopped(lot):
            yield OtherHold("part")


def _others_on_class(snapshot: Snapshot, tree: Tree, lift: Decision) -> Iterator[OtherHold]:
    lot = lift.subject
    for order in in_force(Orders(snapshot, tree).on_lot(lot, tree.member)):
        if (order.kind, order.subject, order.member) != ("quarantined", lot, tree.member):
            yield _of_order(order)
    stock = tree.stock(tree.shelf, lot)
    if stock["held"] > snapshot.sums(Pile(tree.shelf, lot)).get("held", 0):
        yield OtherHold("container")
    yield from (OtherHold(kind) for grade, kind in _OF_GRADES.items() if stock[grade])
    if is_product(lot) and _has_held_lot(Shelves(snapshot, tree.member, lift.committed_ms), lot):
        yield OtherHold("part")


def _has_held_lot(shelves: Shelves, product: str) -> bool:
    """Returns whether any stock of a product is held for another reason than the product."""
    for lot, grades in shelves.grades("active", product).items():
        if lot == product:
            continue
        terms = shelves.terms(lot)
        has_order = any(order.subject != product for order in terms.orders)
        if has_order or terms.stopped_ms is not None or not grades.keys().isdisjoint(BARRED):
            return True
    return False


def _of_order(order: Order) -> OtherHold:
    return OtherHold(_OF_ORDERS[order.kind], order.member)
