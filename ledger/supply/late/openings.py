"""Decides whether a case stayed on its pallet.

Taking goods out of a case implies its *opening*, which takes it off its pallet. That guess depends
on what the ledger knew when the pick arrived, so a late event has it made again from the histories.
"""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import EVENT, IMPLIED, ITEM, REMARK, RemarkEntry
from ledger.schema.stock import DRAWN
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.picking import custody
from ledger.supply.histories import insert_event
from ledger.supply.late.handovers import add_contents
from ledger.supply.late.relocating import holder_of
from ledger.supply.tallies import Tally
from ledger.supply.timeline import HANDED_OVER, LATE_MS, READS_MAX, Move, Timeline

_READS_MAX: Final = READS_MAX * 3 // 4
"""When a search gives up. Rejecting a true event would be worse than keeping some guesses."""


def cases_of(context: EventContext) -> list[str]:
    """Returns the containers whose openings the stored event may have changed."""
    timeline, action, at_ms = context.timeline, context.action, context.at_ms
    named = list(context.named()) if action.binding and not action.vouched else []
    cases = [it for item in context.unsettled for it in timeline.locate(item, at_ms - 1)[1]]
    cases += (it for it in context.unsettled if timeline.openings(it, at_ms))
    # Goods may have left a case before its packing arrived.
    moved = (*context.unsettled, *(named if context.rule.effect == "pack" else ()))
    cases += (it for it in moved if context.container(it).ahead_ms > at_ms)
    if context.rule.effect == "pack":
        # Later picks are noted neither by a case that seemed to lack the item, nor by an empty one.
        cases += (it for item in context.passed for it in timeline.locate(item, at_ms)[1][:1])
        cases += (it for it in context.passed if context.container(it).generation)
    if (number := _reversed(context)) and context.rule.effect != "observe":
        picked = (IMPLIED.get(context.state, number, it) for it in named)
        for case in dict.fromkeys(it.packed.container for it in picked if it and it.packed):
            is_opened = REMARK.get(context.state, number, case) == RemarkEntry("unnamed")
            cases += (case, *(timeline.locate(case, at_ms)[1] if is_opened else ()))
    return list(dict.fromkeys(cases))


def _reversed(context: EventContext) -> int | None:
    """Returns the number of the event that the stored one reverses, if any."""
    event = EVENT.get(context.state, context.number) if context.action.declares_error else None
    return event.error if event else None


def correct_openings(context: EventContext, case: str) -> list[str]:
    """Retracts the openings of a case that nothing needs, and adds those that its picks lack.
    Returns the containers around it at the times that have changed."""
    timeline, changed = context.timeline, list[str]()
    if timeline.reads > _READS_MAX:
        _ask_for_check(context, case)
        return []
    for start, end in _stays(timeline, case, context.at_ms):
        openings = [it for it in timeline.openings(case, start.at_ms) if end is None or it < end]
        if any(it.at_ms <= context.at_ms for it in openings):
            continue  # The event cannot refute that.
        if (items := _handled(timeline, case, start.at_ms)) is None:
            _ask_for_check(context, case)
            continue
        exits = _exits(timeline, case, start.at_ms, end, items)
        pick = min((it for _, it in exits if _is_pick(timeline, case, it)), default=None)
        if pick is not None and all(pick[:2] < it[:2] for it in openings):
            changed += _add(context, case, pick, start.at_ms)
        if changed or case in context.unsettled:
            # A hold may have come from the pallet too.
            affected = (it for it in items if context.known(it).holds or is_overdue(context, it))
            context.unsettled |= dict.fromkeys(affected)
        for opening in openings:
            # A voided item was never in the shipment, so its sender has opened nothing for it.
            is_needed = any((it.effect, it.member) != ("void", opening.member) for _, it in exits)
            # The case's own voiding may have seemed to be a repeat, and cannot take it off again.
            is_voided = any(it.effect == "void" for it in timeline.after(case, opening.at_ms))
            if not (is_needed or is_voided or is_drawn(context, opening.member, case, start.at_ms)):
                changed += _retract(context, case, opening)
    return changed or _withdrawn_from(context, case)


def is_overdue(context: EventContext, item: str) -> bool:
    """Returns True if a later shipping or write-off of an item has not taken effect, because the
    item seemed to have left in a container."""
    later = context.timeline.after(item, context.at_ms)
    if any((it.effect == "ship" or it.rule.is_write_off) and not it.is_applied for it in later):
        return True
    return bool(context.timeline.deferrals(item, context.at_ms, context.now_ms))


def picked_cases(context: EventContext, pallet: str) -> list[str]:
    """Returns the cases on a pallet that comes back from the member's ward or customer, if their
    contents have had moves of their own since. No other return may move an opened case, or a
    member could take one from its partner by backdating that return."""
    last, _ = context.timeline.locate(pallet, context.at_ms - 1)
    is_back = last and last.member == context.organization and last.status in HANDED_OVER
    found = [pallet] if is_back else []
    for outer in found:
        if context.container(outer).levels > 1:
            inside = context.timeline.contents(outer, context.at_ms, lambda it: it.contains)
            ahead = (it for it in inside or () if context.container(it).ahead_ms > context.at_ms)
            found += [it for it in ahead if it not in found]
    return [it for it in found[1:] if custody(context, it).custodian == context.organization]


