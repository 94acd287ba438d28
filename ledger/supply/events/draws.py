"""Takes back the ledger's guesses about where goods without serial numbers came from.

If an event needs more than the unpacked stock, the ledger *draws* on a container or a delivery
(`ledger.supply.events.implied`). A late event can show that the draw was not needed, or that its
container had already left.
"""

from itertools import islice

from msgspec.structs import replace

from ledger.schema.goods import HELD_BY_CUSTODIAN, ITEM, REMARK, SHIPMENT, RemarkEntry
from ledger.schema.stock import DRAWN, DRAWS_MAX, Draw, DrawnEntry, Filling, Loan
from ledger.supply import cards
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds
from ledger.supply.events import fillings
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.receiving import return_implied
from ledger.supply.events.recounting import lots_in
from ledger.supply.events.relocating import Place, move_to, packed_in, place_in
from ledger.supply.holdings import free_at, loose_at
from ledger.supply.packed_amounts import containers_at, update_index
from ledger.supply.tallies import Tally
from ledger.supply.timeline import Move


def note_draw(context: EventContext, member: str, lot: str, draw: Draw) -> None:
    """Remembers a draw by a member."""
    state, card = context.state, context.card(member, lot)
    if card.draws[DRAWS_MAX - 1 :]:
        card = replace(card, forgotten_ms=max(card.forgotten_ms, card.draws[0].at_ms))
    context.cards[member, lot] = replace(card, draws=(*card.draws[1 - DRAWS_MAX :], draw))
    if draw.container is not None:
        for item in (draw.container, *custody(context, draw.container).containers):
            lots = (DRAWN.get(state, item) or DrawnEntry(())).lots
            if lot not in lots:
                DRAWN.put(state, item, entry=DrawnEntry((*lots[1 - DRAWS_MAX :], lot)))


def _drawn_lots(context: EventContext, item: str) -> list[str]:
    """Returns the lots that may have been drawn from `item`, at any depth."""
    lots = (DRAWN.get(context.state, item) or DrawnEntry(())).lots
    older = lots_in(context, item) if len(lots) == DRAWS_MAX else ()
    return list(dict.fromkeys([*lots, *older]))


def refill(context: EventContext, item: str) -> None:
    """Puts back what later events were assumed to have taken out of `item`, at any depth."""
    member, entry = context.organization, context.state.read(ITEM.key(item), ITEM)
    if not (entry and entry.contains) or item in context.skipped:
        return
    for lot in _drawn_lots(context, item):
        if context.card(member, lot).forgotten_ms > context.at_ms:
            for each in filter(None, (member, context.action.receiver)):
                cards.ask_for_count(context.state, each, lot, context.now_ms - 1)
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
    for lot in _drawn_lots(context, container):
        _yield_later(context, container, lot)
    for quantity in context.action.quantities:
        lot, wanted = quantity.item_class, millionths(quantity.amount)
        card = context.card(member, lot)
        for draw in card.draws[::-1]:
            if draw.container == container and draw.at_ms <= context.at_ms < card.lines[-1].at_ms:
                short = wanted - fillings.level_at(context, container, lot, context.at_ms)
                _put_back(context, member, lot, draw, short)


def _yield_later(context: EventContext, container: str, lot: str) -> None:
    """Puts back the later draws on a container that its late unpacking replaces."""
    action, member = context.action, context.organization
    if _has_held(context, member, lot):
        return
    left = sum([millionths(it.amount) for it in action.quantities if it.item_class == lot])
    if not (action.items or action.quantities):
        left = fillings.level_at(context, container, lot, context.at_ms)
    for draw in context.card(member, lot).draws:
        if draw.container == container and draw.at_ms > context.at_ms:
            _put_back(context, member, lot, draw, left)
            left -= draw.count


def _has_held(context: EventContext, member: str, lot: str) -> bool:
    """Returns True if a member has unpacked goods on hold, which a correction must not move."""
    return free_at(context.state, lot, member) < loose_at(context.state, lot, member)


def put_back_spare(context: EventContext) -> None:
    """Puts back as much of each draw as the event has made unnecessary."""
    while context.drawing:
        (member, lot), _ = context.drawing.popitem()
        if class_holds(context.state, lot, member=member).bits & HELD_BY_CUSTODIAN:
            continue  # The goods would leave the member's quarantine.
        for loan in () if _has_held(context, member, lot) else context.card(member, lot).loans:
            _draw_instead(context, member, lot, loan)
            spare = cards.spare_since(context.state, member, lot, loan.at_ms)
            fillings.repay(context, member, lot, loan, spare)
            context.settle()
        for draw in context.card(member, lot).draws[::-1]:
            _put_back(context, member, lot, draw, _spare(context, member, lot, draw))
        if (card := context.card(member, lot)).forgotten_ms > context.at_ms:
            since_ms = max(card.forgotten_ms, card.opening.at_ms + 1)
            if cards.spare_since(context.state, member, lot, since_ms) > 0:
                cards.ask_for_count(context.state, member, lot, context.now_ms - 1)


