"""Holds damaged goods without serial numbers whose receipt was matched with another shipment.

A receipt that overtakes other events closes whichever shipment is open. The ledger cannot tell
afterward which goods came, so it holds both those that arrived and those that are on their way.
"""

from msgspec.structs import replace

from ledger.schema.goods import EventEntry
from ledger.schema.stock import (
    RECEIPT_LOG,
    ROUTE_LINES_MAX,
    ROUTE_LOG,
    HoldLine,
    ReceiptLine,
    ReceiptLogEntry,
    RouteLogEntry,
)
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.events.event_context import EventContext
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import in_transit, routes_to
from ledger.supply.quality.conditions import verdict_of
from ledger.supply.tallies import Tally
from ledger.supply.timeline import time_of

Parts = list[tuple[EventEntry, int]]
"""The shipping events from which a receipt takes a lot, each with the millionths taken."""


def _receipts(context: EventContext, member: str, lot: str) -> list[ReceiptLine]:
    entry = RECEIPT_LOG.get(context.state, member, lot)
    return list(entry.lines) if entry else []


def _other_routes(context: EventContext, lot: str, route: str) -> list[tuple[str, int]]:
    """Returns the member's other incoming routes, each with the unpacked amount left on it."""
    routes = routes_to(context.state, lot, context.organization)
    return [(it, context.moves.after(context.state, lot, it)[1]) for it in routes if it != route]


def note_receipt(context: EventContext, lot: str, line: ReceiptLine) -> None:
    """Remembers a receipt. The oldest ones are combined, which can only hold more."""
    member = context.organization
    lines = sorted([*_receipts(context, member, lot), line], key=lambda it: it.at_ms)
    if len(lines) > ROUTE_LINES_MAX:
        first, second = lines[:2]
        sender = first.sender if first.sender == second.sender else None
        free = min(first.free + second.free, LOT_MILLIONTHS_MAX)
        merged = min(first.merged + second.merged, LOT_MILLIONTHS_MAX)
        lines[:2] = [ReceiptLine(second.at_ms, sender, free, merged)]
    RECEIPT_LOG.put(context.state, member, lot, entry=ReceiptLogEntry(tuple(lines)))


def hold_doubtful(
    context: EventContext, lot: str, route: str, parts: Parts, sender: str | None
) -> None:
    """Holds what an unmarked receipt, which may name its `sender`, takes from a `route`, as far as
    it may be damaged goods whose hold is elsewhere."""
    state, member, at_ms = context.state, context.organization, context.at_ms
    count, brought = sum([it for _, it in parts]), HoldLog(state, lot, route).held()
    if brought and not context.takes_held_first(lot, route):
        brought = max(brought - context.moves.after(state, lot, route)[1], 0)
    brought, receipts = min(brought, count), _receipts(context, member, lot)
    # An earlier receipt may have taken the hold along, and its goods have been released since.
    damaged = sum([it for shipping, it in parts if verdict_of(shipping) == "hold"])
    missing = max(damaged - brought - HoldLog(state, lot, member).held_at(at_ms), 0)
    missing += sum([it.merged for it in receipts if it.at_ms > at_ms])
    # Another sender's shipment may be older, although it was reported later. Any receipt without a
    # sender that could have closed the same shipments may have meant that one.
    shipped_ms = max([time_of(shipping) for shipping, _ in parts])
    senders = {sender, *(it.sender for it in receipts if it.at_ms >= min(at_ms, shipped_ms))}
    for other, left in _other_routes(context, lot, route) if None in senders else ():
        missing += min(HoldLog(state, lot, other).held_at(shipped_ms), left)
    missing = min(missing, count - brought)
    context.moves.hold(context.goods(lot, missing), member, at_ms)
    note_receipt(
        context, lot, ReceiptLine(max(at_ms, shipped_ms), sender, count - brought - missing)
    )


def take_over_hold(
    context: EventContext, lot: str, route: str, parts: Parts, sender: str | None
) -> None:
    """Ends the holds on a `route` that can only mean the goods which a receipt holds anew. If a
    late shipping shows that other goods were on the way, they get those holds."""
    state, member, at_ms = context.state, context.organization, context.at_ms
    count, log = sum([it for _, it in parts]), HoldLog(state, lot, route)
    if merged := min(log.held(), count):
        note_receipt(context, lot, ReceiptLine(at_ms, sender, merged=merged))
    if not (held := log.held_at(at_ms)):
        return
    # These are the other goods that were on the way, whether or not they have arrived since.
    others = context.moves.after(state, lot, route)[1]
    sent = ROUTE_LOG.get(state, route, lot) or RouteLogEntry(())
    others -= sum([it.sent for it in sent.lines if it.at_ms > at_ms])
    for line in context.card(member, lot).lines:
        if line.shipped_ms is not None and (line.at_ms > at_ms or log.has_missed(line.at_ms)):
            others += max(line.change - line.packed, line.implied)
    if others >= held:
        return
    kept = max(others, held - count, 0)
    log.insert(HoldLine(at_ms, 0, kept))
    # If the receipt meant another sender's goods, those now stand for the damaged ones.
    for other, left in () if sender else _other_routes(context, lot, route):
        context.moves.hold(context.goods(lot, min(held - kept, left)), other, at_ms)


def hold_overtaken(context: EventContext, receiver: str, lot: str, count: int, held: int) -> None:
    """Places the holds that are missing if later receipts meant the event's shipment of `count`,
    of which `held` is on hold. Each receipt counts once, so repeating a lie holds no more."""
    sender, free, lines = context.organization, count - held, _receipts(context, receiver, lot)
    for index, line in enumerate(lines):
        if line.at_ms < context.at_ms or line.sender not in {None, sender}:
            continue
        arrived, coming = min(line.free, held), min(line.merged, free)
        if arrived:
            context.moves.hold(context.goods(lot, arrived), receiver, line.at_ms)
            context.corrected.setdefault(receiver, Tally()).amounts.setdefault(lot, arrived)
        if coming and line.sender is None:  # The hold that it took over may be on another route.
            way = in_transit(sender, receiver)
            context.moves.hold(context.goods(lot, coming), way, context.at_ms)
        lines[index] = replace(line, free=line.free - arrived)
        held, free = held - arrived + coming, free - coming
    if lines != _receipts(context, receiver, lot):
        RECEIPT_LOG.put(context.state, receiver, lot, entry=ReceiptLogEntry(tuple(lines)))
