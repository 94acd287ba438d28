"""Lets a vial have several uses, until what is left of it is written off.

A vial that has been an ingredient has left the stock as `consumed`, in whatever order its events
arrive. Its partial doses, and the write-off of its rest, only join its history.
"""

from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import IMPLIED, ITEM, REMARK, ImpliedEntry, RemarkEntry
from ledger.schema.supply_fields import Status
from ledger.supply.events.event_context import EventContext
from ledger.supply.late.relocating import Place, relocate
from ledger.supply.timeline import LATE_MS, Move

_OPEN_VIAL_MS: Final = 28 * DAY_MS
"""How long an opened multiple-dose vial may be used (USP <797>). A later use suggests a clone."""


def is_fresh(context: EventContext, vial: str) -> bool:
    return abs(context.at_ms - context.known(vial).dated_ms) <= _OPEN_VIAL_MS


def endings_of(context: EventContext, vial: str) -> list[Move]:
    """Returns the events that have written off the rest of an open vial."""
    moves = context.timeline.after(vial, -1) if context.is_open(vial) else []
    # An earlier write-off was followed by a return.
    since_return = takewhile(lambda it: not it.is_return, reversed(moves))
    return sorted(it for it in since_return if it.rule.is_write_off and not it.is_applied)


def has_rest(context: EventContext, vial: str) -> bool:
    """Returns True if an open vial had not been written off at the event's time."""
    return all(
        context.at_ms < it.at_ms and context.now_ms <= it.recorded_ms + LATE_MS
        for it in endings_of(context, vial)
    )


def takes_rest(context: EventContext, item: str) -> bool:
    """Returns True if the event gives a dose from an open vial, or writes off its rest."""
    if not context.is_open(item) or context.container(item).contents:
        return False
    moves = context.timeline.after(item, -1)
    was_open = any(it.effect == "transform" and it.at_ms <= context.at_ms for it in moves)
    is_usable = is_fresh(context, item) and has_rest(context, item)
    return was_open and (context.rule.is_write_off or is_usable)


def reopen(context: EventContext, vial: str) -> None:
    """Takes a vial back into stock for its late first use. Later events then concern its rest."""
    context.is_late = True
    endings = [it for it in context.timeline.after(vial, context.at_ms) if it.rule.is_write_off]
    if endings:
        _move(context, vial, "active")
    for each in endings:
        IMPLIED.put(context.state, each.number, vial, entry=ImpliedEntry(None, 0))
        REMARK.put(context.state, each.number, vial, entry=RemarkEntry("passed"))
    context.timeline.forget(vial)


def close(context: EventContext, vial: str, endings: list[Move]) -> None:
    """Applies the `endings` of a vial's rest to the whole vial, which was never an ingredient."""
    alike = (it for it in endings if it.status == endings[-1].status)
    number = min(it.number for it in alike)
    IMPLIED.put(context.state, number, vial, entry=None)
    REMARK.put(context.state, number, vial, entry=None)
    _move(context, vial, endings[-1].status)
    entry = context.known(vial)
    dated_ms = max(entry.dated_ms, endings[-1].at_ms)
    ITEM.put(context.state, vial, entry=replace(entry, dated_ms=dated_ms))


def _move(context: EventContext, vial: str, status: Status) -> None:
    """Gives one of the member's vials another `status`."""
    member, entry = context.organization, context.known(vial)
    relocate(context, vial, Place(member, status=entry.status), Place(member, status=status))
    # The vial cannot be used again either way, so the change needs no alert.
    change = (status == "destroyed") - (entry.status == "destroyed")
    context.revived[member].count(entry.lot, change)
