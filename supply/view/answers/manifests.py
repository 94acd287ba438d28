"""What a shipping contained at every level of packing, just after it took place."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ledger.supply.naming import is_class
from supply.view.answers.doubts import TooLongError, Walk, unapplied_facts
from supply.view.answers.findings import outcome_of
from supply.view.answers.histories import is_effective
from supply.view.answers.labels import importers_of
from supply.view.facts import Event, Quantity
from supply.view.indexes import MakingLot, Naming
from supply.view.names import product_of
from supply.view.order import number_at, position_of
from supply.view.rules.goods import Children, Contents, ItemOf, Pile
from supply.view.rules.lots import item_expiry, lot_expiry, unit_of
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot


class Load(NamedTuple):
    """The goods directly in `container`, which is empty for the shipment's top level. `events` has
    the chain's numbers of the events that put them there, newest first for a container."""

    container: str
    items: tuple[str, ...]
    quantities: tuple[Quantity, ...]
    events: tuple[int, ...]

    @property
    def names(self) -> list[str]:
        return [*self.items, *(quantity.lot for quantity in self.quantities)]


class Origin(NamedTuple):
    """Where shipped goods come from: the chain's number of the `event` that made them, their `lot`
    and expiry date if they have any, and whether they came from outside the consortium."""

    event: int
    lot: str = ""
    expires_ms: int = 0
    is_vouched: bool = False


class Manifest(NamedTuple):
    """The `loads` of a shipping, and the origin of each item and lot in them. It `is_uncertain` if
    a container is empty, its events have findings or are parked, or a late event has changed it."""

    loads: list[Load]
    origins: dict[str, Origin]
    is_uncertain: bool


def manifest_of(snapshot: Snapshot, events: Sequence[int]) -> Manifest | None:
    """Reads the shipping whose parts have the chain's numbers `events`. Returns None if the view
    lacks one of them."""
    parts = list(filter(None, map(snapshot.chain_event, events)))
    if len(parts) < len(events):
        return None
    loads = _loads_of(snapshot, parts)
    origins = {name: _origin_of(snapshot, name, parts[0]) for load in loads for name in load.names}
    filled = {load.container for load in loads}
    is_uncertain = (
        any(not origin.lot and name not in filled for name, origin in origins.items())
        or _has_findings(snapshot, loads)
        or _is_changed(snapshot, loads, parts[-1])
        or _has_unapplied(snapshot, loads[0], parts[0])
    )
    return Manifest(loads, origins, is_uncertain)


def _loads_of(snapshot: Snapshot, parts: Sequence[Event]) -> list[Load]:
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


def _origin_of(snapshot: Snapshot, name: str, shipping: Event) -> Origin:
    """Goods that no event has made have only the shipping."""
    tree = snapshot.tree()
    item = tree.find(name)
    if item is not None:
        expires_ms = item_expiry(tree.step, item, shipping.member)
        return Origin(snapshot.fact(item.created).event, item.lot, expires_ms, item.is_vouched)
    if not is_class(name):
        return Origin(shipping.event)
    makings = map(snapshot.event, snapshot.numbers(MakingLot(product_of(name), name)))
    first = next((event for event in makings if is_effective(snapshot, event)), shipping)
    # A quantity has no serial numbers, so any of it may be what was vouched for.
    is_vouched = bool(importers_of(snapshot, name))
    return Origin(first.event, name, lot_expiry(tree.step, name, shipping.member), is_vouched)


def _has_findings(snapshot: Snapshot, loads: list[Load]) -> bool:
    for event in {event for load in loads for event in load.events}:
        outcome = outcome_of(snapshot, event)
        if outcome is None or outcome.is_parked or outcome.findings:
            return True
    return False


def _is_changed(snapshot: Snapshot, loads: list[Load], shipping: Event) -> bool:
    """Returns whether an event that was committed after a shipping has changed its containers."""
    end = position_of(shipping)
    for name in {*loads[0].items, *(load.container for load in loads[1:])}:
        for position, _ in snapshot.additions(Contents(name)):
            if position < end and number_at(position) > shipping.number:
                return True
    return False


def _has_unapplied(snapshot: Snapshot, top: Load, shipping: Event) -> bool:
    walk = Walk(snapshot)
    try:
        return any(unapplied_facts(walk, shipping.member, name) for name in top.names)
    except TooLongError:
        return True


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
