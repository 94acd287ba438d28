"""Finds where a sender has changed its story about goods after it reported their shipping."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from chain.types import DAY_MS
from ledger.supply.naming import is_class
from supply.view.facts import Event, EventId, Withdrawal
from supply.view.indexes import Naming, ShippingTo, WithId
from supply.view.names import product_of
from supply.view.order import number_at, position_of
from supply.view.rules.goods import Children, Stock
from supply.view.rules.rows import PortionsOf
from supply.view.rules.tree import Tree
from supply.view.snapshot import Snapshot

SHIPPINGS_MS: Final = 60 * DAY_MS
"""For how long after its commit a shipping is watched for earlier events."""


class Correction(NamedTuple):
    """At `committed_ms`, a sender has added or withdrawn `event`, which concerns these `goods`."""

    event: Event
    committed_ms: int
    goods: tuple[str, ...]


def corrections_for(
    snapshot: Snapshot, receiver: str, since_ms: int, now_ms: int
) -> Iterator[Correction]:
    """Yields the corrections since a time of the shippings to a member. Goods can repeat."""
    first = snapshot.first_number_since(since_ms)
    shippings = _shippings_to(snapshot, receiver, now_ms - SHIPPINGS_MS)
    for withdrawal, event in _withdrawn_events(snapshot, first):
        if event.member == receiver:
            continue
        if (event.step, event.other) == ("ship", receiver):
            yield Correction(event, withdrawal.committed_ms, tuple(_named_goods(event)))
        for shipping in shippings.get(event.member, ()):
            if shipping.number < withdrawal.number:
                yield from _correction(snapshot, shipping, event, withdrawal.committed_ms)
    stock_steps: dict[Stock, list[bytes]] = {}
    for sent in shippings.values():
        for shipping in sent:
            for number in _later_commits(snapshot, shipping, stock_steps):
                fact = snapshot.fact(number)
                if number >= first and isinstance(fact, Event) and fact.member == shipping.member:
                    yield from _correction(snapshot, shipping, fact, fact.committed_ms)


def _shippings_to(snapshot: Snapshot, receiver: str, since_ms: int) -> dict[str, list[Event]]:
    """Returns the other members' shippings to a member since a commit time, by sender."""
    shippings: dict[str, list[Event]] = {}
    for fact in snapshot.latest_facts(ShippingTo(receiver), snapshot.next_number):
        if fact.committed_ms < since_ms:
            break
        if isinstance(fact, Event) and fact.member != receiver and not fact.is_recording:
            shippings.setdefault(fact.member, []).append(fact)
    return shippings


def _withdrawn_events(snapshot: Snapshot, first: int) -> Iterator[tuple[Withdrawal, Event]]:
    """Yields the withdrawals from the fact `first` on, each with an event that it has undone."""
    bounds = []
    for number in (first, snapshot.next_number):  # Withdrawals run together, in commit order.
        bound = Withdrawal(member="", committed_ms=0, number=number, key=b"", own_key=b"")
        bounds.append(position_of(bound))
    query = "SELECT position FROM step WHERE position >= ? AND position < ?"
    for (position,) in list(snapshot.database.execute(query, bounds)):
        withdrawal = snapshot.fact(number_at(position))
        assert isinstance(withdrawal, Withdrawal), "another fact runs among the withdrawals"
        for event in snapshot.events(WithId(EventId(withdrawal.member, withdrawal.key))):
            was_in_effect = event.number < withdrawal.number and not event.is_recording
            if was_in_effect and not withdrawal.only_recording:
                yield withdrawal, event


def _later_commits(
    snapshot: Snapshot, shipping: Event, stock_steps: dict[Stock, list[bytes]]
) -> list[int]:
    """Returns the facts after a shipping that name its items or the containers inside them, or that
    have changed its sender's earlier stock of its lots. `stock_steps` is a cache."""
    position = position_of(shipping)
    numbers = snapshot.numbers_under_any(map(Naming, _with_inner_containers(snapshot, shipping)))
    for lot in _shipped_lots(snapshot, shipping):
        key = Stock(shipping.member, "active", product_of(lot), lot)
        if key not in stock_steps:
            stock_steps[key] = _late_steps(snapshot, key)
        numbers.update(number_at(step) for step in stock_steps[key] if step < position)
    return sorted(number for number in numbers if number > shipping.number)


def _late_steps(snapshot: Snapshot, key: Stock) -> list[bytes]:
    """Returns the steps that have changed a stock, and were committed after a later one."""
    late = []
    earliest = snapshot.next_number
    for position, _ in reversed(list(snapshot.additions(key))):
        if number_at(position) > earliest:
            late.append(position)
        earliest = min(earliest, number_at(position))
    return late


def _with_inner_containers(snapshot: Snapshot, shipping: Event) -> list[str]:
    tree = snapshot.tree(shipping.member, position_of(shipping))
    names = list(shipping.items)
    for name in names:
        item = tree.find(name)
        if item is not None and item.levels > 1:
            names.extend(tree.step.sums(Children(name)))
    return names


def _shipped_lots(snapshot: Snapshot, shipping: Event, *, by_amount: bool = False) -> set[str]:
    lots: set[str] = set()
    for _, portions in snapshot.values(PortionsOf(shipping.number)):
        lots.update(portion.lot for portion in portions if portion.amount or not by_amount)
    return lots


def _correction(
    snapshot: Snapshot, shipping: Event, event: Event, committed_ms: int
) -> Iterator[Correction]:
    """Yields a correction if `event` is earlier than a shipping, and names some of its goods."""
    if position_of(event) >= position_of(shipping) or event.is_recording:
        return
    tree = snapshot.tree(shipping.member, position_of(shipping) + b"\0")
    shipped = {*shipping.items, *_shipped_lots(snapshot, shipping, by_amount=True)}
    goods = []
    for name in _named_goods(event):
        if name in shipped or _is_inside(snapshot, tree, name, shipping):
            goods.append(name)
    if event.parent in goods:  # All that went into or out of it may have been shipped.
        goods = _named_goods(event)
    if goods:
        yield Correction(event, committed_ms, tuple(goods))


def _is_inside(snapshot: Snapshot, tree: Tree, name: str, shipping: Event) -> bool:
    """Returns whether a shipping has taken an item with it. If a withdrawal has left the item
    unknown, the sender's packings say so."""
    if is_class(name):
        return False
    location = tree.locate(name)
    if location is not None:
        return location.delivery is not None and location.delivery.number == shipping.number
    containers = [name]
    for inner in containers:
        for event in snapshot.events(Naming(inner)):
            is_packing = (event.member, event.step) == (shipping.member, "pack")
            if is_packing and event.parent not in containers:
                containers.append(event.parent)
    return not set(containers).isdisjoint(shipping.items)


def _named_goods(event: Event) -> list[str]:
    lots = [quantity.lot for quantity in (*event.quantities, *event.output_quantities)]
    return [name for name in (event.parent, *event.items, *event.outputs, *lots) if name]