def _ask_for_check(context: EventContext, case: str) -> None:
    """Tells the event's member that a case may have left the pallet on which the ledger has it."""
    if (entry := ITEM.get(context.state, case)) and entry.packed:
        alert_corrected(context, context.organization, entry.packed.container, is_loss=False)


def _withdrawn_from(context: EventContext, case: str) -> list[str]:
    """Returns the containers that a case goes back into, because the event has reversed its
    opening. It stays out if it has had another event since."""
    state, timeline, at_ms = context.state, context.timeline, context.at_ms
    number = _reversed(context)
    if not number or REMARK.get(state, number, case) != RemarkEntry("unnamed"):
        return []
    _, around = timeline.locate(case, at_ms)
    # After a timely pick, the member has known that the pallet went on without the case.
    names = (case, *around) if IMPLIED.get(state, number, case) else (case,)
    is_left = any(timeline.after(it, at_ms) or timeline.is_observed(it, at_ms) for it in names)
    is_left = is_left or is_drawn(context, context.organization, case, at_ms)
    if is_left or not around or context.known(case).packed:
        return []
    add_contents(context, around[0], at_ms, [case], Tally())
    return around


def picks_from(timeline: Timeline, case: str) -> list[Move]:
    """Returns the moves that have opened a case by taking items out of it, or out of its cases."""
    return [
        move
        for start, end in _stays(timeline, case, 0)
        if (items := _handled(timeline, case, start.at_ms))
        for item, move in _exits(timeline, case, start.at_ms, end, items)
        if _is_pick(timeline, case, move) and _took_item(timeline, item, move, NESTED_LEVELS_MAX)
    ]


def _took_item(timeline: Timeline, item: str, move: Move, levels: int) -> bool:
    """Returns False if `move` has opened `item` only for a quantity. It follows that move alone,
    because searching each level's whole history would take exponential time."""
    if not (move.is_guess and levels):
        return not move.is_guess
    items = _handled(timeline, item, move.at_ms - 1) or []
    exits = _exits(timeline, item, move.at_ms - 1, None, items)
    return any(
        it.number == move.number and _took_item(timeline, inner, it, levels - 1)
        for inner, it in exits
    )


def _stays(timeline: Timeline, case: str, since_ms: int) -> Iterator[tuple[Move, Move | None]]:
    """Yields the moves that begin and end a case's stays in containers since a time."""
    moves = timeline.after(case, -1)
    for start, end in zip_longest(moves, moves[1:]):
        if (end is None or end.at_ms >= since_ms) and timeline.locate(case, start.at_ms)[1]:
            yield start, end


def _handled(timeline: Timeline, case: str, from_ms: int) -> list[str] | None:
    """Returns the items that a case had at `from_ms`, and that have had events since. Returns None
    if its contents are out of sight."""
    if timeline.reads > _READS_MAX:
        return None
    items = timeline.contents(
        case, from_ms, lambda it: it.dated_ms > from_ms and timeline.reads <= _READS_MAX
    )
    return None if timeline.reads > _READS_MAX else items


def _exits(
    timeline: Timeline, case: str, from_ms: int, end: Move | None, items: list[str]
) -> list[tuple[str, Move]]:
    """Returns those `items` that left a case between `from_ms` and the move `end`, each with its
    move."""
    exits = ((item, it) for item in items for it in _exit_of(timeline, item, case, from_ms))
    return [(item, it) for item, it in exits if end is None or it[:2] < end[:2]]


def _exit_of(timeline: Timeline, item: str, case: str, from_ms: int) -> Iterator[Move]:
    """Yields the move that took an item out of a case after `from_ms`, if that needed the case."""
    moves = [it for it in timeline.after(item, -1) if not it.is_rescan]
    packed_ms = max((it.at_ms for it in moves if it.at_ms <= from_ms), default=from_ms)
    later = [it for it in moves if it.at_ms > from_ms and it.container != case]
    first = min((*later, *timeline.openings(item, packed_ms)), default=None)
    if first is not None and first.at_ms > from_ms:
        last, _ = timeline.locate(case, first.at_ms - 1)
        # A pack that comes back alone, or that a ward uses, leaves its case where it was.
        is_gone = last and last.status != "active" and last.allows(first)
        if not (last and is_gone and (first.is_return or last.status in first.rule.before)):
            yield first


def is_drawn(context: EventContext, member: str, container: str, since_ms: int) -> bool:
    """Returns True if `member` seems to have taken a quantity from `container` since a time."""
    entry = DRAWN.get(context.state, container)
    cards = (context.card(member, lot) for lot in (entry.lots if entry else ()))
    return any(
        it.container == container and it.at_ms >= since_ms for card in cards for it in card.draws
    )