def _draw_instead(context: EventContext, member: str, lot: str, loan: Loan) -> None:
    """Draws what a member needs to repay a loan from containers that it had at the time."""
    update_index(context.state)
    found = list(islice(containers_at(context.state, lot, member), DRAWS_MAX + 1))
    for container, _ in found[:DRAWS_MAX]:
        last, _ = context.timeline.locate(container, loan.at_ms)
        spare = cards.spare_since(context.state, member, lot, loan.at_ms)
        if spare < 0 or last is None or last.holder != member or custody(context, container).holds:
            continue
        times = [max(it.at_ms, loan.at_ms) for it in fillings.fillings_of(context, container, lot)]
        levels = [fillings.level_at(context, container, lot, it) for it in (loan.at_ms, *times)]
        if (count := min(loan.count - spare, *levels)) > 0:
            note_draw(context, member, lot, Draw(loan.at_ms, count, container))
            fillings.change(context, container, lot, Filling(loan.at_ms, member, -count))
    if found[DRAWS_MAX:] and cards.spare_since(context.state, member, lot, loan.at_ms) < loan.count:
        for each in (member, loan.lender):
            cards.ask_for_count(context.state, each, lot, context.now_ms - 1)


def _spare(context: EventContext, member: str, lot: str, draw: Draw) -> int:
    assert context.state.meter is not None, "only events draw goods"
    card = context.card(member, lot)
    context.state.meter.spend(1 + len(card.lines) // 8)
    spare = cards.spare_since(context.state, member, lot, draw.at_ms)
    if draw.container is None:
        is_counted = any(it.counted is not None and it.at_ms >= draw.at_ms for it in card.lines)
        implied = sum([it.implied for it in card.lines if it.at_ms == draw.at_ms])
        return min(spare, implied, card.lost if is_counted else spare)
    if draw.at_ms > (cards.balance_at(card, context.now_ms).counted_ms or draw.at_ms):
        # An earlier count may have written off loose goods because it included this container.
        spare = max(spare, cards.doubtful_loss(context.state, member, lot, draw.at_ms))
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
        context.refilled[draw.container] = None


def close_refilled(context: EventContext) -> None:
    """Returns containers to their pallets and shipments, if only draws that have been put back
    took them from there. The event must have been stored."""
    timeline = context.timeline
    while context.refilled:
        container, _ = context.refilled.popitem()
        last, around = timeline.locate(container, context.now_ms)
        if last is None or last.status != "active":
            continue
        outer, member = None, custody(context, container).custodian
        for item in (*reversed(around), container):
            if _is_intact(context, item, member):
                _close(context, item, outer, last)
            outer = item


def _is_intact(context: EventContext, item: str, member: str) -> bool:
    """Returns True if `member` was assumed to have opened `item`, and nothing shows that now."""
    found, inside = custody(context, item), context.container(item)
    openings = [it for it in context.timeline.openings(item, 0) if it.member == member]
    place = found.custodian, found.shipment, found.status, found.containers
    if not openings or place != (member, None, "active", ()) or found.holds or inside.held:
        return False
    since_ms = max(openings, key=lambda it: it.number).at_ms
    for lot in (DRAWN.get(context.state, item) or DrawnEntry(())).lots:
        draws = context.card(member, lot).draws
        if any(it.container == item for it in draws):
            return False
    # The member may have taken out packs with serial numbers, which leaves no draw.
    before, after = (context.timeline.contents(item, it) for it in (since_ms - 1, context.now_ms))
    is_full = before is not None and set(before) <= set(after or ())
    return is_full and not context.timeline.is_observed(item, since_ms)


def _close(context: EventContext, item: str, outer: str | None, last: Move) -> None:
    """Retracts the implied openings of `item`. It belongs in `outer`, or where `last` left it."""
    member = custody(context, item).custodian
    for opening in context.timeline.openings(item, 0):
        if opening.member == member:
            REMARK.put(context.state, opening.number, item, entry=RemarkEntry("retracted"))
    context.timeline.refresh()
    if outer is not None:
        place = place_in(context, packed_in(context, outer))
    elif last.holder == member and SHIPMENT.get(context.state, last.number):
        place = Place(last.member, last.number)
    else:
        return
    amounts = Tally(context.container(item).contents).amounts if place.shipment else {}
    for lot, count in amounts.items():  # The arrival and its reversal cancel out on the card.
        context.cards[member, lot] = cards.with_receipt(
            context.card(member, lot), context.action.event_time_ms, count, is_packed=True
        )
    corrected, is_same_trip = context.corrected, last.holder == member
    context.corrected = {} if is_same_trip else corrected  # Its sender needs no alert.
    move_to(context, item, place, shipment=place.shipment if is_same_trip else None)
    context.corrected = corrected
