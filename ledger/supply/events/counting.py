"""Stock counts, which state how much of a lot a member had at the time of the event."""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import HOLDING, LOT
from ledger.schema.stock import COUNTED, CardEntry, CardLine, CountedEntry
from ledger.schema.supply_fields import ClassQuantity
from ledger.supply import cards
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.events.event_context import FUTURE_MS, EventContext
from ledger.supply.events.implied import unpack_loss
from ledger.supply.holdings import ask_for_count, has_goods
from ledger.supply.late.draws import explain_surplus, unfetch_counted
from ledger.supply.late.recounting import date_containers
from ledger.supply.packed_amounts import containers_at, incoming
from ledger.supply.usage import PIECE


def count(context: EventContext) -> None:
    """Enters a count on the member's stock cards. For an error declaration, it removes the count
    instead."""
    state, member, action = context.state, context.organization, context.action
    for index, quantity in enumerate(action.quantities):
        name, field, at_ms = quantity.item_class, f"quantities[{index}]", action.event_time_ms
        if not (action.declares_error or _is_expected(context, quantity)):
            date_containers(context, member, name, at_ms)
        lot, card = LOT.get(state, name), context.card(member, name)
        if lot is not None and _is_outdated(context, quantity, lot.unit):
            ask_for_count(state, member, name, at_ms)
            continue
        # If no event has brought the lot here, its delivery is probably late.
        is_early = action.may_wait and not (card.lines or has_goods(state, name, member))
        if lot is None or is_early:
            raise Rejected("supply.not_enough", f"{field}.amount")
        if at_ms <= card.opening.at_ms:
            raise Rejected("supply.count_too_old", "event_time_ms")
        LOT.put(state, name, entry=replace(lot, history=context.history(name, lot.history)))
        if action.declares_error:
            is_zero = action.action == "DELETE" or lot.unit is None
            counted = 0 if is_zero else millionths(quantity.amount)
            lines = [_without(it, counted) if it.at_ms == at_ms else it for it in card.lines]
            context.cards[member, name] = replace(card, lines=tuple(lines))
            if not any(it.counts and it.counts[-1] >= counted for it in lines if it.at_ms == at_ms):
                unfetch_counted(context, name)
            context.review(member, name, 0)
        else:
            known = COUNTED.get(state, member) or CountedEntry(0)
            COUNTED.put(state, member, entry=replace(known, at_ms=max(known.at_ms, at_ms)))
            context.cards[member, name] = _counted(context, card, quantity, lot.unit, field)
            if not action.may_wait:
                explain_surplus(context, name)
            unpack_loss(context, name, lot.unit or "")
            context.cards[member, name] = context.card(member, name)  # Write off what is unpacked.
    context.settle()


def _without(line: CardLine, counted: int) -> CardLine:
    """Returns `line` without one count of `counted`. Any other with its time takes its place."""
    at = line.counts.index(counted) if counted in line.counts else len(line.counts)
    return replace(line, counts=(*line.counts[:at], *line.counts[at + 1 :]))


def _is_outdated(context: EventContext, quantity: ClassQuantity, unit: str | None) -> bool:
    """Returns True if an old count of serialized packs differs from today's stock. Packs have no
    stock card, so the ledger cannot tell whether the count was right at its time."""
    if context.action.declares_error:  # Such a count has left nothing to remove.
        return not context.card(context.organization, quantity.item_class).lines
    if unit is not None or context.action.may_wait or context.now_ms <= context.at_ms + FUTURE_MS:
        return False
    return _without_packs(context, quantity) != 0


def _without_packs(context: EventContext, quantity: ClassQuantity) -> int:
    """Returns the millionths that a count finds beyond the member's serialized packs."""
    counted = 0 if context.action.action == "DELETE" else millionths(quantity.amount)
    holding = HOLDING.get(context.state, quantity.item_class, context.organization)
    return counted - ((holding.pieces - holding.unnamed) * PIECE if holding else 0)


def _is_expected(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if a count agrees with the stock card, and no container has moved since."""
    card, at_ms = context.card(context.organization, quantity.item_class), context.at_ms
    agrees = cards.balance_at(card, at_ms).stock == millionths(quantity.amount)
    return agrees and not any(it.packed for it in card.lines if it.at_ms > at_ms)


def _counted(
    context: EventContext, card: CardEntry, quantity: ClassQuantity, unit: str | None, field: str
) -> CardEntry:
    counted = 0 if context.action.action == "DELETE" else millionths(quantity.amount)
    if counted and (unit or "") != quantity.amount.unit:
        raise Rejected("supply.unit_differs", f"{field}.amount.unit")
    if counted > LOT_MILLIONTHS_MAX:
        raise Rejected("supply.amount_too_large", f"{field}.amount")
    holding = HOLDING.get(context.state, quantity.item_class, context.organization)
    counted = counted if unit else _without_packs(context, quantity)
    packed = millionths(holding.packed) if holding and holding.packed else 0
    before = cards.balance_of(card.opening, card.lines).stock
    card = cards.with_line(card, CardLine(context.action.event_time_ms, counts=(counted,)))
    after = cards.balance_of(card.opening, card.lines).stock
    cases = containers_at(context.state, quantity.item_class, incoming(context.organization))
    if context.action.may_wait and after > before and any(cases):
        # The surplus is probably a case whose receipt is late, and not loose goods.
        raise Rejected("supply.not_enough", f"{field}.amount")
    # A loss inside containers is probably a case whose shipping is late.
    may_be_shipped = context.action.may_wait and max(after, 0) < packed
    if counted < 0 or (counted and unit is None) or may_be_shipped:
        raise Rejected("supply.count_unclear", f"{field}.amount")
    return card
