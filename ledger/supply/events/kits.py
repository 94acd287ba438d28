"""Connects the lot of a *kit*, a container with a GTIN, to the packs that came in it.

A recall of a kit's lot cannot cover the lots inside, which are also sold by themselves. It stops
their packs only until they are unpacked, because a recall may say to use the other components.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import islice, zip_longest
from typing import Final

from chain.errors import Rejected
from ledger.schema.goods import NEVER
from ledger.supply.custody import Custody, gtin_of, item_of, origin_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.naming import ANY_GOODS
from ledger.supply.outcomes import next_outcome, packed_lot
from ledger.supply.timeline import Timeline

_KITS_MAX: Final = 16
"""How many kits are followed for one item."""
_LOTS_MAX: Final = 64
"""Under how many lots of kits one event is listed."""
_READS_PER_ITEM: Final = 32


def check_kits(context: EventContext, items: Iterable[Custody]) -> None:
    """Rejects an event that uses or sells one of `items` out of a kit whose lot is on hold."""
    may_be_held = context.ships_held if context.rule.effect == "ship" else context.rule.held
    kits = {it.item: found for it in items if (found := list(filter(gtin_of, it.containers)))}

    def check(item: str) -> None:
        for kit in map(context.known, kits.get(item, ())):
            context.check_class(kit.lot, origin=origin_of(kit) or None, is_around=True)

    if may_be_held or not kits:
        return
    if context.action.parent is None:
        context.each(context.action.items, "items", check)
    else:
        context.at("parent", check, context.action.parent)


def kits_of(context: EventContext) -> Counter[str]:
    """Counts the event's items by the lots of the kits that they have been in, or as `ANY_GOODS` if
    that takes too much work. This must never reject the event, or an earlier holder could keep a
    patient out of all recalls by giving a pack a long history."""
    state, found = context.state, Counter[str]()
    was_packed = cache(lambda lot: next_outcome(state, packed_lot(lot)) is not None)
    # Few lots have been in a kit, so most events need not read any history.
    entries = ((it, item_of(state, it)) for it in dict.fromkeys(context.named()) if gtin_of(it))
    items = [item for item, entry in entries if entry and entry.lot and was_packed(entry.lot)]
    timeline = Timeline(state, reads_max=_READS_PER_ITEM * (len(items) + 8), is_metered=False)
    for item in items:
        try:
            kits = list(islice(_kits(timeline, item, -1, NEVER), _KITS_MAX + 1))
        except Rejected:
            kits = None
        lots = {it.lot for it in map(context.known, kits or ()) if it.lot}
        if kits is None or len(kits) > _KITS_MAX or len(lots | found.keys()) > _LOTS_MAX:
            lots = {ANY_GOODS}
        found.update(sorted(lots))
    return found


def _kits(timeline: Timeline, item: str, from_ms: int, until_ms: int) -> Iterator[str]:
    """Yields the kits that were around `item` at some time in a period."""
    moves = [it for it in timeline.after(item, -1) if not (it.is_rescan or it.is_filling)]
    for move, following in zip_longest(moves, moves[1:]):
        if (kit := move.container) and gtin_of(kit) and move.at_ms <= until_ms:
            ends = [
                *filter(None, [following]),
                *(it for it in timeline.emptyings(kit) if it > move),
            ]
            if (left_ms := min([until_ms, *(it.at_ms for it in ends)])) >= from_ms:
                yield kit
                yield from _kits(timeline, kit, max(from_ms, move.at_ms), left_ms)
