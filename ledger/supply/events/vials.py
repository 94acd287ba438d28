"""Lets a vial have several uses, until what is left of it is written off.

A vial that has been an ingredient has left the stock as `consumed`, in whatever order its events
arrive. Its partial doses and the write-off of its remainder only join its history.
"""

from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import IMPLIED, ITEM, REMARK, ImpliedEntry, RemarkEntry
from ledger.schema.supply_fields import Status
from ledger.supply.custody import custody_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.late.relocating import Place, relocate
from ledger.supply.timeline import LATE_MS, Move

_OPEN_VIAL_MS: Final = 28 * DAY_MS
"""How long an opened multiple-dose vial may be used (USP <797>). A later use suggests a clone."""


def is_ward_pack(context: EventContext, item: str) -> bool:
    """Returns True for a pack on one of the member's wards, packed or not."""
    found = custody_of(context.state, item)
    is_own = found and found.entry.lot and found.custodian == context.organization
    return bool(found and is_own and found.status == "dispensed")


def is_fresh(context: EventContext, vial: str) -> bool:
    """Returns True if the event is close enough to an open vial's first use to share it."""
    return abs(context.at_ms - context.known(vial).dated_ms) <= _OPEN_VIAL_MS


def endings_of(context: EventContext, vial: str) -> list[Move]:
    """Returns the events that have written off the remainder of an open vial."""
    moves = context.timeline.after(vial, -1) if context.is_open(vial) else []
    # An earlier write-off was followed by a return.
    since_return = takewhile(lambda it: not it.is_return, reversed(moves))
    return sorted(it for it in since_return if it.rule.is_write_off and not it.is_applied)


def has_remainder(context: EventContext, vial: str) -> bool:
    """Returns True if an open vial had not been written off at the event's time."""
    return all(
        context.at_ms < it.at_ms and context.now_ms <= it.recorded_ms + LATE_MS
        for it in endings_of(context, vial)
    )


def takes_remainder(context: EventContext, item: str) -> bool:
    """Returns True if the event gives a dose from an open vial, or writes off its remainder."""
    if not context.is_open(item) or context.container(item).contents:
        return False
    moves = context.timeline.after(item, -1)
    was_open = any(it.effect == "transform" and it.at_ms <= context.at_ms for it in moves)
    was_open = was_open or context.timeline.is_cut(item)  # Its first use may be out of sight.
    is_usable = is_fresh(context, item) and has_remainder(context, item)
    return was_open and (context.rule.is_write_off or is_usable)


def reopen(context: EventContext, vial: str) -> None:
    """Restores the status that a vial had at the time of its late first use. Its later events then
    concern its remainder."""
    context.is_late = True
    endings = [it for it in context.timeline.after(vial, context.at_ms) if it.rule.is_write_off]
    if endings:
        last, _ = context.timeline.locate(vial, context.at_ms)
        _move(context, vial, last.status if last and last.is_applied else "active")
    for each in endings:
        IMPLIED.put(context.state, each.number, vial, entry=ImpliedEntry(None, 0))
        REMARK.put(context.state, each.number, vial, entry=RemarkEntry("passed"))
    context.timeline.forget(vial)


def resumed(context: EventContext, pack: str) -> list[Move]:
    """Returns the moves that decide the status of a pack once its compounding or destruction is
    reversed. The event itself stores just one previous status for all of its items."""
    rule = context.rule
    if rule.status not in {"consumed", "destroyed"} or context.own_status(pack) != rule.status:
        return []
    if rule.effect == "transform" and (endings := endings_of(context, pack)):
        return endings
    moves = [it for it in context.timeline.after(pack, -1) if it.effect != "use"]
    if not moves or any(it.is_applied and it.number > moves[-1].number for it in moves):
        return []  # The ledger applied these out of order, assuming that a clock was wrong.
    last = moves[-1]
    is_ending = last.effect == "finish" and last.status in rule.before
    decides = is_ending or (last.is_return and not last.is_applied)
    return [last] if decides and last.member == context.organization else []


def resume(context: EventContext, pack: str, moves: list[Move]) -> None:
    """Gives a pack the status of its `resumed` moves, and lets the first such event be reversed."""
    if not moves or context.known(pack).status == context.rule.status:
        return  # The event was only a repeat, or the vial has other uses.
    last = max(moves, key=lambda it: (it.status == "destroyed", it))
    if last.effect == "finish" and not last.is_applied:
        number = min(it.number for it in moves if it.status == last.status)
        IMPLIED.put(context.state, number, pack, entry=None)
        REMARK.put(context.state, number, pack, entry=None)
    if context.known(pack).status != last.status:
        _move(context, pack, last.status)
    entry = context.known(pack)
    # The pack no longer has to count as used, because it is back on the ward.
    uses = max(entry.uses - (last.status == "dispensed"), 0)
    dated_ms = max(entry.dated_ms, last.at_ms)
    ITEM.put(context.state, pack, entry=replace(entry, dated_ms=dated_ms, uses=uses))


def _move(context: EventContext, vial: str, status: Status) -> None:
    """Gives one of the member's vials another `status`."""
    member, entry = context.organization, context.known(vial)
    relocate(context, vial, Place(member, status=entry.status), Place(member, status=status))
    # The vial cannot be used again either way, so the change needs no alert.
    change = (status == "destroyed") - (entry.status == "destroyed")
    context.revived[member].count(entry.lot, change)
