"""Moves the items that an event names."""

from collections.abc import Sequence

from msgspec.structs import replace

from supply.view.facts import ARRIVALS, ONE
from supply.view.rules import containers, piles
from supply.view.rules.cold_chain import hold_if_silent
from supply.view.rules.custody import claim
from supply.view.rules.goods import (
    BARRED,
    HERE,
    ITEMS,
    Contents,
    Graded,
    Hold,
    Item,
    Listed,
    Node,
    Pile,
    Place,
    Route,
    Routes,
    Stop,
)
from supply.view.rules.lots import item_expiry, lot_expiry
from supply.view.rules.reports import judge_item
from supply.view.rules.rows import Reimported
from supply.view.rules.run import CODES, Move, Run
from supply.view.rules.tree import Location


def carry_items(run: Run, move: Move) -> None:
    names = outermost(run, run.event.items)
    if run.is_last_try:
        run.note_goods(names)
    else:
        run.note_goods(filter(run.has, names))
    claimed = [name for name in names if claim(run, name, move.items_from)]
    for name in claimed:
        _carry(run, name, move)


def store(run: Run) -> None:
    """Putting an item away implies the receipt of its outermost container."""
    for name in run.event.items:
        location = run.locate(name)
        if location is not None and location.place == Place(run.member, "way"):
            run.move(location.names[-1], run.shelf)


def note_reimport(run: Run, name: str, exporter: str) -> None:
    if exporter != run.member:
        for lot in run.lots(name):
            run.step.emit(Reimported(exporter, lot), run.member)


def outermost(run: Run, names: Sequence[str]) -> list[str]:
    """Leaves out the items that are listed beside their container, so that they stay inside."""
    listed = set(names)
    whole = run.event.whole
    kept = []
    for name in names:
        location = run.locate(name)
        around = [] if location is None else location.containers
        if whole and location is not None and location.item.levels:
            run.step.put(Listed(whole, name), True)
        if not listed.isdisjoint(around):
            continue
        if whole and any(run.step.get(Listed(whole, container)) for container in around):
            continue
        kept.append(name)
    return kept


def _carry(run: Run, name: str, move: Move) -> None:
    step = run.event.step
    location = run.location(name)
    state = location.place.state
    if step == "pack" and location.item.parent == run.event.parent:
        return
    if step == "pack" and not containers.fits(run, name, location.item):
        return
    if step == "write_off" and location.item.levels and run.step.sums(Contents(name)):
        run.hold_as("reported", name)  # Perhaps only the label is gone.
        return
    if state in HERE:
        hold_if_silent(run, location)
    if state == "exported":
        note_reimport(run, name, location.place.member)
    if location.containers and state in HERE and step not in ARRIVALS:
        run.open_around(name)
    if step in ARRIVALS:
        piles.note_receipt(run, location.delivery)
    target = _target(run, location, move)
    run.move(name, target)
    if move.gives:
        _check_free(run, name)
    _follow_up(run, name, location, target)
    judge_item(run, name)


def _target(run: Run, location: Location, move: Move) -> Node:
    step, state = run.event.step, location.place.state
    if move.to == "same":
        return run.shelf if state in HERE else location.item.parent
    if state == "administered" or (state == "active" and step in ARRIVALS):
        return location.item.parent
    if state == "consumed" and step == "write_off":
        return Place(run.member, "destroyed")
    return run.target(move, location.delivery)


def _follow_up(run: Run, name: str, before: Location, target: Node) -> None:
    """Does what a step does to an item besides moving it."""
    match run.event.step:
        case "pack":
            containers.note_packed(run, run.lots(name), before.item.levels)
        case "dose" | "dispense" | "sell":
            run.hold_as("in_use", name)
        case "void" if run.event.is_refusal or target != run.shelf:  # The receiver has refused it.
            run.hold_as("reported", name)
        case "ship":
            _note_shipping(run, name, before.item)
        case "transform" if not before.item.consumed_ms:
            run.put(name, replace(run.item(name), consumed_ms=run.at_ms))
        case "administer" if before.place.state in HERE:
            _swap_with_ward(run, before.item)


def _note_shipping(run: Run, name: str, item: Item) -> None:
    lots = run.lots(name)
    for lot in lots:
        run.step.add(Routes(lot), Route(run.member, run.event.other), 1)
    if item.levels:
        contents = run.step.sums(Contents(name))
        for lot in sorted({graded.lot for graded in contents if graded.grade not in ITEMS}):
            run.note_shipment(lot)
    if any(map(run.is_stopped, lots)):
        run.hold_as("reported", name)


def _swap_with_ward(run: Run, item: Item) -> None:
    """A pack that a ward administers may be one that went there by lot (convention 5)."""
    if not item.lot or item.levels:
        return
    ward = Place(run.member, "dispensed")
    if run.step.sums(Pile(ward, item.lot)).get("found", 0) >= ONE:
        piles.add(run, ward, item.lot, "found", -ONE)
        piles.add(run, run.shelf, item.lot, "pack", ONE)


def _check_free(run: Run, name: str) -> None:
    """Makes a finding for each reason why an item should not have been given out."""
    item = run.item(name)
    holds = [hold for hold in item.holds if hold.covers(item.lot)]
    barring = [hold for hold in holds if hold.kind != "in_use"]
    run.bequeath([hold._replace(product="") for hold in barring])
    is_sale = run.event.step in {"ship", "export"}
    if is_sale and run.event.is_unsellable:
        return
    violated = holds if is_sale else barring
    for hold in violated:
        run.finding(CODES[hold.kind], name, blames=_blames(run, hold))
    goods = run.goods(name, item)
    if not barring and any(graded.grade in BARRED for graded in goods):
        run.finding("held_inside", name, blames=False)
    if any(run.is_stopped(graded.lot) for graded in goods):
        run.finding("quarantined", name, blames=_knew_of_stop(run, goods))
    run.check_expiry(name, _first_expiry(run, name, item))


def _blames(run: Run, hold: Hold) -> bool:
    """A member is blamed only for a hold that was committed before its event."""
    if hold.kind in {"disputed", "bad_input"}:
        return False
    return hold.kind == "in_use" or hold.number < run.number


def _knew_of_stop(run: Run, goods: dict[Graded, int]) -> bool:
    stops = [run.step.get(Stop(run.member, graded.lot)) or 0 for graded in goods]
    return any(0 < number < run.number for number in stops)


def _first_expiry(run: Run, name: str, item: Item) -> int:
    dates_ms = [item_expiry(run.step, item, run.member)]
    if item.levels:
        for graded in run.step.sums(Contents(name)):
            dates_ms.append(lot_expiry(run.step, graded.lot, run.member))
    return min(filter(None, dates_ms), default=0)
