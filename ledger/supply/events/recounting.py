"""Works out again which containers a stock count included, after events arrived out of order.

A late event books a container's move at its own time, or not at all if the container has come back
since. That is right for the present stock, but a count in between needs the true times. The
containers' histories have them, whatever the order of arrival. Where a limit stops that, the member
is asked to count again.
"""

from itertools import islice
from typing import Final

from ledger.schema.goods import ITEM
from ledger.schema.stock import COUNTED, FILLED, FILLINGS, CardLine, CountedEntry
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.cards import ask_for_count
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.fillings import fillings_of, is_forgotten, level_at
from ledger.supply.events.picking import custody
from ledger.supply.events.relocating import LOT_COST
from ledger.supply.tallies import Tally

CONTAINERS_MAX: Final = 1_024
"""Counts are not worked out again for a lot that has been in more containers than this."""
MOVED_MAX: Final = 128
"""Nor are they if more of those containers than this have had events since the count."""


def recount(context: EventContext) -> None:
    """Corrects the later counts that the event, which has been stored, may have affected."""
    cards = dict(context.recounts)
    handled = [(context.organization, [*context.named(), *context.unsettled])]
    for item in context.unsettled:
        later = context.timeline.after(item, context.at_ms) if context.known(item).contains else []
        handled += [(member, [item]) for member in dict.fromkeys(it.member for it in later)]
    for member, items in handled:
        counted = COUNTED.get(context.state, member) or CountedEntry(0)
        is_late = context.is_late or context.at_ms < counted.at_ms
        if is_late and any(_is_container(context, it) for it in items):
            COUNTED.put(context.state, member, entry=CountedEntry(counted.at_ms, context.now_ms))
        for item in dict.fromkeys(items) if counted.at_ms >= context.at_ms else ():
            cards |= {(member, lot): None for lot in lots_in(context, item)}
    for member, lot in cards:
        card = context.card(member, lot)
        if counts := [it.at_ms for it in card.lines if it.counted is not None]:
            date_containers(context, member, lot, counts[-1])
        elif (counted_ms := card.opening.counted_ms or 0) > context.at_ms:
            _give_up(context, member, lot, counted_ms)
    if context.cards:
        context.settle()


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
    inside = context.timeline.contents(item, context.at_ms)
    if inside is None:
        return [*lots, *Tally(context.container(item).contents).amounts]
    for inner in inside:
        lots += lots_in(context, inner, levels - 1)
    return lots


def date_containers(context: EventContext, member: str, lot: str, at_ms: int) -> None:
    """Makes a stock card show the amount that the member had in containers at `at_ms`."""
    assert context.state.meter is not None, "only events change counts"
    rows = list(islice(context.state.scan(FILLED.prefix_for(lot), FILLED), CONTAINERS_MAX + 1))
    context.state.meter.spend(LOT_COST * len(rows))
    moved = [it.container for _, it in rows if _has_changed(context, lot, it.container, at_ms)]
    if len(rows) > CONTAINERS_MAX or len(moved) > MOVED_MAX:
        _give_up(context, member, lot, at_ms)
        return
    error = sum([it.packed for it in context.card(member, lot).lines if it.at_ms > at_ms])
    for item in moved:
        gain = _gain_since(context, member, lot, item, at_ms)
        if gain is None:
            _give_up(context, member, lot, at_ms)
            return
        error -= gain
    if rows and error:
        context.note(member, lot, CardLine(at_ms, error, packed=error))
        context.note(member, lot, CardLine(at_ms + 1, -error, packed=-error))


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
    last, around = context.timeline.locate(item, at_ms)
    if last is None:
        return None if then else now * has
    had = last.holder == member and last.status == "active"
    if had and last.effect == "ship":
        # The member may have opened or stored the delivery without reporting its receipt.
        signs = [it.at_ms for it in fillings_of(context, item, lot) if it.member == member]
        openings = sorted(context.timeline.openings(item, last.at_ms), key=lambda it: it.number)
        signs += [it.at_ms for it in openings[:1]]  # The others found it there already.
        had = any(last.at_ms <= it <= at_ms for it in signs) or any(
            context.timeline.is_stored(it, member, last.at_ms, at_ms) for it in (item, *around)
        )
    return now * has - then * had
