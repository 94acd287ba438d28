"""Lets a vial have several uses, until what is left of it is written off.

A vial that has been an ingredient has left the stock as `consumed`, in whatever order its events
arrive. Its partial doses and the write-off of its remainder only join its history. So does the
write-off of an empty pack, which stays `administered`.
"""

from itertools import takewhile
from typing import Final

from chain.types import DAY_MS
from ledger.schema.goods import IMPLIED, REMARK, ImpliedEntry, RemarkEntry
from ledger.schema.supply_fields import Status
from ledger.supply.custody import custody_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.steps import USED
from ledger.supply.late.relocating import Place, relocate
from ledger.supply.timeline import LATE_MS, Move, events_of

_OPEN_VIAL_MS: Final = 28 * DAY_MS
"""How long an opened multiple-dose vial may be used (USP <797>). A later use suggests a clone."""
KEPT: Final[tuple[Status, ...]] = ("dispensed", "decommissioned")
"""The statuses of packs that have left the stock, but that their member may still have."""


def is_ward_pack(context: EventContext, item: str) -> bool:
    """Returns True for a pack on one of the member's wards, packed or not."""
    found = custody_of(context.state, item)
    is_own = found and found.entry.lot and found.custodian == context.organization
    return bool(found and is_own and found.status == "dispensed")


def is_kept(context: EventContext, item: str) -> bool:
    """Returns True for a pack that has left the member's stock, but can still be used or come back.
    The member can therefore report a problem with it."""
    status = context.own_status(item)
    return is_ward_pack(context, item) or status in {*KEPT, "consumed"}


def releases_kept_pack(context: EventContext, item: str) -> bool:
    """Returns True if the event releases such a pack, and only the member has reported it."""
    if context.verdict != "release" or not is_kept(context, item):
        return False
    events = events_of(context.state, item) or ()
    return bool(events) and all(
        it.organization == context.organization for it in events if it.reports_problem
    )


def is_fresh(context: EventContext, vial: str) -> bool:
    """Returns True if the event is close enough to an open vial's first use to share it."""
    return abs(context.at_ms - context.known(vial).dated_ms) <= _OPEN_VIAL_MS


def endings_of(context: EventContext, vial: str) -> list[Move]:
    """Returns the events that have written off what is left of a used vial."""
    moves = context.timeline.after(vial, -1) if context.own_status(vial) in USED else []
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
    """Returns True if the event gives a dose from an open vial, or writes off what is left of a
    used one."""
    if not context.rule.fits_after(context.own_status(item)) or context.container(item).contents:
        return False
    moves = context.timeline.after(item, -1)
    was_open = any(it.status in USED and it.at_ms <= context.at_ms for it in moves)
    was_open = was_open or context.timeline.is_cut(item)  # Its first use may be out of sight.
    is_usable = is_fresh(context, item) and has_remainder(context, item)
    return was_open and (context.rule.is_write_off or is_usable)


def is_first_use(context: EventContext, item: str) -> bool:
    """Returns True if a late use concerns a vial that has stayed with the member, and whose later
    events all concern what that use has left."""
    member, entry = context.organization, context.known(item)
    later = context.timeline.after(item, context.at_ms)
    is_vial = bool(entry.lot) and not (entry.packed or context.container(item).contents)
    fits = all(it.rule.fits_after(context.rule.status) for it in later)
    has_stayed = {entry.custodian, *(it.member for it in later)} == {member} and not entry.shipment
    statuses = [it.status for it in later if it.effect == "finish"] or ["active"]
    return is_vial and fits and has_stayed and bool(later) and entry.status in statuses


def reopen(context: EventContext, vial: str) -> None:
    """Restores the status that a vial had at the time of its late first use. Its later events then
    concern its remainder."""
    context.is_late = True
    endings = [it for it in context.timeline.after(vial, context.at_ms) if it.rule.is_write_off]
    if endings:
        last, _ = context.timeline.locate(vial, context.at_ms)
        set_status(context, vial, last.status if last and last.is_applied else "active")
    for each in endings:
        IMPLIED.put(context.state, each.number, vial, entry=ImpliedEntry(None, 0))
        REMARK.put(context.state, each.number, vial, entry=RemarkEntry("passed"))
    context.timeline.forget(vial)


def set_status(context: EventContext, vial: str, status: Status) -> None:
    """Gives one of the member's packs another `status`."""
    member, entry = context.organization, context.known(vial)
    relocate(context, vial, Place(member, status=entry.status), Place(member, status=status))
    # The member's own events explain the change, so it needs no alert.
    change = (status == "destroyed") - (entry.status == "destroyed")
    context.revived[member].count(entry.lot, change)