def _is_pick(timeline: Timeline, case: str, move: Move) -> bool:
    """Returns True if `move` would have opened a case, had all events arrived in order."""
    last, around = timeline.locate(case, move.at_ms - 1)
    is_at_hand = last is not None and (last.holder, last.status) == (move.member, "active")
    is_scan = move.rule.effect in {"receive", "accept", "void", "observe"}
    return bool(around) and is_at_hand and not is_scan


def _add(context: EventContext, case: str, pick: Move, from_ms: int) -> list[str]:
    """Adds a pick to the history of its case, which was packed at `from_ms`. Returns the containers
    that the case has left."""
    state, timeline, entry = context.state, context.timeline, context.known(case)
    remark = REMARK.get(state, pick.number, case)
    kind = remark.kind if remark else None
    is_in_reach = pick.number == context.number or not timeline.is_cut(case)
    if not is_in_reach:
        _ask_for_check(context, case)
    is_new = is_in_reach and kind in {None, "retracted", "borrowed"}
    is_closed = context.now_ms > pick.recorded_ms + LATE_MS
    if not is_new or is_closed or _is_seen(context, case, pick, from_ms):
        return []
    # An unpacking names the case, so it becomes a move of its own.
    remark = RemarkEntry("borrowed" if kind == "borrowed" else "unnamed")
    reinterpret(context, case, pick.number, remark)
    history = insert_event(state, case, entry.history, pick.number)
    dated_ms = max(entry.dated_ms, pick.at_ms)
    ITEM.put(state, case, entry=replace(entry, history=history, dated_ms=dated_ms))
    context.is_late = True
    _, around = timeline.locate(case, pick.at_ms - 1)
    context.note_ahead(around, pick.at_ms)
    return around


def _is_seen(context: EventContext, case: str, pick: Move, from_ms: int) -> bool:
    """Returns True if a case has been seen where its pallet went after a pick. It stays there, or a
    sender could take it back by backdating a pick."""
    timeline, at_ms = context.timeline, pick.at_ms
    if max(context.known(case).dated_ms, context.container(case).scanned_ms) <= at_ms:
        return False
    later = [*timeline.after(case, at_ms), *timeline.openings(case, at_ms)]
    first = min(later, default=None)
    if first and first.member == pick.member and first.is_receipt:
        return not first.is_applied
    if first is None or first.member == pick.member:
        # Another member's scan still counts, unless the picker has since shipped the case itself.
        is_kept = all(it.holder == pick.member and not it.is_applied for it in later)
        has_left = is_kept and holder_of(context, custody(context, case)) != pick.member
        return has_left and _is_seen_by_others(context, case, pick, from_ms)
    # If the pallet does not explain a move of the case itself, the opening takes nothing back.
    last, _ = timeline.locate(case, first.at_ms - 1)
    has_moved = any(it.is_applied for it in timeline.after(case, at_ms))
    return not has_moved or last is None or last.allows(first)


def _is_seen_by_others(
    context: EventContext, case: str, pick: Move, from_ms: int, levels: int = NESTED_LEVELS_MAX
) -> bool:
    """Returns False if only the picking member has named a case or its contents since the pick.
    That includes its cases at `from_ms`, because those can have left received packs behind."""
    timeline, at_ms = context.timeline, pick.at_ms
    if not levels or timeline.reads > _READS_MAX:
        _ask_for_check(context, case)
        return True
    # A flood of events must not hide an item that the receiver has scanned.
    inside = timeline.contents(
        case, at_ms - 1, lambda it: it.contains or it.dated_ms > at_ms, with_unclear=True
    )
    is_nested = context.container(case).levels > 1
    cases = timeline.contents(case, from_ms, lambda it: it.contains) if is_nested else []
    if inside is None or cases is None:
        return True
    items = dict.fromkeys((*inside, *cases))
    if any(timeline.is_named_by_others(it, pick.member, at_ms) for it in (case, *items)):
        return True
    scanned = (it for it in items if context.container(it).scanned_ms > at_ms)
    return any(_is_seen_by_others(context, it, pick, from_ms, levels - 1) for it in scanned)


def _retract(context: EventContext, case: str, opening: Move) -> list[str]:
    """Takes back an opening. Returns the containers in which the case has stayed."""
    _, around = context.timeline.locate(case, opening.at_ms)
    if not around or context.now_ms > opening.recorded_ms + LATE_MS:
        return []
    reinterpret(context, case, opening.number, RemarkEntry("retracted"))
    add_contents(context, around[0], opening.at_ms, [case], Tally())
    return around


def reinterpret(context: EventContext, item: str, number: int, remark: RemarkEntry) -> None:
    """Changes what event `number` means for an item."""
    context.timeline_before.after(item, 0)  # That timeline must keep the old meaning.
    REMARK.put(context.state, number, item, entry=remark)
    context.timeline.forget(item)
