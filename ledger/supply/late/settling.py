"""Moves the items that a late event has touched to where their histories end (ADR 0076).

`settle` runs after the event is stored, so it treats the event like any other in the history. It
reads the moves in the order of their times, so their order of arrival does not matter.
"""

from collections.abc import Iterator
from functools import cache
from itertools import islice, takewhile
from typing import NamedTuple

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTRADICTION,
    EVENT,
    IMPLIED,
    ITEM,
    RECENT_EVENTS_MAX,
    REMARK,
    SETTLED,
    SHIPMENT,
    ContradictionEntry,
    EventEntry,
    ImpliedEntry,
    Receipt,
    RemarkEntry,
    SettledEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import DRAWN
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.contradictions import is_doubtful, possible_parties
from ledger.supply.custody import Custody, item_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody, is_untouched
from ledger.supply.events.shipping import TRANSIT_MS, new_shipment, write_shipment
from ledger.supply.events.steps import IN_STOCK, RETURNED, is_ending, rule_of
from ledger.supply.histories import NO_HISTORY, latest, numbers_between
from ledger.supply.inquiries import contradiction_kinds, has_inquiry, open_inquiry
from ledger.supply.late.handovers import add_contents, add_to_shippings
from ledger.supply.late.openings import cases_of, correct_openings, reinterpret
from ledger.supply.late.relocating import (
    Place,
    holder_of,
    move_to,
    packed_in,
    place_in,
    place_of,
    relocate,
)
from ledger.supply.naming import names_in
from ledger.supply.quality.conditions import verdict_of
from ledger.supply.tallies import Tally
from ledger.supply.timeline import HANDED_OVER, LATE_MS, LOOK_BACK_MAX, Move, is_effective, time_of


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
        before, containers = context.timeline.follow(end, move.at_ms, with_openings=True)
        had = before is not None and before.allows(move)
        is_back = move.is_return or (move.is_filling and move in context.timeline.refills(item))
        statuses = move.rule.before if move.rule.is_write_off else ("active",)
        is_possible = before is not None and (before.status in statuses or is_back)
        # Only an event that arrived after an implied opening can show that it was a wrong guess.
        stands = move.is_guess and containers and (before is None or before.number < move.number)
        if not ((had and is_possible) or stands or _is_reflected(context, item, move)):
            continue
        until_ms = move.at_ms
        before = _arrival(context, before, containers, move.at_ms)
        is_at_hand = had and before is not None and before.effect != "ship"
        is_at_hand = is_at_hand and not (move.is_return and before and before.status != "active")
        may_stay = move.is_receipt or move.is_filling or move.is_rescan
        if not (containers and is_at_hand and may_stay):
            end = move
    return Course(start, end, until_ms)


def _arrival(
    context: EventContext, last: Move | None, around: list[str], at_ms: int
) -> Move | None:
    """Returns the move `last`, unless it is a shipping and one of the containers `around` an item
    was received by `at_ms`. A case can arrive without its pallet."""
    if last is None or last.effect != "ship":
        return last
    moves = [it for each in around for it in context.timeline.after(each, last.at_ms)]
    return max((it for it in moves if it.is_receipt and it.at_ms <= at_ms), default=last)


def _is_reflected(context: EventContext, item: str, move: Move) -> bool:
    """Returns True if the item's present place agrees with `move`. Such a move stands even after a
    gap, so that no one can take goods from a member by backdating an event."""
    found = custody(context, item)
    if move.is_guess or move.status == "destroyed" != found.status:
        return False
    if found.containers and move.effect != "ship":
        around, _ = context.timeline.locate(found.containers[0], move.at_ms)
        if around is not None and around.holder == move.member:
            return True
    place = found.custodian, holder_of(context, found), found.status
    return place == (move.member, move.holder, move.status)


