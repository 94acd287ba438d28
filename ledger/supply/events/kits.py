"""Connects the lot of a *kit*, a container with a GTIN, to the packs that came in it.

A recall of a kit's lot cannot cover the lots inside, which are also sold by themselves. It stops
their packs only until they are unpacked, because a recall may say to use the other components.
"""

from collections.abc import Iterable, Iterator
from functools import cache

from ledger.supply.custody import Custody, gtin_of, item_of, origin_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.naming import is_same_trade_item
from ledger.supply.outcomes import is_linked, next_outcome, packed_lot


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


def kit_lots_of(context: EventContext) -> Iterator[str]:
    """Yields the lots of the kits that the event's items have been in, unless a recall of those
    lots reaches the items anyway."""
    state = context.state
    was_packed = cache(lambda lot: next_outcome(state, packed_lot(lot)) is not None)
    seen = set[tuple[str, str]]()
    lots = {it: entry.lot for it in context.named() if (entry := item_of(state, it))}
    # Few lots have been in a kit, so most events need not read any history.
    waiting = [(item, lot) for item, lot in lots.items() if lot and was_packed(lot)]
    for item, lot in waiting:
        for kit in (it.container for it in context.timeline.after(item, -1) if it.container):
            entry = item_of(state, kit) if gtin_of(kit) and (kit, lot) not in seen else None
            if entry and entry.lot:
                seen.add((kit, lot))
                waiting.append((kit, lot))
                if not (is_same_trade_item(entry.lot, lot) or is_linked(state, entry.lot, lot)):
                    yield entry.lot
