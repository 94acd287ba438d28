"""Connects the lot of a *kit*, a container with a GTIN, to the packs that came in it.

A recall of a kit's lot cannot cover the lots inside, which are also sold by themselves. It stops
their packs only until they are unpacked, because a recall may say to use the other components.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable
from functools import cache, partial
from itertools import islice, zip_longest
from typing import Final

from chain.errors import Rejected
from ledger.schema.goods import NEVER
from ledger.supply.custody import Custody, item_of, origin_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.naming import ANY_GOODS, gtin_of, is_same_trade_item
from ledger.supply.outcomes import next_outcome, packed_lot
from ledger.supply.timeline import Timeline

_KITS_MAX: Final = 16
"""How many kits are followed for one item."""
_LOTS_MAX: Final = 64
"""The most kit lots under which one event is listed."""
_READS_PER_ITEM: Final = 32
_Stay = tuple[str, int, int]
"""A kit, and the times at which an item entered and left it."""


def check_kits(context: EventContext, items: Iterable[Custody]) -> None:
    """Rejects an event that uses or sells one of `items` out of a kit whose lot is on hold."""
    may_be_held = context.ships_held if context.rule.effect == "ship" else context.rule.held
    kits = {it.item: found for it in items if (found := list(filter(gtin_of, it.containers)))}

    def check(item: str) -> None:
        for kit in map(context.known, kits.get(item, ())):
            context.check_class(kit.lot, origin=origin_of(kit) or None, may_expire=False)

    if may_be_held or not kits:
        return
    if context.action.parent is None:
        context.each(context.action.items, "items", check)
    else:
        context.at("parent", check, context.action.parent)


def kits_of(context: EventContext) -> dict[str, list[str]]:
    """Lists the event's packs under the lots of the kits that they have been in, or `ANY_GOODS` if
    that takes too much work. This must never reject the event, or an earlier holder could keep a
    patient out of all recalls by giving a pack a long history."""
    state, found = context.state, defaultdict[str, list[str]](list)
    lot_of = cache(lambda item: entry.lot if (entry := item_of(state, item)) else "")
    was_packed = cache(lambda lot: next_outcome(state, packed_lot(lot)) is not None)
    # Few lots have been in a kit, so most events need not read any history.
    packs = filter(gtin_of, dict.fromkeys(context.named()))
    items = [it for it in packs if lot_of(it) and was_packed(lot_of(it))]
    timeline = Timeline(state, reads_max=_READS_PER_ITEM * (len(items) + 8), is_metered=False)
    stays = cache(partial(_stays, timeline))

    @cache
    def around(item: str, from_ms: int, until_ms: int) -> list[_Stay]:
        """Returns those parts of an item's stays that are within a period."""
        cut = ((kit, max(start, from_ms), min(end, until_ms)) for kit, start, end in stays(item))
        return [it for it in cut if it[1] <= it[2]]

    for item in items:
        kits = [(item, -1, NEVER)]
        try:
            for stay in islice(kits, _KITS_MAX + 1):  # The list grows as outer kits are found.
                kits += around(*stay)
        except Rejected:
            found[ANY_GOODS].append(item)
            continue
        # A recall covers the other packaging levels of a product anyway.
        lots = {lot_of(kit) for kit, _, _ in kits if not is_same_trade_item(kit, item)} - {""}
        is_cut = len(kits) > _KITS_MAX + 1 or len(lots | found.keys()) > _LOTS_MAX
        for lot in [ANY_GOODS] if is_cut else sorted(lots):
            found[lot].append(item)
    return found


def _stays(timeline: Timeline, item: str) -> list[_Stay]:
    """Returns the periods in which `item` was directly in a kit."""
    moves = [it for it in timeline.after(item, -1) if not (it.is_rescan or it.is_filling)]
    found = []
    for move, following in zip_longest(moves, moves[1:]):
        if (kit := move.container) and gtin_of(kit):
            emptyings = timeline.emptyings(kit)
            ends = filter(None, [following, *emptyings[bisect_right(emptyings, move) :][:1]])
            found.append((kit, move.at_ms, min((it.at_ms for it in ends), default=NEVER)))
    return found