def settle(context: EventContext) -> None:
    """Moves each item in `EventContext.unsettled` to the end of its course."""
    for item in context.unsettled:
        _retract_picks(context, item)
        _restore_write_offs(context, item)  # Such a write-off may have opened a case.
    # These go first, because the place of a container can depend on whether it is empty.
    for item in filter(context.timeline.listings, context.unsettled):
        settle_item(context, item)
    _review_cases(context)
    for item in context.unsettled:
        _retract_moves(context, item)
        _restore_write_offs(context, item)
        settle_item(context, item)
        later = context.timeline.after(item, context.at_ms)
        has_stayed = all(it.is_receipt for it in later)
        if has_stayed and not context.is_late and context.known(item).contains:
            # A trace must not give goods the observations of a container that they had left.
            context.is_late = context.timeline.is_observed(item, context.at_ms)
        if packed := context.known(item).packed:
            own = [Receipt(each.at_ms, each.member) for each in later if each.is_receipt]
            context.note_inside(packed.container, 0, (*own, *context.container(item).receipts))
            # What seemed to be a delivery may be the return from the container's customer or ward.
            moves = context.timeline.after(item, context.at_ms - 1)
            if returns := [each.at_ms for each in moves if each.is_return]:
                context.note_ahead(custody(context, item).containers, max(returns))
    if context.rule.effect == "pack" and context.is_late and not context.action.declares_error:
        _note_packed(context)


def settle_item(context: EventContext, item: str) -> None:
    """Moves an item to the end of its course, and notes where it was for the event's reversal."""
    known = SETTLED.get(context.state, context.number, item)
    is_ended = known and known.rearranged and context.known(item).status != "active"
    if is_ended and not _kept_on_ward(context, item):
        return  # `_left_behind` goes by the history before the event, so it would repeat itself.
    course = course_of(context, item) if context.action.declares_error else None
    if was := _catch_up(context, item):
        # A declaration is never reversed, but the repeat that it lets take effect can be.
        number = course.end.number if course and not course.end.is_applied else context.number
        known = SETTLED.get(context.state, number, item)
        SETTLED.put(context.state, number, item, entry=known if known and known.rearranged else was)
        context.is_late = True


def note_contradictions(context: EventContext) -> None:
    """Has alerts watch the items whose histories do not add up after the stored event."""
    state, number = context.state, context.number
    items = dict.fromkeys((*context.passed, *context.unsettled), False) | context.watched
    changed = dict.fromkeys((*items, *(context.named() if context.action.declares_error else ())))
    if not changed or (event := EVENT.get(state, number)) is None:
        return
    context.timeline.reads = 0  # The event needs no more reads of its own.
    kinds = contradiction_kinds(event.recorded_ms)
    # The event may draw other members into an earlier contradiction.
    doubtful = [it for it in changed if has_inquiry(state, it, *kinds)]
    for item, is_trip in items.items():
        entry = ContradictionEntry(number, item, is_trip)
        is_active = custody(context, item).status == "active"
        if is_doubtful(context.timeline, entry, event, is_active=is_active):
            CONTRADICTION.put(state, item, event.recorded_ms, number, entry=entry)
            doubtful.append(item)
    named = (event.organization, event.receiver or event.organization)
    for item in dict.fromkeys(doubtful):
        parties = possible_parties(context.timeline, custody(context, item), context.now_ms)
        open_inquiry(state, kinds[0], item, *named, *parties)


def _review_cases(context: EventContext) -> None:
    """Corrects the openings of the cases that the event concerns, and of those around them."""
    timeline, cases = context.timeline, cases_of(context)
    reads, timeline.reads = timeline.reads, 0  # The search must not use up the event's own reads.
    for _ in range(NESTED_LEVELS_MAX):
        outer = dict[str, None]()
        for case in sorted(cases, key=lambda it: context.container(it).levels):
            outer.pop(case, None)
            if changed := correct_openings(context, case):
                outer |= dict.fromkeys(changed)
                context.unsettled[case] = None
                settle_item(context, case)
        cases = list(outer)
    timeline.reads = reads


