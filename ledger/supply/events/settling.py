"""Moves the items that a late event has touched to where their histories end (ADR 0076).

`settle` runs after the event is stored, so it treats the event like any other in the history. It
reads the moves in the order of their times, so their order of arrival does not matter.
"""

from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import EMPTIED, ITEM, SETTLED, SHIPMENT, Receipt, SettledEntry
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import Filling
from ledger.supply.custody import item_of
from ledger.supply.dispensings import add_late_contents
from ledger.supply.events import fillings
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody, is_untouched
from ledger.supply.events.relocating import (
    ITEM_COST,
    Place,
    holder_of,
    move_to,
    overtaken,
    packed_in,
    place_in,
    relocate,
)
from ledger.supply.events.shipping import TRANSIT_MS, new_shipment, write_shipment
from ledger.supply.events.steps import RETURNED
from ledger.supply.holdings import ended, loose_at
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, LOOK_BACK_MAX, Move


class Course(NamedTuple):
    """How far an item's history leads. `start` is the last move that the ledger carried out, `end`
    is the one that decides the item's place, and no move after `until_ms` can be followed yet."""

    start: Move
    end: Move
    until_ms: int


def course_of(context: EventContext, item: str) -> Course | None:
    """Follows an item's moves, and skips those of members that did not have it at the time. Such a
    move was booked late, or follows a missing event. Returns None if the start is out of sight."""
    start, moves = context.timeline.since_applied(item)
    if start is None:
        return None
    end, until_ms = start, start.at_ms
    for move in moves:
        before, containers = context.timeline.follow(end, move.at_ms)
        had = before is not None and before.holder == move.member
        is_possible = before is not None and (before.status == "active" or move.is_return)
        # Only an event that arrived after an implied opening can show that it was a wrong guess.
        stands = move.is_guess and containers and (before is None or before.number < move.number)
        if not ((had and is_possible) or stands or _is_reflected(context, item, move)):
            continue
        until_ms = move.at_ms
        is_at_hand = had and before is not None and before.effect != "ship"
        if not (containers and is_at_hand and (move.is_receipt or move.is_filling)):
            end = move
    return Course(start, end, until_ms)


def _is_reflected(context: EventContext, item: str, move: Move) -> bool:
    """Returns True if the item's present place agrees with `move`. Such a move stands even after a
    gap, so that no one can take goods from a member by backdating an event."""
    found = custody(context, item)
    if move.is_guess:
        return False
    if found.containers and move.effect != "ship":
        around, _ = context.timeline.locate(found.containers[0], move.at_ms)
        if around is not None and around.holder == move.member:
            return True
    place = found.custodian, holder_of(context, found), found.status
    return place == (move.member, move.holder, move.status)


def settle(context: EventContext) -> None:
    """Moves each item in `EventContext.unsettled` to the end of its course."""
    context.timeline.refresh()
    refills = dict(_overtaking_refills(context))
    for container, generation in refills.items():
        _restock(context, container, generation)
    for item in context.unsettled:
        if was := _settle(context, item):
            SETTLED.put(context.state, context.number, item, entry=was)
            context.is_late = True
        if packed := context.known(item).packed:
            later = context.timeline.after(item, context.at_ms)
            own = [Receipt(each.at_ms, each.member) for each in later if each.is_receipt]
            context.note_inside(packed.container, 0, (*own, *context.container(item).receipts))
    if context.borrowed and context.rule.effect == "pack" and not context.action.declares_error:
        add_late_contents(context, context.borrowed)
    for container in refills:
        was = SettledEntry(container, context.organization, None, None, restocked=True)
        SETTLED.put(context.state, context.number, container, entry=was)
        context.is_late = True


def _overtaking_refills(context: EventContext) -> Iterator[tuple[str, int]]:
    """Yields each container that the event returns, and that a later refill took to have come back
    empty, with the generation that the refill ended."""
    action, timeline = context.action, context.timeline
    is_return = context.rule.effect == "receive" and action.disposition == RETURNED
    if not is_return or not action.binding or action.declares_error or action.vouched:
        return
    for item in context.unsettled:
        for refill in timeline.emptyings(item):
            if _follows_return(context, item, refill) and (
                left := timeline.left_behind(item, refill)
            ):
                yield item, left[0]


def _follows_return(context: EventContext, container: str, refill: Move) -> bool:
    """Returns True if the event has brought `container` back in time for `refill`."""
    last, _ = context.timeline.locate(container, refill.at_ms - 1)
    is_own = refill.is_filling and refill.member == context.organization
    if not is_own or refill.at_ms <= context.at_ms or last is None or last.status != "active":
        return False
    if context.now_ms > refill.recorded_ms + LATE_MS:
        raise overtaken()
    return True


def _restock(context: EventContext, container: str, generation: int) -> None:
    """Brings back the sold goods that a refill took to have stayed with the customer."""
    state, member, timeline = context.state, context.organization, context.timeline
    emptied = EMPTIED.get(state, container, generation)
    items = timeline.contents(container, context.at_ms)
    # Dispensed goods count as used, so they cannot join a container that may have been shipped.
    if emptied is None or emptied.status != "exported" or items is None:
        raise overtaken()
    assert state.meter is not None, "only events move goods"
    state.meter.spend(ITEM_COST * (len(items) + LOOK_BACK_MAX))
    EMPTIED.put(state, container, generation, entry=replace(emptied, is_refuted=True))
    timeline.refresh()
    for item in items:
        entry, later = context.known(item), timeline.after(item, context.at_ms)
        is_sold = (entry.custodian, entry.status) == (member, "exported")
        if is_sold and not any(each.is_applied for each in later):
            relocate(context, item, Place(member, status="exported"), Place(member))
            context.unsettled[item] = None
    sold = ended(member, "exported")
    for lot, count in Tally(emptied.loose).amounts.items():
        if emptied.holds or loose_at(state, lot, sold) < count:
            raise overtaken()
        context.moves.move_loose(context.goods(lot, count), sold, member)
        context.settle()
        fillings.change(context, container, lot, Filling(context.at_ms, member, count))


