"""What a shipping contained at every level of packing, just after it took place."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from supply_view.answers.histories import is_effective
from supply_view.facts import Event, Quantity
from supply_view.indexes import MakingLot, Naming
from supply_view.names import product_of
from supply_view.order import number_at, position_of
from supply_view.rules.goods import Children, Contents, ItemOf, Pile
from supply_view.rules.lots import unit_of
from supply_view.rules.tree import Tree
from supply_view.snapshot import Snapshot


class Load(NamedTuple):
    """The goods directly in `container`, which is empty for the shipment's top level. `events` has
    the chain's numbers of the events that put them there, newest first for a container."""

    container: str
    items: tuple[str, ...]
    quantities: tuple[Quantity, ...]
    events: tuple[int, ...]


def loads_of(snapshot: Snapshot, parts: Sequence[Event]) -> list[Load]:
    """Returns the top level of a shipping, and then each container's contents, outermost first.
    `parts` has more than one event if the shipping was divided."""
    named: dict[str, None] = {}
    inside: dict[str, Load] = {}
    trees: dict[bytes, Tree] = {}
    for part in parts:
        for name in part.items:
            named[name] = None
            position = _just_after(snapshot, part, name)
            if position not in trees:
                trees[position] = snapshot.tree(part.member, position)
            for load in _loads_in(snapshot, trees[position], name, part):
                inside.setdefault(load.container, load)
    # An item that is listed beside its container appears only inside it.
    packed = {name for load in inside.values() for name in load.items}
    items = tuple(name for name in named if name not in packed)
    quantities = tuple(quantity for part in parts for quantity in part.quantities)
    loads = [Load("", items, quantities, tuple(part.event for part in parts))]
    for load in loads:
        loads.extend(inside.pop(name) for name in load.items if name in inside)
    return loads


def origin_of(snapshot: Snapshot, name: str) -> int | None:
    """Returns the chain's number of the event that made an item, or the first of a lot."""
    item = snapshot.cell(ItemOf(name))
    if item is not None:
        return snapshot.fact(item.created).event
    for number in snapshot.numbers(MakingLot(product_of(name), name)):
        event = snapshot.event(number)
        if is_effective(snapshot, event):
            return event.event
    return None


def _just_after(snapshot: Snapshot, shipping: Event, name: str) -> bytes:
    """Returns the position after the try of a shipping that moved an item, or after its first."""
    for position, _ in snapshot.versions(ItemOf(name)):
        if number_at(position) == shipping.number:
            return position + b"\0"
    return position_of(shipping) + b"\0"


def _loads_in(snapshot: Snapshot, tree: Tree, name: str, shipping: Event) -> Iterator[Load]:
    item = tree.find(name)
    if item is None or not item.levels:
        return
    items = tuple(tree.step.sums(Children(name)))
    quantities = []
    for lot in sorted({graded.lot for graded in tree.step.sums(Contents(name))}):
        if amount := sum(tree.step.sums(Pile(name, lot)).values()):
            quantities.append(Quantity(lot, amount, unit_of(tree.step, lot) or ""))
    if not items and not quantities:
        return
    packings = _packings(snapshot, name, tree.step.position) or (shipping.event,)
    yield Load(name, items, tuple(quantities), packings)
    for inner in items:
        yield from _loads_in(snapshot, tree, inner, shipping)


def _packings(snapshot: Snapshot, container: str, before: bytes) -> tuple[int, ...]:
    """Returns the chain's numbers of the packings of a container since it was last empty."""
    total, since = 0, b""
    for position, added in snapshot.additions(Contents(container)):
        if position >= before:
            break
        if not total:
            since = position
        total += sum(added.values())
    packings = []
    for event in sorted(snapshot.events(Naming(container)), key=position_of, reverse=True):
        if event.step != "pack" or event.parent != container or not is_effective(snapshot, event):
            continue
        is_first = bool(since) and event.number == number_at(since)
        if is_first or since <= position_of(event) < before:
            packings.append(event.event)
    return tuple(packings)