def _retract_picks(context: EventContext, item: str) -> None:
    """Notes that a scan did not take an item out of a delivery, if its container turns out to have
    arrived before that."""
    state, entry = context.state, context.known(item)
    if entry.dated_ms <= context.at_ms:
        return
    for at_ms, number, event in _events_of(context, item):  # A scan depends on the earlier ones.
        if (effect := rule_of(event).effect) not in {"receive", "accept", "observe"}:
            continue
        implied, remark = IMPLIED.get(state, number, item), REMARK.get(state, number, item)
        is_return = event.disposition == RETURNED
        if remark == RemarkEntry("repeated") and is_return:
            _restore_return(context, item, number, at_ms)
        if _is_storing(context, item, number, event):
            note_arrival(context, item, number, event.organization, at_ms)
        is_pick = effect != "observe" or remark or (implied and implied.packed)
        is_open = remark is None or remark.kind in {"passed", "arrived", "stocked"}
        if is_pick and is_open and context.now_ms <= event.recorded_ms + LATE_MS:
            last, around = context.timeline.locate(item, at_ms - 1)
            last = _arrival(context, last, around, at_ms)
            if not (around and last) or (last.status != "active" and (event.before or is_return)):
                continue  # The item came, or came back, without its container.
            # Unlike `Timeline.has_arrived_packed`, this includes a tote that the member filled.
            if last.effect != "ship" and last.member == event.organization:
                IMPLIED.put(state, number, item, entry=ImpliedEntry(None, 0))
                reinterpret(context, item, number, RemarkEntry("repeated"))
                add_contents(context, around[0], at_ms, [item], Tally())
                if event.before:  # Its return is moot now, so no reversal may take it out again.
                    _catch_up(context, item)


def _events_of(context: EventContext, item: str) -> list[tuple[int, int, EventEntry]]:
    """Returns the time, number and entry of an item's latest events, oldest first."""
    numbers = latest(context.state, item, context.known(item).history, LOOK_BACK_MAX)
    events = {it: EVENT.get(context.state, it) for it in numbers}
    return sorted((time_of(it), key, it) for key, it in events.items() if it)


def note_finds(context: EventContext, item: str) -> bool:
    """Lets other members' later observations of a pack in their stock count as its receipts, unless
    they may have seen it inside its container. Returns True if there are any."""
    found, apart = custody(context, item), dict[str, bool]()
    if found.entry.contains or found.entry.dated_ms <= context.at_ms:
        return False
    for at_ms, number, event in _events_of(context, item):
        member, is_new = event.organization, at_ms > context.at_ms
        is_plain = event.min_mc is None and not event.vouched and verdict_of(event) != "hold"
        if is_new and is_plain and _is_storing(context, item, number, event):
            if member not in apart:  # Its first observation shows how the member got the pack.
                apart[member] = _was_apart(context, found, number, event)
            if apart[member]:
                reinterpret(context, item, number, RemarkEntry("stocked"))
    return any(apart.values())


def _is_storing(context: EventContext, item: str, number: int, event: EventEntry) -> bool:
    """Returns True if an event observed an item in stock, and does not count as its receipt yet."""
    remark = REMARK.get(context.state, number, item)
    is_open = remark is None or remark.kind in {"passed", "repeated"}
    return is_open and event.step in IN_STOCK and is_effective(event)


def _was_apart(context: EventContext, found: Custody, number: int, event: EventEntry) -> bool:
    """Returns True if the member that observed a pack in `event` has not had its containers since.
    Only its own events count, because a sender can forge or misdate the others."""
    timeline, member, at_ms = context.timeline, event.organization, time_of(event)
    around = (it for each in (context.at_ms, at_ms) for it in timeline.locate(found.item, each)[1])
    for container in dict.fromkeys((*found.containers, *around)):
        if (moves := timeline.handlings(container)) is None:
            return False
        own = (it for it in moves if it.member == member)
        last = max((it for it in own if not (it.is_guess and it.number == number)), default=None)
        if last and (last.at_ms >= at_ms or (last.holder, last.status) == (member, "active")):
            return False
    return member != context.organization


def note_arrival(context: EventContext, item: str, number: int, member: str, at_ms: int) -> bool:
    """Lets an observation in a member's stock count as the item's receipt, if the item was on its
    way there by itself. Returns True if it was."""
    last, around = context.timeline.locate(item, at_ms - 1)
    if around or not (last and last.is_underway and last.holder == member):
        return False
    reinterpret(context, item, number, RemarkEntry("stocked"))
    return True