def settle_missing(context: EventContext) -> None:
    """Settles the event's items that another member has in stock, before the event is judged. An
    event of their container may have completed their courses without naming them."""
    outer = cache(lambda container: custody(context, container).outer)
    for item in context.named():
        entry = item_of(context.state, item)
        if entry is not None and entry.packed is not None:
            entry = outer(entry.packed.container)
        if entry is not None and entry.shipment is None and entry.custodian != context.organization:
            course = course_of(context, item)
            if course is not None and course.end != course.start:
                _settle(context, item)
                found, goods = custody(context, item), Tally()
                if found.shipment is not None and found.custodian == entry.custodian:
                    # The sender keeps custody of a shipment, but its stock has lost the goods.
                    context.tally(item, found.entry, goods)
                    context.corrected.setdefault(found.custodian, Tally()).add(goods.contents(), -1)


def _settle(context: EventContext, item: str) -> SettledEntry | None:
    """Moves an item to the end of its course. Returns where it was, or None if it stays."""
    found, later = custody(context, item), context.timeline.after(item, context.at_ms)
    is_closed = any(context.now_ms > each.recorded_ms + LATE_MS for each in later)
    target = None if is_closed or found.entry.status != "active" else _destination(context, item)
    if target is None:
        return None
    move_to(context, item, target, shipment=None if found.containers else found.shipment)
    return SettledEntry(item, found.custodian, found.shipment, found.entry.packed)


def _destination(context: EventContext, item: str) -> Place | None:
    """Returns where an item belongs, or None if it can stay where it is."""
    course, found = course_of(context, item), custody(context, item)
    if course is None or (not found.containers and _is_misdated(context, course.start)):
        return None
    last, containers = context.timeline.follow(course.end, context.now_ms)
    if containers:
        name = containers[0]
        # Unpacking would make a used pack look new.
        stays = found.containers[:1] == (name,) or found.entry.uses
        return None if stays else place_in(context, packed_in(context, name))
    if last is None or last.status != "active":
        return None
    if course.end.container and (left := context.timeline.left_behind(course.end.container, last)):
        return Place(last.member, status=left[1].status)
    return _loose_destination(context, item, course, last)


def _loose_destination(
    context: EventContext, item: str, course: Course, last: Move
) -> Place | None:
    """Returns the destination of an item that the move `last` leaves in no container."""
    found = custody(context, item)
    if last.at_ms > found.entry.dated_ms:  # An event before its container's emptying is late.
        ITEM.put(context.state, item, entry=replace(found.entry, dated_ms=last.at_ms))
    receipts = context.container(item).receipts if last.effect == "ship" else ()
    has_arrived = any(it.member == last.holder and it.at_ms > last.at_ms for it in receipts)
    # A container was assumed to come back with its last pack, but had more, or had not left yet.
    is_back = last.effect == "ship" and holder_of(context, found) != last.holder
    is_refuted = is_back and (
        context.container(item).children or not context.timeline.openings(item, last.at_ms)
    )
    if last == course.start and not (has_arrived or is_refuted):
        return None
    if last.effect == "ship" and not has_arrived:
        is_there = found.shipment and not found.containers and _is_reflected(context, item, last)
        return None if is_there else place_underway(context, last)
    is_there = (found.custodian, found.shipment, found.containers) == (last.holder, None, ())
    return None if is_there else Place(last.holder)


def _is_misdated(context: EventContext, move: Move) -> bool:
    """Returns True for a packing that the ledger has undone for an emptying with an earlier time,
    on the assumption that a clock was wrong."""
    emptyings = context.timeline.emptyings(move.container) if move.container else []
    return any(it.is_applied and it.number > move.number and it < move for it in emptyings)


def place_underway(context: EventContext, shipping: Move) -> Place | None:
    """Returns the shipment of a shipping event. Opens it if the event moved nothing at first."""
    if ORGANIZATION.get(context.state, shipping.holder) is None:
        return None
    if SHIPMENT.get(context.state, shipping.number) is None:
        at_ms = shipping.recorded_ms
        shipment = new_shipment(shipping.member, shipping.holder, at_ms, at_ms + TRANSIT_MS)
        write_shipment(context.state, shipping.number, shipment)
    return Place(shipping.member, shipping.number)


def unsettle(context: EventContext, number: int) -> None:
    """Moves back what `settle` moved after event `number`, which is about to be reversed. An item
    stays if it, or a container that it is or was in, has had another event since."""
    for _, was in list(context.state.scan(SETTLED.prefix_for(number), SETTLED)):
        if was.restocked:
            raise Rejected("supply.not_undoable", "event")
        involved = [was.item, *custody(context, was.item).containers]
        if was.packed is not None:
            involved += (was.packed.container, *custody(context, was.packed.container).containers)
        if all(is_untouched(context, number, each) for each in involved):
            entry = context.known(was.item)
            if entry.status != "active" and context.rule.effect == "pack":
                # The late packing has left the item with a customer or a ward.
                gone = Place(entry.custodian, status=entry.status)
                relocate(context, was.item, gone, Place(entry.custodian))
            target = Place(was.custodian, was.shipment)
            target = place_in(context, was.packed) if was.packed else target
            move_to(context, was.item, target, shipment=None if was.packed else was.shipment)
