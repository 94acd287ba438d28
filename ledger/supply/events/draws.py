"""Takes back the ledger's guesses about where goods without serial numbers came from.

If an event needs more than the unpacked stock, the ledger *draws* on a container or a delivery
(`ledger.supply.events.implied`). A late event can show that the draw was not needed, or that its
container had already left.
"""

from msgspec.structs import replace

from ledger.schema.goods import HELD_BY_CUSTODIAN, ITEM
from ledger.schema.stock import DRAWN, DRAWS_MAX, Draw, DrawnEntry, Filling
from ledger.supply import cards
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds
from ledger.supply.events import fillings
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import return_implied


def note_draw(context: EventContext, lot: str, draw: Draw) -> None:
    """Remembers a draw by the event's member."""
    state, member = context.state, context.organization
    card = context.card(member, lot)
    context.cards[member, lot] = replace(card, draws=(*card.draws[1 - DRAWS_MAX :], draw))
    if draw.container is not None:
        for item in (draw.container, *custody(context, draw.container).containers):
            lots = (DRAWN.get(state, item) or DrawnEntry(())).lots
            if lot not in lots:
                DRAWN.put(state, item, entry=DrawnEntry((*lots[1 - DRAWS_MAX :], lot)))


def refill(context: EventContext, item: str) -> None:
    """Puts back what later events were assumed to have taken out of `item`, at any depth."""
    member, entry = context.organization, context.state.read(ITEM.key(item), ITEM)
    drawn = DRAWN.get(context.state, item) if entry and entry.contains else None
    for lot in drawn.lots if drawn and item not in context.skipped else ():
        for draw in context.card(member, lot).draws:
            if draw.container is not None and draw.at_ms > context.at_ms:
                found = custody(context, draw.container)
                place = found.outermost, found.custodian, found.shipment, found.status
                if place == (item, member, None, "active"):
                    _put_back(context, member, lot, draw, draw.count)


def yield_to_unpacking(context: EventContext) -> None:
    """Puts back the earlier draws on a container that its late unpacking shows to be wrong."""
    member, container = context.organization, context.action.parent
    if context.rule.effect != "unpack" or container is None:
        return
    for quantity in context.action.quantities:
        lot, wanted = quantity.item_class, millionths(quantity.amount)
        card = context.card(member, lot)
        for draw in card.draws[::-1]:
            if draw.container == container and draw.at_ms <= context.at_ms < card.lines[-1].at_ms:
                short = wanted - fillings.level_at(context, container, lot)
                _put_back(context, member, lot, draw, short)


def put_back_spare(context: EventContext) -> None:
    """Puts back as much of each draw as the event has made unnecessary."""
    while context.drawing:
        (member, lot), _ = context.drawing.popitem()
        if class_holds(context.state, lot, member=member).bits & HELD_BY_CUSTODIAN:
            continue  # The goods would leave the member's quarantine.
        for draw in context.card(member, lot).draws[::-1]:
            _put_back(context, member, lot, draw, _spare(context, member, lot, draw))


def _spare(context: EventContext, member: str, lot: str, draw: Draw) -> int:
    assert context.state.meter is not None, "only events draw goods"
    card = context.card(member, lot)
    context.state.meter.spend(1 + len(card.lines) // 8)
    spare = cards.spare_since(context.state, member, lot, draw.at_ms)
    if draw.container is None:
        is_counted = any(it.counted is not None and it.at_ms >= draw.at_ms for it in card.lines)
        implied = sum([it.implied for it in card.lines if it.at_ms == draw.at_ms])
        return min(spare, implied, card.lost if is_counted else spare)
    if spare <= 0 or (found := custody(context, draw.container)).holds or found.status != "active":
        return 0
    lines = fillings.fillings_of(context, draw.container, lot)
    # A late unpacking may have left less in the container than was drawn.
    void = [it.change - it.wanted for it in lines if it.at_ms == draw.at_ms and it.wanted]
    return spare + sum(void)


def _put_back(context: EventContext, member: str, lot: str, draw: Draw, count: int) -> None:
    """Puts back up to `count` of a draw."""
    card, count = context.card(member, lot), min(count, draw.count)
    if count <= 0 or draw not in card.draws:
        return
    at, rest = card.draws.index(draw), replace(draw, count=draw.count - count)
    draws = (*card.draws[:at], *([rest] if rest.count else []), *card.draws[at + 1 :])
    context.cards[member, lot] = replace(card, draws=draws)
    if draw.container is None:
        return_implied(context, lot, replace(draw, count=count))
    else:
        fillings.change(context, draw.container, lot, Filling(draw.at_ms, member, count))