def _restore_return(context: EventContext, item: str, number: int, at_ms: int) -> None:
    """Notes that a return was no second scan, if the item turns out to have been in a container
    that had been sold or dispensed."""
    moves = [it for it in context.timeline.after(item, at_ms - 1) if it.number == number]
    last, around = context.timeline.locate(item, at_ms - 1)
    is_gone = around and last and last.status in {"exported", "dispensed"}
    if last and is_gone and any(it.is_return and last.allows(it) for it in moves):
        reinterpret(context, item, number, RemarkEntry("passed"))


def _restore_write_offs(context: EventContext, pack: str) -> None:
    """Lets the decommissionings of a pack take effect, if it only seemed to have been shipped. The
    current event can then no longer be reversed, as if it had arrived first."""
    for number, event in context.timeline.deferrals(pack, context.at_ms, context.now_ms).items():
        last, _ = context.timeline.locate_with_openings(pack, time_of(event))
        statuses = rule_of(event).before
        is_at_hand = last and last.holder == event.organization and last.status in statuses
        # A pack that has moved on without a return may be a copy, so it keeps its hold.
        later = context.timeline.after(pack, time_of(event))[:1]
        is_consistent = all(it.is_return or it.rule.is_write_off for it in later)
        if last and is_at_hand and is_consistent and not last.is_underway:
            reinterpret(context, pack, number, RemarkEntry("passed", event.organization))
            was = SettledEntry(pack, event.organization, None, None, rearranged=True)
            SETTLED.put(context.state, context.number, pack, entry=was)


def _retract_moves(context: EventContext, item: str) -> None:
    """Notes that events did not move an item by itself, if it turns out to have been inside a
    container that they name. Reversals and traces then leave it there."""
    state, timeline = context.state, context.timeline
    for move in timeline.listings(item):
        if not timeline.seemed_inside(item, move.number):
            for container in timeline.locate(item, move.at_ms)[1][:1]:
                IMPLIED.put(state, move.number, item, entry=ImpliedEntry(None, 0))
                remark = RemarkEntry("repeated", packed=packed_in(context, container))
                REMARK.put(state, move.number, item, entry=remark)


def _note_packed(context: EventContext) -> None:
    """Makes sure that recalls find who got the goods of a late packing with their container."""
    parent, amounts = context.action.parent or "", Tally()
    for each in context.action.quantities:
        if each.item_class not in context.unmatched:
            amounts.add_amount(each.item_class, each.amount)
    add_contents(context, parent, context.at_ms, names_in(context.action.items), amounts)
    add_to_shippings(context, parent, amounts)
    times = [
        max(context.known(it).dated_ms, context.container(it).ahead_ms) for it in context.passed
    ]
    if times:
        context.note_ahead((parent, *custody(context, parent).containers), max(times))
    for item in context.passed:  # The container's receipt may show that this was a second scan.
        later = context.timeline.after(item, context.at_ms)
        for move in takewhile(lambda it: it.is_receipt, later):
            context.note_inside(parent, move.at_ms, ())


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
                _catch_up(context, item)
                found, goods = custody(context, item), Tally()
                if found.shipment is not None and found.custodian == entry.custodian:
                    # The sender keeps custody of a shipment, but its stock has lost the goods.
                    context.tally(item, found.entry, goods)
                    context.corrected.setdefault(found.custodian, Tally()).add(goods.contents(), -1)


