"""Works out again which containers a stock count included, after events arrived out of order.

A late event books a container's move at its own time, or not at all if the container has come back
since. That is right for the present stock, but a count in between needs the true times. The
containers' histories have them, whatever the order of arrival. Where a limit stops that, the member
is asked to count again.
"""

from itertools import islice
from typing import Final

from ledger.schema.goods import ITEM
from ledger.schema.stock import (
    COUNTED,
    DRAWN,
    FILLED,
    FILLINGS,
    FOUND,
    CardLine,
    CountedEntry,
    DrawnEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.holdings import ask_for_count
from ledger.supply.late.fillings import fillings_of, is_forgotten, level_at, review_holders
from ledger.supply.late.relocating import LOT_COST
from ledger.supply.tallies import Tally

CONTAINERS_MAX: Final = 1_024
"""Counts are not worked out again for a lot that has been in more containers than this."""
MOVED_MAX: Final = 128
"""Nor are they if more of those containers than this have had events since the count."""
_READS_MAX: Final = 2 * CONTAINERS_MAX
"""Once this many containers have been read for a card's counts, its earlier counts are left."""


def review_moved(context: EventContext) -> None:
    """Has the cards reviewed on which the stored event may have put containers out of order."""
    if not context.action.binding:
        return
    counted = COUNTED.get(context.state, context.organization) or CountedEntry(0)
    is_late = context.is_late or context.at_ms < counted.at_ms
    containers = (it for it in context.named() if _is_container(context, it))
    named = [it for it in containers if is_late or context.at_ms < context.container(it).ahead_ms]
    for item in dict.fromkeys([*named, *context.unsettled]):
        if lots := lots_in(context, item):
            review_holders(context, item, lots, context.at_ms - 1)


def recount(context: EventContext, member: str, lot: str, since_ms: int) -> None:
    """Corrects a member's counts of a lot from `since_ms` on."""
    card = context.card(member, lot)
    counts = [it.at_ms for it in card.lines if it.counted is not None and it.at_ms >= since_ms]
    reads = 0
    for at_ms in counts[::-1]:
        if reads >= _READS_MAX:
            _give_up(context, member, lot, counts[-1])
            break
        reads += date_containers(context, member, lot, at_ms)
    if not counts and (counted_ms := card.opening.counted_ms or 0) > since_ms:
        _give_up(context, member, lot, counted_ms)
    if context.cards:
        context.settle(is_correction=True)


def _is_container(context: EventContext, item: str) -> bool:
    entry = ITEM.get(context.state, item)
    return entry is not None and entry.contains


def lots_in(context: EventContext, item: str, levels: int = NESTED_LEVELS_MAX) -> list[str]:
    """Returns the lots of which `item` may have held an amount at the time of the event."""
    if not (levels and _is_container(context, item)):
        return []
    assert context.state.meter is not None, "only events change counts"
    lots, prefix = [], FILLINGS.prefix_for(item)
    for key, _ in context.state.scan(prefix, FILLINGS):
        context.state.meter.spend(1)
        lots.append(key[len(prefix) :].decode())
    inside = context.timeline.contents(item, context.at_ms, lambda it: it.contains)
    if inside is None:
        inside = context.timeline.packed_before(item, context.at_ms)
    for inner in inside:
        lots += lots_in(context, inner, levels - 1)
    return lots


def containers_of(context: EventContext, lot: str) -> list[str]:
    """Returns the containers that have ever held a lot, up to one more than `CONTAINERS_MAX`."""
    assert context.state.meter is not None, "only events search containers"
    rows = list(islice(context.state.scan(FILLED.prefix_for(lot), FILLED), CONTAINERS_MAX + 1))
    context.state.meter.spend(LOT_COST * len(rows))
    return [it.container for _, it in rows]


def date_containers(context: EventContext, member: str, lot: str, at_ms: int) -> int:
    """Makes a stock card show the amount that the member had in containers at `at_ms`. Returns the
    number of containers read."""
    rows = containers_of(context, lot)
    moved = [it for it in rows if _has_changed(context, lot, it, at_ms)]
    if len(rows) > CONTAINERS_MAX or len(moved) > MOVED_MAX:
        _give_up(context, member, lot, at_ms)
        return len(rows)
    error = sum([it.packed for it in context.card(member, lot).lines if it.at_ms > at_ms])
    for item in moved:
        gain = _gain_since(context, member, lot, item, at_ms)
        if gain is None:
            _give_up(context, member, lot, at_ms)
            return len(rows)
        error -= gain
    if rows and error:
        context.note(member, lot, CardLine(at_ms, error, packed=error))
        context.note(member, lot, CardLine(at_ms + 1, -error, packed=-error))
    return len(rows)


def _give_up(context: EventContext, member: str, lot: str, at_ms: int) -> None:
    """Asks for a new count, unless the card has the true times of the containers' moves since."""
    counted = COUNTED.get(context.state, member) or CountedEntry(0)
    is_guessed = any(it.carried for it in context.card(member, lot).lines if it.at_ms > at_ms)
    if is_guessed or counted.late_ms > at_ms:
        ask_for_count(context.state, member, lot, at_ms)


def _has_changed(context: EventContext, lot: str, item: str, at_ms: int) -> bool:
    """Returns True if the amount of a lot in `item` may have changed or moved after `at_ms`."""
    now = Tally(context.container(item).loose).amounts.get(lot, 0)
    if now != level_at(context, item, lot, at_ms) or is_forgotten(context, item, lot, at_ms):
        return True
    chain = (item, *custody(context, item).containers) if now else ()
    return any(context.known(it).dated_ms > at_ms for it in chain)


def _gain_since(context: EventContext, member: str, lot: str, item: str, at_ms: int) -> int | None:
    """Returns how many millionths more the member has in the container `item` than at `at_ms`, or
    None if the container's history does not reach back that far."""
    if is_forgotten(context, item, lot, at_ms):
        return None
    now = Tally(context.container(item).loose).amounts.get(lot, 0)
    then = level_at(context, item, lot, at_ms)
    found = custody(context, item)
    has = (found.custodian, found.shipment, found.status) == (member, None, "active")
    had = had_in_stock(context, member, item, at_ms)
    return None if had is None and then else now * has - then * bool(had)


def had_in_stock(context: EventContext, member: str, item: str, at_ms: int) -> bool | None:
    """Returns True if a count at `at_ms` included a container, or None if that is unknown."""
    last, around = context.timeline.locate(item, at_ms)
    if last is None:
        return None
    had = last.holder == member and last.status == "active"
    if had and last.effect == "ship":
        found = (FOUND.get(context.state, last.number, it) for it in (item, *around))
        if any(it and it.at_ms <= at_ms for it in found):
            return True
        return _was_opened(context, member, item, last.at_ms, at_ms) or any(
            context.timeline.is_stored(it, member, last.at_ms, at_ms) for it in (item, *around)
        )
    return had


def _was_opened(context: EventContext, member: str, item: str, from_ms: int, at_ms: int) -> bool:
    """Returns True if the member took goods out of a delivery between two times. An implied opening
    alone does not show that, because its draw may have been put back."""
    timeline = context.timeline
    for lot in (DRAWN.get(context.state, item) or DrawnEntry(())).lots:
        lines = fillings_of(context, item, lot)
        if any(it.member == member and from_ms <= it.at_ms < at_ms for it in lines):
            return True
    if all(it.at_ms > at_ms for it in timeline.openings(item, from_ms)):
        return False
    shipped = timeline.contents(item, from_ms)
    return shipped is None or shipped != timeline.contents(item, at_ms)
