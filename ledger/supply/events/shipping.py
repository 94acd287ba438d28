"""Shipping: puts goods in transit from one member to another (invariant 8 of docs/ledger.md).

Custody never passes by timeout; an overdue shipment only raises an alert. Only an outermost
container or an unpacked item can be shipped, and its contents move with it, although their own
state entries are not updated.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.schema.goods import (
    SHIPMENT,
    SHIPMENT_FROM,
    SHIPMENT_LOOSE,
    SHIPMENT_TO,
    LooseEntry,
    NumberEntry,
    ShipmentEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import (
    ROUTE_LINES_MAX,
    ROUTE_LOG,
    CardLine,
    DepartureEntry,
    RouteLine,
    RouteLogEntry,
)
from ledger.schema.supply_fields import Amount
from ledger.state import Overlay
from ledger.succession import check_not_former
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.departures import note_departure
from ledger.supply.dispensings import add_dispensing
from ledger.supply.events.delivering import note_reversal, note_shipping
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.finishing import finish_all
from ledger.supply.holdings import ask_for_count
from ledger.supply.naming import in_transit
from ledger.supply.quality.roles import classes_in
from ledger.supply.tallies import Tally

TRANSIT_MS: Final = 7 * DAY_MS
"""The time after which a shipment without a due date is overdue."""
DUE_MS_MAX: Final = 366 * DAY_MS
"""How far ahead a sender can set the due time, so that lost goods raise an alert in the end."""


def ship(context: EventContext) -> None:
    """Ships items and amounts to the named receiver, or exports them out of the consortium."""
    receiver = context.action.receiver
    if receiver is None:
        sold = finish_all(context, "exported")
        add_dispensing(context, sold)
        has_items = context.action.items or context.action.parent
        note_departures(context, sold.classes() if has_items else (), sold.classes())
        return
    if ORGANIZATION.get(context.state, receiver) is None:
        raise Rejected("supply.unknown_receiver", "receiver")
    check_not_former(context.state, receiver, "receiver")
    may_be_held = context.ships_held
    carried, count = Tally(), 0

    def send(item: str) -> None:
        nonlocal count
        entry = context.in_hand(item)
        if not may_be_held:
            context.check_free(item, entry)
        context.tally(item, entry, carried)
        count += 1
        context.write(item, replace(entry, shipment=context.number))

    context.each_subject(send)
    loose = context.amounts(check_held=not may_be_held)
    way = in_transit(context.organization, receiver)
    context.moves.carry(carried, context.organization, way)
    context.moves.move_loose(loose, context.organization, way)
    note_shipping(context, receiver, loose)
    _open(context, receiver, count, carried, loose)


def note_departures(context: EventContext, carried: Iterable[str], loose: Iterable[str]) -> None:
    """Notes the lots that the event ships, even if later events have moved their goods on."""
    state, receiver = context.state, context.action.receiver
    passed = [lot for it in context.passed for lot in classes_in(state, it, context.known(it))]
    lots = dict.fromkeys(loose, True) | dict.fromkeys([*carried, *passed], False)
    context.check_lots(len(lots))
    for lot, is_loose in lots.items():
        entry = DepartureEntry(lot, context.at_ms, context.number, receiver, is_loose)
        note_departure(state, context.organization, entry)


def _open(context: EventContext, receiver: str, count: int, carried: Tally, loose: Tally) -> None:
    number, state = context.number, context.state
    note_departures(context, carried.classes(), loose.classes())
    carried.add(loose.contents())
    contents = carried.contents()
    context.check_lots(len(contents))
    due_ms = context.action.due_ms
    if due_ms is None:
        due_ms = context.now_ms + TRANSIT_MS
    elif due_ms > context.now_ms + DUE_MS_MAX:
        raise Rejected("supply.due_too_late", "due_ms")
    shipment = new_shipment(context.organization, receiver, context.now_ms, due_ms)
    write_shipment(state, number, replace(shipment, shipped=contents, open=contents, items=count))
    for quantity in loose.contents():
        write_loose(state, number, quantity.item_class, quantity.amount)
    log_route(context, context.organization, receiver, loose, 1)
    context.shipment = number


def log_route(context: EventContext, sender: str, receiver: str, loose: Tally, sign: int) -> None:
    """Notes that the event sends the unpacked amounts `loose` to `receiver`, or takes
    them back if `sign` is -1. Dates the route's voidings again on the sender's stock card."""
    for lot, count in loose.amounts.items():
        key = context.state, sender, lot, receiver
        lines = (ROUTE_LOG.get(*key) or RouteLogEntry(())).lines
        sent = Counter({it.at_ms: it.sent for it in lines})
        before, own_ms = _backdated(sent), context.action.event_time_ms
        sent[own_ms] += sign * count
        if abs(sent[own_ms]) > 4 * LOT_MILLIONTHS_MAX:
            raise Rejected("supply.amount_too_large", "quantities")
        changes = _backdated(sent)
        is_unmatched = sign < 0 and sent[own_ms] < changes[own_ms]
        if is_unmatched and len(lines) == ROUTE_LINES_MAX:  # A count may include the voided goods.
            ask_for_count(context.state, sender, lot, own_ms)
        changes.subtract(before)
        for at_ms, change in changes.items():
            if change:
                context.note(sender, lot, CardLine(at_ms, change))
        lines = tuple([RouteLine(*it) for it in sorted(sent.items()) if it[1]])
        ROUTE_LOG.put(*key, entry=RouteLogEntry(lines[-ROUTE_LINES_MAX:]))


def _backdated(sent: Counter[int]) -> Counter[int]:
    """Returns the changes in stock, by time, that move each voiding to the latest shippings before
    it. `sent` has the amounts by time, and those of voidings are negative."""
    changes, shippings = Counter[int](), list[tuple[int, int]]()
    for at_ms, count in sorted(sent.items()):
        if count > 0:
            shippings.append((at_ms, count))
        while shippings and (left := changes[at_ms] - count) > 0:
            shipped_ms, shipped = shippings.pop()
            changes[shipped_ms] += min(left, shipped)
            changes[at_ms] -= min(left, shipped)
            if shipped > left:
                shippings.append((shipped_ms, shipped - left))
    return changes


def new_shipment(sender: str, receiver: str, shipped_ms: int, due_ms: int) -> ShipmentEntry:
    """Returns a shipment that has no goods yet."""
    return ShipmentEntry(
        sender, receiver, shipped_ms, due_ms, shipped=(), open=(), items=0, received=(), void=False
    )


def read_shipment(state: Overlay, number: int) -> ShipmentEntry:
    shipment = SHIPMENT.get(state, number)
    assert shipment is not None, "an item in transit has no shipment"
    return shipment


def write_shipment(state: Overlay, number: int, shipment: ShipmentEntry) -> None:
    """Saves the shipment that event `number` began, and updates the indexes of open shipments."""
    is_open = bool(shipment.open or shipment.items)
    due = NumberEntry(shipment.due_ms) if is_open else None
    SHIPMENT.put(state, number, entry=shipment)
    SHIPMENT_FROM.put(state, shipment.sender, number, entry=due)
    SHIPMENT_TO.put(state, shipment.receiver, number, entry=due)


def write_loose(state: Overlay, number: int, item_class: str, amount: Amount | None) -> None:
    """Saves the unpacked `amount` of a lot that is left in shipment `number`. None deletes it."""
    shipment, entry = read_shipment(state, number), None if amount is None else LooseEntry(amount)
    for route in (shipment.receiver, in_transit(shipment.sender, shipment.receiver)):
        SHIPMENT_LOOSE.put(state, route, item_class, number, entry=entry)


def reverse_shipment(context: EventContext, number: int) -> None:
    """Reverses the shipping event `number`, provided that none of its goods have been received."""
    shipment, carried = read_shipment(context.state, number), Tally()
    if shipment.received or shipment.void or shipment.open != shipment.shipped:
        raise Rejected("supply.not_undoable", "event")

    count = 0

    def return_one(item: str) -> None:
        nonlocal count
        entry = context.find(item)
        count += 1
        if entry.shipment != number:
            raise Rejected("supply.not_undoable")
        context.tally(item, entry, carried)
        context.write(item, replace(entry, shipment=None))

    context.each_subject(return_one)
    if count != shipment.items:  # A reversed receipt left part of the goods unpacked.
        raise Rejected("supply.not_undoable", "event")
    loose = context.amounts(check_held=False)
    way = in_transit(shipment.sender, shipment.receiver)
    context.moves.carry(carried, way, context.organization)
    context.moves.move_loose(loose, way, context.organization)
    log_route(context, shipment.sender, shipment.receiver, loose, -1)
    for item_class, sent in loose.amounts.items():
        note_reversal(context, shipment.receiver, item_class, sent)
        write_loose(context.state, number, item_class, None)
    write_shipment(context.state, number, replace(shipment, open=(), items=0, void=True))
    context.shipment = number