def _catch_up(context: EventContext, item: str) -> SettledEntry | None:
    """Moves an item to the end of its course. Returns where it was, or None if it stays."""
    found, later = custody(context, item), context.timeline.after(item, context.at_ms)
    if context.action.declares_error:  # However old, the member's repeats replace its event.
        later = [it for it in later if it.is_applied or it.member != context.organization]
    is_closed = any(context.now_ms > each.recorded_ms + LATE_MS for each in later)
    is_ended = found.entry.status != "active"
    assumed = (_left_behind(context, item) or _kept_on_ward(context, item)) if is_ended else None
    target = None if is_closed or (is_ended and not assumed) else _destination(context, item)
    if target is None or target == assumed:
        return None
    _keep_sale(context, item, assumed or place_of(context, item), target)
    # Recalls must find the item if its containers turn out to have been sold or used before that.
    context.note_ahead(found.containers, found.entry.dated_ms)
    if assumed:
        relocate(context, item, assumed, target)
    else:
        move_to(context, item, target, shipment=None if found.containers else found.shipment)
    if context.rule.effect == "pack" and found.containers[:1] == (context.borrowed,):
        # The item may have left before the container's trip to a ward (`refills.recount_uses`).
        ITEM.put(context.state, item, entry=replace(context.known(item), uses=found.entry.uses))
    return SettledEntry(item, found.custodian, found.shipment, found.entry.packed, is_ended)


def _keep_sale(context: EventContext, item: str, source: Place, target: Place) -> None:
    """Keeps a customer listed for an item that it did get, and that has come back. The same applies
    if the seller had received the item, and only another member says that it was outside."""
    sale = source.ending if source.status == "exported" else None
    if sale is not None and not (target.ending and target.ending.number == sale.number):
        last, _ = context.timeline.locate(item, sale.at_ms)
        is_received = last and last.is_receipt and last.member == sale.member
        is_disputed = is_received and sale.member != context.organization
        if is_disputed or (last and last.number == sale.number):
            context.tally(item, context.known(item), context.handed[sale])


def _left_behind(context: EventContext, item: str) -> Place | None:
    """Returns where an ended item is, if that rests on an assumption: that its tote came back
    empty, or that it was outside the container that was ended with it."""
    entry, before = context.known(item), context.timeline_before
    is_skipped = item in context.passed or context.timeline.is_listing(item, context.number)
    if entry.history.events[-1] == context.number and not is_skipped:
        return None  # The event itself has ended the item.
    start, later = before.since_applied(item)
    for move in (start, *later) if start is not None and start.status == "active" else ():
        last, around = before.follow(move, context.now_ms)
        is_left = move.container is not None and not around
        if is_left and last and (last.member, last.status) == (entry.custodian, entry.status):
            return _place_after(last)
    carried = context.timeline.carried(item, -1)
    moves = (*carried, *context.timeline.after(item, -1))
    if start and start.container and all(it.status == "active" for it in moves):
        return _left_at_ending(context, item, start.container)
    endings = [it for it in moves if (it.member, it.status) == (entry.custodian, entry.status)]
    course = course_of(context, item) if endings and max(endings) in carried else None
    # A gap in the history must not bring the item back to where it was before its packing.
    is_followed = course and (course.end.container or course.end > max(endings))
    return _place_after(max(endings)) if is_followed else None


def _kept_on_ward(context: EventContext, item: str) -> Place | None:
    """Returns the place of a ward's pack whose write-off has yet to take effect. The place has no
    `ending`, because recalls must go on listing the pack with its dispensing."""
    entry = context.known(item)
    if entry.status != "dispensed" or entry.contains or not (course := course_of(context, item)):
        return None
    is_overdue = course.end.rule.is_write_off and not course.end.is_applied
    return Place(entry.custodian, status="dispensed") if is_overdue else None


def _left_at_ending(context: EventContext, item: str, container: str) -> Place | None:
    """Returns where a late emptying has left an item that a member received beside a `container`
    which it has ended since, once the item's history shows that it came by itself."""
    entry, course = context.known(item), course_of(context, item)
    ending, _ = context.timeline.locate(container, context.now_ms)
    if not (ending and course and course.end.is_receipt and course.end.member == ending.member):
        return None
    is_there = (ending.member, ending.status) == (entry.custodian, entry.status)
    return _place_after(ending) if is_there else None


def _place_after(ending: Move) -> Place:
    is_listed = ending.status in HANDED_OVER
    return Place(ending.member, status=ending.status, ending=ending if is_listed else None)


