"""Filling and emptying containers."""

from typing import Final

from msgspec.structs import replace

from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.naming import is_same_trade_item
from supply.view.names import has_gtin, product_of
from supply.view.rules import piles
from supply.view.rules.cold_chain import hold_if_silent
from supply.view.rules.custody import claim
from supply.view.rules.goods import (
    GONE,
    HERE,
    Children,
    Contents,
    HoldKind,
    Item,
    Place,
    Products,
)
from supply.view.rules.lots import manufacturer_of
from supply.view.rules.reports import judge_item
from supply.view.rules.rows import CaseOf, InCase
from supply.view.rules.run import Run
from supply.view.rules.tree import Location

_OF_THE_TOTE: Final[tuple[HoldKind, ...]] = ("reported", "quarantine", "suspect")
"""The holds that concern a container itself, and so outlast its contents."""


def repeats_history(run: Run) -> bool:
    """Returns whether an event only repeats how another member packed its goods, as the file of a
    later seller does. Two intakes of the same container are no repeat, because they are rivals."""
    event = run.event
    location = run.locate(event.parent)
    if location is None or location.place.member == run.member:
        return False
    if event.is_intake and (location.item.is_vouched or location.place.state == "exported"):
        return False
    if not event.items and not event.is_intake:
        return False  # More of a lot may be a refill (convention 13).
    if location.item.maker == run.member:
        return False
    inside = {graded.lot for graded in run.step.sums(Contents(event.parent))}
    has_lots = all(quantity.lot in inside for quantity in event.quantities)
    return has_lots and run.step.sums(Children(event.parent)).keys() >= set(event.items)


def prepare(run: Run, name: str) -> bool:
    """Gets a container ready to be filled, and returns whether the member has it."""
    location = run.locate(name)
    borrowers: tuple[tuple[str, int], ...] = ()
    if location is None and not has_gtin(name):
        if not create_tote(run, name):
            return False
    elif location is not None and _is_own_tote_on_loan(run, name, location):
        piles.empty(run, name, location.item.parent)
        run.move(name, run.shelf)
        borrowers = ((location.place.member, 0),)
    elif location is not None and _has_come_back(run, location):
        _take_back(run, name, location.place)
    elif not claim(run, name, HERE):
        return False
    run.open(name)
    item = run.item(name)
    if not item.lot and not run.step.sums(Contents(name)):  # An empty tote starts afresh.
        holds = tuple(hold for hold in item.holds if hold.kind in _OF_THE_TOTE)
        item = replace(item, holds=holds, warm=(), had=borrowers, former=())
    levels = 1
    if run.step.sums(Children(name)):
        levels = max(1, item.levels)
    run.write(name, replace(item, levels=levels))
    return True


def create_tote(run: Run, name: str) -> bool:
    """Creates an unknown container without a GTIN, and returns whether the member may."""
    if not run.event.has_foreign_parent:
        run.write(name, Item(run.shelf, run.member, run.number))
        return True
    if run.is_last_try:
        run.finding("foreign_prefix", name)
    else:
        run.lacking_items.append(name)
    return False


def _is_own_tote_on_loan(run: Run, name: str, location: Location) -> bool:
    """Convention 13: a tote that the member was the first to fill has come back empty."""
    is_elsewhere = location.place.member != run.member
    return is_elsewhere and not has_gtin(name) and location.item.maker == run.member


def _has_come_back(run: Run, location: Location) -> bool:
    if location.place.member == run.member:
        return location.place.state in GONE
    # Of two members that first filled a container, the first to commit has it.
    return run.has_waited and run.number < location.item.created


def _take_back(run: Run, name: str, place: Place) -> None:
    state = "active" if place.state == "way" else place.state
    piles.empty(run, name, Place(place.member, state))
    run.move(name, run.shelf)
    if place.member != run.member:
        run.put(name, replace(run.item(name), maker=run.member))


def fits(run: Run, name: str, item: Item) -> bool:
    """Returns whether an item can go into the event's container, which lies in no other."""
    if name == run.event.parent or item.levels >= NESTED_LEVELS_MAX:
        run.finding("too_deep", name)
        return False
    return True


def note_packed(run: Run, lots: list[str], levels: int) -> None:
    """Records that the event has put goods of `lots`, which are `levels` deep, in its container."""
    name = run.event.parent
    container = run.item(name)
    if container.levels <= levels:
        container = replace(container, levels=levels + 1)
        run.put(name, container)
    for lot in lots:
        run.step.add(Products(name), product_of(lot), 1)
        if container.lot and _is_packaging(run, container, lot):
            run.step.emit(CaseOf(lot, container.lot), True)
            run.step.emit(InCase(container.lot, lot), True)
            if not container.is_case:
                container = replace(container, is_case=True)
                run.write(name, container)


def _is_packaging(run: Run, container: Item, lot: str) -> bool:
    """Returns whether a container with a GTIN is only a case for its maker's other product."""
    event = run.event
    if event.is_assembly or container.maker != run.member:
        return False
    if product_of(lot) == product_of(container.lot) or not has_gtin(container.lot):
        return False
    if container.is_vouched:  # Only the GTINs show that outside goods have the same maker.
        return is_same_trade_item(container.lot, lot)
    return manufacturer_of(run.step, lot, run.number) == run.member


def unpack(run: Run) -> None:
    event = run.event
    container = event.parent
    if not claim(run, container, (*HERE, "dispensed")):
        return
    hold_if_silent(run, run.location(container))
    if run.location(container).place.state in HERE:
        run.open(container)
    judge_item(run, container)
    target = run.location(container).place
    if not event.items and not event.quantities:
        piles.empty(run, container, target)
    for name in event.items:
        location = run.locate(name)
        if location is not None and container in location.containers:
            run.move(name, target)
        elif not run.has(name):
            run.is_last_try = True  # The container is here, so no clock explains this.
            claim(run, name, ())
    for quantity in event.quantities:
        if piles.take_out(run, container, quantity.lot, quantity.amount, target):
            run.finding("not_in_container", quantity.lot)