def _destination(context: EventContext, item: str) -> Place | None:
    """Returns where an item belongs, or None if it can stay where it is."""
    course, found = course_of(context, item), custody(context, item)
    if course is None or (not found.containers and _is_misdated(context, course.start)):
        return None
    if course.end.rule.is_ward_dose and not found.containers:
        ward, _ = context.timeline.locate(item, course.end.at_ms)
        if ward and ward.status == "dispensed":
            # The dispensing's own recall entry has the pack already (`Late.add_absent`).
            is_own = ward.number == context.number
            return _place_after(ward)._replace(ending=None if is_own else ward)
    last, containers = context.timeline.follow(course.end, context.now_ms)
    if containers:
        name = containers[0]
        # Shipping the container must not pass a used pack on as new.
        is_used = found.entry.uses and (
            found.entry.uses > custody(context, name).outer.uses
            or context.timeline.uses(item, course.end.at_ms)
        )
        stays = found.containers[:1] == (name,) or is_used
        return None if stays else place_in(context, packed_in(context, name))
    if last is None:
        return None
    if last.at_ms > found.entry.dated_ms:  # An event before its container's emptying is late.
        ITEM.put(context.state, item, entry=replace(found.entry, dated_ms=last.at_ms))
    if last.status != "active":
        is_overdue = last.rule.is_write_off and not last.is_applied
        was_inside = course.end.container or context.timeline.seemed_inside(item, last.number)
        return _place_after(last) if was_inside or is_overdue else None
    return _loose_destination(context, item, course, last)


def _loose_destination(
    context: EventContext, item: str, course: Course, last: Move
) -> Place | None:
    """Returns the destination of an item that the move `last` leaves in no container."""
    found = custody(context, item)
    receipts = context.container(item).receipts if last.effect == "ship" else ()
    arrivals = (it for it in receipts if it.member == last.holder and it.at_ms > last.at_ms)
    has_arrived = any(not _is_withdrawn(context, item, it) for it in arrivals)
    # A container was assumed to come back with its last pack, but had more, or had not left yet.
    is_back = last.effect == "ship" and holder_of(context, found) != last.holder
    is_refuted = is_back and (
        context.container(item).children or not context.timeline.openings(item, last.at_ms)
    )
    # A repeated shipping that has taken effect keeps its implied receipt, like any other.
    is_delivered = last.effect == "ship" and found.custodian == last.holder and not found.containers
    is_done = last == course.start or (is_delivered and _is_carried_out(context, last.number, item))
    if is_done and not (has_arrived or is_refuted or _is_unreceived(context, item)):
        return None
    if last.effect == "ship" and not has_arrived:
        is_there = found.shipment and not found.containers and _is_reflected(context, item, last)
        if is_there and found.shipment != last.number:
            # What seemed to repeat a shipping is a new one if the item had come back in between.
            before, _ = context.timeline.locate(item, last.at_ms - 1)
            is_there = not (before and before > course.start and before.allows(last))
        return None if is_there else place_underway(context, last)
    is_there = (found.custodian, found.shipment, found.containers) == (last.holder, None, ())
    return None if is_there and found.status == "active" else Place(last.holder)


def _is_withdrawn(context: EventContext, container: str, receipt: Receipt) -> bool:
    """Returns True if a `receipt` of a container's contents named the container too, and has been
    reversed."""
    events = _events_of(context, container)
    return any(it.error and Receipt(ms, it.organization) == receipt for ms, _, it in events)


def _is_unreceived(context: EventContext, item: str) -> bool:
    """Returns True if an item's last shipment was closed by a second scan from an earlier trip, or
    by an earlier event that only seemed to take the last of its contents."""
    start, _ = context.timeline.since_applied(item)
    if start is None or start.effect != "ship":
        return False
    scans = (it for it in context.timeline.after(item, -1) if it.is_rescan and it < start)
    events = filter(None, (EVENT.get(context.state, it.number) for it in scans))
    is_opened = any(it.number > start.number for it in context.timeline.openings(item, -1))
    has_more = context.container(item).children and not DRAWN.get(context.state, item)
    is_closed = (is_opened and has_more) or start.number in (it.shipment for it in events)
    # Unless the item came back in between, its sender may have postdated the shipping.
    before, _ = context.timeline.locate(item, start.at_ms - 1)
    return bool(before and before.allows(start) and is_closed)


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
    stays if it, or a container that it is or was in, has had another event since. A repeat that has
    taken effect cannot be reversed then, like the event that it replaced."""
    is_last = cache(lambda item: _is_last(context, number, item))
    for _, was in list(context.state.scan(SETTLED.prefix_for(number), SETTLED)):
        if was.rearranged:
            raise Rejected("supply.not_undoable", "event")
        involved = [was.item, *custody(context, was.item).containers]
        if context.uses_up and involved[-1] != was.item and context.is_named(involved[-1]):
            context.unsettled[was.item] = None  # It first comes back from the ward on its pallet.
            continue
        if was.packed is not None:
            involved += (was.packed.container, *custody(context, was.packed.container).containers)
        # An item's history does not show that its container has been emptied or refilled.
        is_clear = all(map(is_last, filter(None, (*involved, context.action.parent))))
        if not is_clear and _is_carried_out(context, number, was.item):
            raise Rejected("supply.not_undoable", "event")
        if is_clear or all(is_untouched(context, number, each) for each in involved):
            entry = context.known(was.item)
            if entry.status != "active" and (context.rule.effect == "pack" or context.uses_up):
                # The late packing or dispensing has left the item with a customer or a ward.
                gone = Place(entry.custodian, status=entry.status)
                relocate(context, was.item, gone, Place(entry.custodian))
                if context.uses_up:  # The dose that took it out of its case may be reversed too.
                    context.unsettled[was.item] = None
            target = Place(was.custodian, was.shipment)
            target = place_in(context, was.packed) if was.packed else target
            move_to(context, was.item, target, shipment=None if was.packed else was.shipment)


def _is_carried_out(context: EventContext, number: int, item: str) -> bool:
    """Returns True if event `number` was only a repeat for `item`, but has moved it since."""
    remark = REMARK.get(context.state, number, item)
    return bool(remark and remark.kind == "repeated" and SETTLED.get(context.state, number, item))


def _is_last(context: EventContext, number: int, item: str) -> bool:
    """Returns True if `item` has had only the member's own repeats and reversed events since event
    `number`. Another member's reversed event counts, because a receipt that it implied stands."""
    later = list(islice(events_since(context, number, item), RECENT_EVENTS_MAX))
    if (opened := context.container(item).opened) > number:
        later.append(opened)
    for each in later:
        event, remark = EVENT.get(context.state, each), REMARK.get(context.state, each, item)
        if event and event.organization != context.organization:
            return False
        if event and is_effective(event) and not (remark and remark.kind == "repeated"):
            return False
    return len(later) < RECENT_EVENTS_MAX


def events_since(context: EventContext, number: int, item: str) -> Iterator[int]:
    """Yields the events of `item` that arrived after event `number`, which is being reversed. If
    the member has the item, this omits what others have merely added to its earlier history. A
    former holder could otherwise prevent the reversal with a flood of those."""
    state, member, entry = context.state, context.organization, item_of(context.state, item)
    assert state.history_meter is not None, "only events are reversed"
    history, is_ours = entry.history if entry else NO_HISTORY, None
    for each in numbers_between(state, item, history, number + 1, context.number - 1):
        event = EVENT.get(state, each)
        if event and event.organization != member and time_of(event) <= context.at_ms:
            if is_ours is None:
                is_ours = custody(context, item).custodian == member
            remark = REMARK.get(state, event.error or 0 if event.declares_error else each, item)
            if is_ours and is_moot(event, remark):
                state.history_meter.spend(1)
                continue
        yield each


def is_moot(event: EventEntry, remark: RemarkEntry | None) -> bool:
    """Returns True if an event has left the item with this `remark` where it was."""
    if remark and remark.is_late_making:
        return True
    kind = remark.kind if remark else None
    is_report = not is_ending(event) or (event.late and rule_of(event).status == "decommissioned")
    return kind in {"repeated", "passed", "stocked"} or (kind == "held" and is_report)
