"""Receiving: custody passes when the named receiver confirms (invariant 8 of docs/ledger.md).

Each item is received once, and goods that no receiving event lists stay in transit. Either member
may void the part of a shipment that has not been received.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice, takewhile
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.schema.goods import (
    EVENT,
    HELD_BY_EVENT,
    HOLDING,
    SHIPMENT_LOOSE,
    UNCONFIRMED,
    EventEntry,
    LooseEntry,
    ShipmentEntry,
)
from ledger.schema.stock import (
    DELIVERY_LOG,
    DRAWS_MAX,
    UNMATCHED,
    CardLine,
    DeliveryLine,
    Draw,
    Voiding,
)
from ledger.schema.supply_fields import RECEIPTS_MAX, ClassQuantity
from ledger.state import EntryReader
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, amount_of, millionths
from ledger.supply.cards import underway, with_confirmation, without_draw
from ledger.supply.custody import has_quarantined
from ledger.supply.debts import exposure_limit
from ledger.supply.delivery_log import voidable
from ledger.supply.events.delivering import (
    begin_delivery,
    is_overtaken,
    note_arrival,
    note_delivery,
    pass_on_holds,
)
from ledger.supply.events.event_context import FUTURE_MS, EventContext, alert_corrected
from ledger.supply.events.observing import Observer, observe_amounts
from ledger.supply.events.restocking import Restock, complete_return
from ledger.supply.events.shipping import log_route, read_shipment, write_loose, write_shipment
from ledger.supply.events.steps import RETURNED
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import (
    ask_for_count,
    free_at,
    hold_logs,
    loose_at,
    routes_to,
)
from ledger.supply.naming import in_transit
from ledger.supply.quality.conditions import is_unsellable
from ledger.supply.quality.holds import place_hold
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, time_of

_SUBSTITUTED_MS: Final = 30 * DAY_MS
"""How long a voiding can lose the goods that it got from another member's shipment."""


def receive(context: EventContext) -> None:
    """Gives the receiver custody of the goods that the event lists. Other shipped goods stay in
    transit. If the event is a return, goods that the member had dispensed, written off or exported
    come back into its stock (`ledger.supply.events.restocking`)."""
    arrivals, restock = Arrivals(context, returning=False), Restock(context)

    def take(item: str) -> None:
        entry = context.known(item)
        if restock.allows(entry):
            restock.take(item, entry)
        else:
            arrivals.take(item)

    context.each_subject(take)
    arrivals.take_amounts(context.organization, restock)
    arrivals.close()
    restock.close()
    if restock.sources:
        # The event can be reversed only if all of its goods came from one place.
        context.shipment = None
        if len(restock.sources) == 1 and not arrivals.shipments():
            (context.before,) = restock.sources


def accept(context: EventContext) -> None:
    """Handles the business step `accepting`: receives the goods if they are in transit, and
    otherwise only records an observation. One event cannot mix the two cases."""
    seen_moving = [False, False]
    arrivals, observer = Arrivals(context, returning=False), Observer(context)

    def take(item: str) -> None:
        entry = context.find(item)
        moving = entry.packed is None and entry.shipment is not None
        seen_moving[moving] = True
        if all(seen_moving):
            raise Rejected("supply.not_in_transit")
        if moving:
            arrivals.take(item)
        else:
            observer.see(item)

    context.each_subject(take)
    if seen_moving[True] or not seen_moving[False]:
        arrivals.take_amounts(context.organization)
    else:
        observe_amounts(context)
    arrivals.close()


def void(context: EventContext) -> None:
    """Cancels the shipping of goods that have not been received, giving them back to the sender.
    If the receiver cancels it, they are on hold until the sender confirms that it has them."""
    arrivals = Arrivals(context, returning=True)
    context.each_subject(arrivals.take)
    if context.action.quantities:
        if context.action.receiver is None:
            raise Rejected("supply.no_receiver", "receiver")
        is_receiver = context.action.receiver == context.organization
        if not is_receiver and context.action.shipper not in {None, context.organization}:
            raise Rejected("supply.not_sender", "shipper")
        arrivals.take_amounts(context.action.receiver)
    arrivals.close()
    for each in context.action.quantities:
        substitute_shipments(context, context.organization, each.item_class)


class _Arrival:
    """The goods that the current event receives from one shipment, or returns to its sender."""

    def __init__(self, shipment: ShipmentEntry) -> None:
        self.shipment = shipment
        self.items = 0
        self.carried = Tally()
        self.loose = Tally()


class Arrivals:
    """Collects the goods that an event receives. With `returning`, the event voids their shipment,
    so they go back to their sender."""

    def __init__(self, context: EventContext, *, returning: bool) -> None:
        self._context = context
        self._returning = returning
        self._arrivals: dict[int, _Arrival] = {}
        self._confirms = bool(context.received_packed)
        self._lots_read = 0
        shipper = context.action.shipper
        self._shipper = (
            None if shipper == context.organization or context.action.vouched else shipper
        )

    def take(self, item: str) -> None:
        """Marks one shipped item as arrived, and gives its receiver or its sender custody of it."""
        context = self._context
        entry = context.find(item)
        if entry.packed is not None or entry.shipment is None:
            raise Rejected("supply.not_in_transit")
        arrival = self._arrival(entry.shipment)
        if self._returning:
            is_receiver = (
                context.organization == context.action.receiver == arrival.shipment.receiver
            )
            if arrival.shipment.sender != context.organization and not is_receiver:
                raise Rejected("supply.not_sender")
        elif arrival.shipment.receiver != context.organization:
            raise Rejected("supply.not_receiver")
        custodian = arrival.shipment.sender if self._returning else context.organization
        if self._is_refused(entry.shipment):
            place_hold(context.state, item, HELD_BY_EVENT)
            entry = context.find(item)
        context.tally(item, entry, arrival.carried)
        arrival.items += 1
        context.write(item, replace(entry, custodian=custodian, shipment=None))

    def take_amounts(self, receiver: str, restock: Restock | None = None) -> None:
        """Marks the event's goods without serial numbers, shipped to `receiver`, as having arrived.

        If the event receives returned goods, they are matched first with shipments marked as
        returns. Next, `restock` takes back goods that the member dispensed or wrote off. Ordinary
        deliveries, which may be in transit at the same time, are matched last.
        """
        wanted, action = self._context.amounts(check_held=False), self._context.action
        wanted.add(self._context.received_packed.contents(), -1)
        for index, quantity in enumerate(action.quantities):
            item_class = quantity.item_class
            left, may_draw = wanted.amounts.get(item_class, 0), True
            if left and restock is not None and restock.is_return:
                may_draw = restock.may_be_shipped
                if may_draw:
                    left -= self._receive(quantity, left, action.shipper, only_returns=True)
                if not (may_draw and self._shipper and action.may_wait):
                    left -= restock.take_amount(item_class, left, quantity.amount.unit)
                    if may_draw and restock.may_await_dispensing:
                        left, may_draw = self._await_dispensing(restock, item_class, left), False
            if self._returning:
                sender = action.shipper or self._context.organization
                left -= self._void(sender, receiver, item_class, left)
            elif left and may_draw:
                left -= self._receive(quantity, left, self._shipper)
                if left and self._shipper and not action.may_wait:
                    left -= self._receive(quantity, left)
            if left and not self._precede(item_class, left):
                raise Rejected("supply.not_in_transit", f"quantities[{index}].amount")

    def _void(self, sender: str, receiver: str, lot: str, wanted: int) -> int:
        """Voids up to `wanted`, and returns how much. A sender's voiding does not wait for goods
        that later events have taken, because their own shipping can depend on it. The sender gets
        those only until the last such event, so neither member's present stock changes before
        `complete_voidings` finds that shipping."""
        context = self._context
        if sender != context.organization and self._is_too_soon(sender, lot, wanted):
            return 0
        found = self._draw(receiver, lot, wanted, sender)
        note_arrival(context, sender, receiver, lot, found)
        if found == wanted:
            return found
        if sender != context.organization:
            return wanted if self._refuse(sender, lot, wanted, wanted - found) else found
        missing, takers = wanted - found, _later_takers(context, sender, receiver, lot)
        until_ms = takers[-1].at_ms if takers else context.at_ms
        voiding = Voiding(context.at_ms, missing, sender, receiver, until_ms)
        is_taken = missing <= sum([it.count for it in takers])
        is_taken = is_taken or missing == sum(_substitutes(context, lot, voiding).values())
        is_full = len(context.card(sender, lot).voidings) == DRAWS_MAX
        if is_full or not is_taken or context.sent_before(lot, receiver) < wanted:
            return found
        context.redate(sender, lot, missing, voiding.until_ms, context.action.event_time_ms)
        log_route(context, sender, receiver, context.goods(lot, missing), -1)
        _replace_voiding(context, lot, None, voiding)
        self._confirms = True
        return wanted

    def _is_too_soon(self, sender: str, lot: str, wanted: int) -> bool:
        """Returns True if a receiver's voiding can wait, and would take a later shipping that may
        have carried the refused goods and their hold."""
        context, member = self._context, self._context.organization
        if not context.action.may_wait or context.sent_before(lot, member, sender) >= wanted:
            return False
        shipments = _open_amounts(context, in_transit(sender, member), lot)
        later = (number for number, shipped_ms, _ in shipments if shipped_ms > context.at_ms)
        return any(is_unsellable(shipping_of(context.state, it)) for it in later)

    def _await_dispensing(self, restock: Restock, lot: str, missing: int) -> int:
        """Accepts a ward's return without its `missing` amount if its items have had later events,
        because their dispensing then waits for this return. Returns the amount that rejects it."""
        context, at_ms = self._context, self._context.action.event_time_ms
        # The hold of a damaged return would fall on other goods until its own are in stock.
        if not (missing and context.passed) or context.verdict == "hold":
            return missing
        context.note(context.organization, lot, CardLine(at_ms, awaited=missing, issued=-missing))
        ask_for_count(context.state, context.organization, lot, 0)
        restock.sources["dispensed"] = None
        return 0

    def _precede(self, lot: str, wanted: int) -> bool:
        """Takes `wanted` from later receipts, which then await their own shippings, or returns
        False. That is needed only if the ledger made up for this receipt from a container that has
        gone to another member, because those shippings may then depend on it. Once its wait has
        ended, the same applies if a hold may be blocking them."""
        context, member = self._context, self._context.organization
        card, at_ms = context.card(member, lot), context.action.event_time_ms
        later = underway(card, at_ms)
        if (
            self._returning
            or (context.action.disposition == RETURNED and not self._shipper)
            or sum(later.values()) < wanted
        ):
            return False
        drawn = (it.container for it in card.draws if it.container and it.at_ms > at_ms)
        is_held = not context.action.may_wait and _has_doubtful_holds(context, lot)
        if not is_held and all(context.timeline.holders(it, at_ms) == [member] for it in drawn):
            return False
        shipped_ms = min(it.shipped_ms or 0 for it in card.lines if it.at_ms in later)
        context.note(member, lot, CardLine(at_ms, wanted, shipped_ms=shipped_ms))
        note_arrival(context, self._shipper, member, lot, wanted)
        self._give_up(lot, later, wanted)
        return True

    def _refuse(self, sender: str, lot: str, wanted: int, missing: int) -> bool:
        """Like `_precede`, for the `missing` part of a receiver's voiding of `wanted`. That is
        needed only if the sender's next shipping depends on the voiding. Once its wait has ended,
        the receiver's later voidings give way too. The sender's do not, as they may repeat it."""
        context, member = self._context, self._context.organization
        action, card = context.action, context.card(member, lot)
        is_needed = not action.may_wait or free_at(context.state, lot, sender) < missing
        kinds = {"received"} if action.may_wait else {"received", "marked"}
        own = Counter({it.at_ms: it.awaited for it in card.lines})
        # The goods of the next shipping went to the last takers.
        last, later = _later_takers(context, sender, member, lot)[::-1], Counter[int]()
        for taker in takewhile(lambda it: it.kind in kinds and it.at_ms in own, last):
            later[taker.at_ms] += taker.count
        later -= own
        if (
            action.items
            or not is_needed
            or later.total() < missing
            or context.sent_before(lot, member, sender) < wanted
        ):
            return False
        goods = context.goods(lot, missing)
        note_arrival(context, sender, member, lot, missing)
        context.note(member, lot, CardLine(context.action.event_time_ms, missing))
        self._give_up(lot, later, missing)
        context.moves.move_loose(goods, member, sender)
        context.moves.report(goods, sender, context.at_ms, 1)
        context.note(sender, lot, CardLine(context.at_ms, shipped_ms=context.at_ms))
        log_route(context, sender, member, goods, -1)
        context.settle()
        return True

    def _give_up(self, lot: str, receipts: dict[int, int], wanted: int) -> None:
        """Has the latest of the member's `receipts` await `wanted` in all."""
        context, member = self._context, self._context.organization
        for later_ms, count in sorted(receipts.items(), reverse=True):
            part = min(count, wanted)
            context.note(member, lot, CardLine(later_ms, -part, awaited=part, shipped_ms=later_ms))
            wanted -= part
        ask_for_count(context.state, member, lot, 0)  # The alert lasts while goods are awaited.
        self._confirms = True

    def _receive(
        self,
        quantity: ClassQuantity,
        wanted: int,
        sender: str | None = None,
        *,
        only_returns: bool = False,
    ) -> int:
        """Receives up to `wanted` from `sender` or from anyone, and returns how much. Arrivals that
        later events implied come first, then open shipments, and then other implied arrivals."""
        context, member, lot = self._context, self._context.organization, quantity.item_class
        draws = [it for it in context.card(member, lot).draws if it.container is None]
        meant = [
            it
            for it in sorted(draws, key=attrgetter("at_ms"))
            if sender in {None, read_shipment(context.state, it.shipment).sender}
            and (not only_returns or is_unsellable(shipping_of(context.state, it.shipment)))
        ]
        if not only_returns:
            meant = self._forgotten(quantity, draws) + meant
        at_ms = context.action.event_time_ms
        left = wanted - self._confirm(quantity, wanted, [it for it in meant if it.at_ms > at_ms])
        if context.action.awaits_sale:  # An outside supplier's delivery is one from the member.
            left -= self._draw(member, lot, left, member)
        left -= self._draw(member, lot, left, sender, only_returns=only_returns)
        if not only_returns:
            left -= self._confirm(quantity, left, [it for it in meant if it.at_ms <= at_ms])
        note_arrival(context, sender, member, lot, wanted - left)
        return wanted - left

    def take_implied(self, quantity: ClassQuantity, wanted: int) -> Tally:
        """Receives up to `wanted` millionths of a unit of a lot as an implied step, because an
        event uses goods that are still in transit. Returns the quantity received."""
        found, taken = self._draw(self._context.organization, quantity.item_class, wanted), Tally()
        if amount := amount_of(found, quantity.amount.unit):
            taken.add_amount(quantity.item_class, amount)
            self._set_unconfirmed(quantity, self._unconfirmed(quantity) + found)
            line = CardLine(self._context.action.event_time_ms, implied=found)
            self._context.note(self._context.organization, quantity.item_class, line)
            self._note_implied(quantity.item_class)
        return taken

    def _note_implied(self, lot: str) -> None:
        context, member, counts = self._context, self._context.organization, Counter[str]()
        for number, count in self.drawn(lot).items():
            counts[in_transit(self._arrivals[number].shipment.sender, member)] += count
        used = 0
        for route, count in counts.items():
            free = free_at(context.state, lot, route)
            if free < count and not context.moves_held:
                raise Rejected("supply.quarantined", context.amount_fields.get(lot, "quantities"))
            if not (context.moves_held and context.held_first(lot, route)):
                used += min(count, free)
        line = DeliveryLine(context.at_ms, "used", None, used)
        for each in (line, replace(line, kind="implied", count=counts.total() - used)):
            note_delivery(context, member, lot, each)

    def drawn(self, lot: str) -> dict[int, int]:
        """Returns the unpacked amount of a lot that has arrived from each shipment."""
        return {it: self._arrivals[it].loose.amounts[lot] for it in self.shipments()}

    def _forgotten(self, quantity: ClassQuantity, kept: list[Draw]) -> list[Draw]:
        """Returns the implied arrivals other than `kept`, whose shipments are no longer known."""
        card = self._context.card(self._context.organization, quantity.item_class)
        counts = Counter({it.at_ms: it.implied for it in card.lines if it.implied})
        counts[0] += self._unconfirmed(quantity) - counts.total()  # These have left the card.
        for each in kept:
            counts[each.at_ms] -= each.count
        return [Draw(at_ms, count, None) for at_ms, count in sorted((+counts).items())]

    def _confirm(self, quantity: ClassQuantity, wanted: int, draws: list[Draw]) -> int:
        """Makes the event the receipt of up to `wanted` of the implied arrivals `draws`. Returns
        how much that is."""
        context, found = self._context, 0
        key, at_ms = (context.organization, quantity.item_class), context.action.event_time_ms
        if not (draws and wanted):
            return 0
        unconfirmed, parts = self._unconfirmed(quantity), Counter[int]()
        for draw in draws:
            if part := min(draw.count, wanted - found, unconfirmed - found):
                context.cards[key] = without_draw(context.card(*key), draw, part)
                parts[draw.at_ms] += part
                found += part
        context.cards[key] = with_confirmation(context.card(*key), at_ms, parts)
        self._set_unconfirmed(quantity, unconfirmed - found)
        for drawn_ms, part in parts.items():
            note_delivery(context, *key, DeliveryLine(drawn_ms, "used", None, -part))
        self._confirms = True
        return found

    def _unconfirmed(self, quantity: ClassQuantity) -> int:
        context = self._context
        entry = UNCONFIRMED.get(context.state, context.organization, quantity.item_class)
        return 0 if entry is None else millionths(entry.amount)

    def _set_unconfirmed(self, quantity: ClassQuantity, count: int) -> None:
        context = self._context
        amount = amount_of(min(count, LOT_MILLIONTHS_MAX), quantity.amount.unit)
        entry = None if amount is None else LooseEntry(amount)
        UNCONFIRMED.put(context.state, context.organization, quantity.item_class, entry=entry)

    def _draw(
        self,
        receiver: str,
        item_class: str,
        wanted: int,
        sender: str | None = None,
        *,
        only_returns: bool = False,
    ) -> int:
        """Deducts up to `wanted` millionths of a unit of a lot from the shipments in transit to
        `receiver`, and returns the amount deducted. With `only_returns`, it skips
        shipments that are not marked as returns. With `sender`, it skips those of other members."""
        state, found = self._context.state, 0
        route = receiver if sender is None else in_transit(sender, receiver)
        for number, entry in self._open_shipments(route, item_class) if wanted else ():
            if only_returns and not is_unsellable(shipping_of(state, number)):
                continue
            arrival = self._arrival(number)
            there = millionths(entry.amount)
            part = min(there, wanted - found)
            taken, left = (
                amount_of(part, entry.amount.unit),
                amount_of(there - part, entry.amount.unit),
            )
            assert taken is not None, "the received amount must be positive"
            arrival.loose.add_amount(item_class, taken)
            write_loose(state, number, item_class, left)
            found += part
            if found == wanted:
                break
        return found

    def _open_shipments(self, route: str, lot: str) -> Iterator[tuple[int, LooseEntry]]:
        """Yields the shipments that the event may mean, the most likely first. A receipt means the
        oldest, and a voiding the latest. Those that are dated after the event come last."""
        context, prefix = self._context, SHIPMENT_LOOSE.prefix_for(route, lot)
        deferred = []
        for key, entry in context.state.scan(prefix, SHIPMENT_LOOSE):
            self._lots_read += 1
            context.check_lots(self._lots_read)
            number = int.from_bytes(key[len(prefix) :], "big")
            age_ms = context.at_ms - time_of(shipping_of(context.state, number))
            if age_ms >= 0 and not self._returning:
                yield number, entry
            else:
                deferred.append((age_ms < 0, abs(age_ms), number, entry))
        yield from (each[2:] for each in sorted(deferred))

    def _arrival(self, number: int) -> _Arrival:
        arrival = self._arrivals.get(number)
        if arrival is None:
            shipment = read_shipment(self._context.state, number)
            arrival = self._arrivals[number] = _Arrival(shipment)
        return arrival

    def shipments(self) -> list[int]:
        """Returns the shipments from which this event has taken goods, each identified by the event
        number of its shipping event."""
        return [number for number, each in self._arrivals.items() if each.items or each.loose]

    def _is_refused(self, number: int) -> bool:
        """Returns True if a shipment is voided by its receiver. The member counts as the sender of
        its own intake, but cannot know more about those goods than any receiver."""
        context, sender = self._context, self._arrivals[number].shipment.sender
        is_intake = context.rule.effect == "void" and shipping_of(context.state, number).vouched
        return self._returning and (sender != context.organization or is_intake)

    def _refused_ms(self, number: int) -> int:
        """Returns when the hold on the refused goods of a shipment begins. A marked shipping ends
        earlier holds, so a slow clock must not put this one first. But the refusal may be that of
        an earlier shipping, whose goods a return has then taken along with their hold."""
        context, arrival = self._context, self._arrivals[number]
        shipping, shipment = shipping_of(context.state, number), arrival.shipment
        if time_of(shipping) < context.at_ms or not is_unsellable(shipping):
            return context.at_ms
        is_earlier = not shipping.reports_problem and all(
            is_overtaken(context, shipment.sender, lot, count, time_of(shipping))
            for lot, count in arrival.loose.amounts.items()
        )
        return context.at_ms if is_earlier else time_of(shipping) + 1

    def close(self) -> None:
        """Saves the updated shipments, and moves the goods into the organization's stock."""
        context, lots = self._context, 0
        numbers = self.shipments()
        for number in numbers:
            arrival = self._arrivals[number]
            shipment = arrival.shipment
            way = in_transit(shipment.sender, shipment.receiver)
            custodian = shipment.sender if self._returning else context.organization
            context.moves.carry(arrival.carried, way, custodian)
            context.moves.move_loose(arrival.loose, way, custodian)
            if self._is_refused(number):
                context.moves.report(arrival.loose, custodian, self._refused_ms(number), 1)
            for lot in arrival.loose.amounts:
                shipped_ms = shipping_of(context.state, number).event_time_ms
                line = CardLine(context.action.event_time_ms, shipped_ms=shipped_ms)
                context.note(custodian, lot, line)
                # This line tells a receiver's voiding from its sender's (`_refuse`).
                context.note(context.organization, lot, CardLine(line.at_ms))
            _date_void(context, number, arrival.loose, arrival.carried, 1)
            lots += len(arrival.carried.classes()) + len(arrival.loose.classes())
            self._write(number, arrival)
        context.check_lots(lots)
        # An implied receipt is never reversed, so neither is an event that confirms one.
        if len(numbers) == 1 and not self._confirms:
            context.shipment = numbers[0]

    def _write(self, number: int, arrival: _Arrival) -> None:
        context, shipment = self._context, arrival.shipment
        still = Tally(shipment.open)
        still.add(arrival.carried.contents(), -1)
        still.add(arrival.loose.contents(), -1)
        left, items = still.contents(), shipment.items - arrival.items
        received = shipment.received
        if not self._returning and context.number not in received:
            received = (*received[1 - RECEIPTS_MAX :], context.number)
        after = replace(
            shipment,
            open=left,
            items=items,
            received=received,
            void=shipment.void or self._returning,
        )
        write_shipment(context.state, number, after)


def _has_doubtful_holds(context: EventContext, lot: str) -> bool:
    """Returns True if holds that await missing events may be blocking shippings of a lot."""
    if UNMATCHED.get(context.state, lot, context.organization):
        return True
    return any(it.provisional() for it in hold_logs(context.state, lot).values())


def _date_void(context: EventContext, number: int, loose: Tally, carried: Tally, sign: int) -> None:
    """Dates the moves of a voiding at its shipping, because it says that the goods never left. They
    include the amounts `loose`, and `carried` in containers. `sign` is -1 for a reversal."""
    if context.rule.effect != "void":
        return
    shipment, at_ms = read_shipment(context.state, number), context.action.event_time_ms
    shipped_ms = min(shipping_of(context.state, number).event_time_ms, at_ms) or at_ms
    for lot, count in loose.amounts.items():
        # Only the route's log can say which shipping an unpacked amount belongs to.
        context.redate(shipment.sender, lot, sign * count, shipped_ms, at_ms)
    for lot in loose.amounts | carried.amounts:
        context.note(shipment.sender, lot, CardLine(shipped_ms, voided=-sign))
        context.note(shipment.sender, lot, CardLine(at_ms, voided=sign))
    log_route(context, shipment.sender, shipment.receiver, loose, -sign)
    context.settle(shipped_ms)


def shipping_of(state: EntryReader, shipment: int) -> EventEntry:
    event = EVENT.get(state, shipment)
    assert event is not None, "a shipment's event is missing from the state"
    return event


def _reload(context: EventContext, number: int, loose: Tally) -> None:
    """Adds `loose` to the unpacked amounts that are left in shipment `number`."""
    receiver = read_shipment(context.state, number).receiver
    for lot, count in loose.amounts.items():
        there = SHIPMENT_LOOSE.get(context.state, receiver, lot, number)
        total = count + (millionths(there.amount) if there else 0)
        write_loose(context.state, number, lot, amount_of(total, loose.units[lot]))


def deliveries(context: EventContext, member: str, lot: str) -> list[tuple[int, int, int]]:
    """Returns the number, the event time and the unpacked amount of the oldest shipments of a lot
    that are on their way to `member`. Omits senders that have any of those goods on hold."""
    state, found = context.state, []
    for each in _open_amounts(context, member, lot):
        sender = shipping_of(state, each[0]).organization
        holding = HOLDING.get(state, lot, in_transit(sender, member))
        if holding is not None and not (holding.held or has_quarantined(state, sender, lot)):
            found.append(each)
    return found


def _open_amounts(context: EventContext, route: str, lot: str) -> list[tuple[int, int, int]]:
    """Like `deliveries`, for a receiver or a route, and including goods on hold."""
    state, prefix, found = context.state, SHIPMENT_LOOSE.prefix_for(route, lot), []
    assert state.meter is not None, "only events receive goods"
    state.meter.spend(8)  # Even an empty scan goes through all of the block's changes.
    for key, entry in islice(state.scan(prefix, SHIPMENT_LOOSE), DRAWS_MAX):
        state.meter.spend(4)
        number = int.from_bytes(key[len(prefix) :], "big")
        event = context.action if number == context.number else shipping_of(state, number)
        found.append((number, event.event_time_ms, millionths(entry.amount)))
    return found


def complete_receipts(context: EventContext, member: str, lot: str) -> None:
    """Gives a member's receipts the goods that they await, as far as those have been shipped or,
    for a ward's return, dispensed."""
    for line in filter(attrgetter("awaited"), context.card(member, lot).lines):
        left = line.awaited
        # A delivery that was assumed at the time of a ward's return gives its line a shipping too.
        if line.shipped_ms is None or line.awaited <= min(line.dispensed, 0) - line.issued:
            complete_return(context, member, lot, line)
            continue
        for number, shipped_ms, count in _open_amounts(context, member, lot):
            part = min(count, left) if shipped_ms <= line.at_ms else 0
            part = part and min(part, _claimed(context, lot, number))
            if part > 0 and _has_logged_holds_only(context, lot, number):
                begin_delivery(context, member, lot)  # The receipt is in the log already.
                _deliver(context, lot, number, part, CardLine(line.at_ms, awaited=-part))
                pass_on_holds(context)
                left -= part


def _claimed(context: EventContext, lot: str, number: int) -> int:
    """Returns how much on the route of shipment `number` its receiver's events can have meant."""
    state, shipment = context.state, read_shipment(context.state, number)
    log, count = DELIVERY_LOG.get(state, shipment.receiver, lot), 0
    for line in log.lines if log else ():
        if line.is_shipping:
            count -= line.count if line.sender == shipment.sender else 0
        elif line.sender == shipment.sender or (line.sender is None and line.kind != "used"):
            count += line.count
    for draw in context.card(shipment.receiver, lot).draws:
        if not draw.container and read_shipment(state, draw.shipment).sender == shipment.sender:
            count += draw.count
    return count + loose_at(state, lot, in_transit(shipment.sender, shipment.receiver))


def _later_takers(
    context: EventContext, sender: str, receiver: str, lot: str
) -> list[DeliveryLine]:
    """Returns the receipts and voidings after the event that may have taken goods from the
    shipments of `sender` to `receiver`."""
    log = DELIVERY_LOG.get(context.state, receiver, lot)
    return [
        it
        for it in (log.lines if log else ())
        if it.kind in {"received", "voided", "marked"} and it.at_ms > context.at_ms
        if it.sender in {None, sender}
    ]


def complete_voidings(context: EventContext, sender: str, lot: str) -> bool:
    """Gives a sender's voidings the goods that they await, as far as those are on their way.
    Returns True if that has moved any, which the caller must settle."""
    before = context.card(sender, lot).voidings
    for voiding in [it for it in before if it.sender == sender]:
        way, left = in_transit(sender, voiding.receiver), voiding
        for number, shipped_ms, count in _open_amounts(context, way, lot):
            if shipped_ms <= voiding.until_ms + FUTURE_MS and (part := min(count, left.count)):
                left = _complete(context, lot, left, number, part)
    return context.card(sender, lot).voidings != before


def substitute_shipments(context: EventContext, sender: str, lot: str) -> bool:
    """Like `complete_voidings`, with other members' shipments. The sender may be lying, so the
    receiver's card remembers them for `reopen_substitutes`, and both others are told."""
    before = context.card(sender, lot).voidings
    for voiding in [it for it in before if it.sender == sender]:
        receiver, left = voiding.receiver, voiding
        for number, part in _substitutes(context, lot, voiding).items():
            left, card = _complete(context, lot, left, number, part), context.card(receiver, lot)
            new = replace(voiding, count=part, shipment=number)
            kept = (*_substituted(context, receiver, lot), new)
            context.cards[receiver, lot] = replace(card, substituted=kept)
            for member in (receiver, read_shipment(context.state, number).sender):
                alert_corrected(context, member, lot, is_loss=True, sender=sender)
    return context.card(sender, lot).voidings != before


def _substitutes(context: EventContext, lot: str, voiding: Voiding) -> dict[int, int]:
    """Returns the amounts, by open shipment of another member, that recent receipts can have meant
    instead of the goods of `voiding`."""
    state, receiver, found = context.state, voiding.receiver, dict[int, int]()
    log = DELIVERY_LOG.get(state, receiver, lot)
    lines = [*(log.lines if log else ()), *context.delivered.get((receiver, lot), ())]
    recent = (it for it in lines if context.now_ms <= it.at_ms + LATE_MS)
    unnamed = [it for it in recent if it.sender is None and not it.is_shipping]
    is_damaged = any(it.held for it in lines if it.is_shipping and it.sender == voiding.sender)
    # A false voiding must not take the hold off goods that the receiver has.
    if not unnamed or (is_damaged and any(it.held for it in unnamed)):
        return found
    last_ms = max(it.at_ms for it in unnamed)
    substituted = _substituted(context, receiver, lot)
    room = DRAWS_MAX - len(substituted)
    # A false receipt can turn each of these into goods that only the sender's debt stands for.
    taken = sum([it.count for it in substituted if it.sender == voiding.sender])
    allowed = exposure_limit(state, lot, voiding.sender) - taken
    left = min(voiding.count, allowed, voidable(lines, voiding.sender, voiding.at_ms))
    for number, shipped_ms, count in _open_amounts(context, receiver, lot) if left > 0 else ():
        if shipped_ms > last_ms or len(found) == room or not (part := min(count, left)):
            continue
        is_own = read_shipment(state, number).sender == voiding.sender
        if not is_own and _has_logged_holds_only(context, lot, number):
            found[number] = part
            left -= part
    return found


def _has_logged_holds_only(context: EventContext, lot: str, number: int) -> bool:
    """Returns True if the delivery log has all the holds that shipment `number` can bring. Only
    those reach the receiver in a correction."""
    state, shipment = context.state, read_shipment(context.state, number)
    log = HoldLog(state, lot, in_transit(shipment.sender, shipment.receiver))
    return not (log.provisional() or has_quarantined(state, shipment.sender, lot))


def _complete(context: EventContext, lot: str, old: Voiding, number: int, count: int) -> Voiding:
    """Gives a voiding `count` millionths from shipment `number`. Returns what it still awaits."""
    left = replace(old, count=old.count - count)
    note_delivery(context, old.receiver, lot, DeliveryLine(old.at_ms, "voided", old.sender, count))
    _replace_voiding(context, lot, old, left)
    _unload(context, lot, number, count, old.sender)
    context.redate(old.sender, lot, count, context.action.event_time_ms, old.until_ms)
    return left


def _substituted(context: EventContext, receiver: str, lot: str) -> list[Voiding]:
    """Returns the voidings that have other members' shipments, and can still lose them."""
    found = context.card(receiver, lot).substituted
    return [it for it in found if context.now_ms <= it.until_ms + _SUBSTITUTED_MS]


def receivable(context: EventContext, lot: str, sender: str | None = None) -> int:
    """Returns the unpacked amount of a lot, from `sender` or anyone, that awaits its receipt."""
    state, member = context.state, context.organization
    routes = routes_to(state, lot, member) if sender is None else [in_transit(sender, member)]
    implied = UNCONFIRMED.get(state, member, lot)
    count = sum([loose_at(state, lot, it) for it in routes])
    return count + (millionths(implied.amount) if implied else 0)


def reopen_substitutes(context: EventContext) -> None:
    """Reopens the shipments that were closed for other members' voidings, as far as a receipt that
    has stopped waiting needs them. Those voidings then await their goods again."""
    member, action = context.organization, context.action
    is_receipt = context.rule.effect in {"receive", "accept"} and action.parent is None
    is_local = action.vouched or (
        action.disposition == RETURNED and action.shipper in {None, member}
    )
    for quantity in action.quantities if is_receipt and not (is_local or action.may_wait) else ():
        lot, short = quantity.item_class, millionths(quantity.amount)
        if not (substituted := _substituted(context, member, lot)):
            continue
        short -= receivable(context, lot)
        for voiding in substituted[::-1]:
            other = read_shipment(context.state, voiding.shipment).sender
            is_meant = action.shipper in {None, member, voiding.sender, other}
            if is_meant and (part := min(short, voiding.count)) > 0:
                _reopen(context, lot, voiding, part)
                short -= part


def return_substitutes(context: EventContext, receiver: str, lot: str) -> None:
    """Reopens the shipments to `receiver` that voidings no longer need, because their senders' own
    goods are on their way after all."""
    for voiding in _substituted(context, receiver, lot):
        own = _open_amounts(context, in_transit(voiding.sender, receiver), lot)
        counts = (it for _, shipped_ms, it in own if shipped_ms <= voiding.until_ms)
        if part := min(sum(counts), voiding.count):
            _reopen(context, lot, voiding, part)


def _reopen(context: EventContext, lot: str, old: Voiding, count: int) -> None:
    """Reverses `_complete` for `count` of a substitute, and looks for the voider's own goods."""
    card, shipment = context.card(old.receiver, lot), read_shipment(context.state, old.shipment)
    kept = [*card.substituted, replace(old, count=old.count - count)]
    kept.remove(old)
    kept = [it for it in kept if it.count]
    context.cards[old.receiver, lot] = replace(card, substituted=tuple(kept))
    _replace_voiding(context, lot, None, replace(old, count=count, shipment=0))
    note_delivery(context, old.receiver, lot, DeliveryLine(old.at_ms, "voided", old.sender, -count))
    _unload(context, lot, old.shipment, -count, old.sender)
    context.redate(old.sender, lot, -count, context.action.event_time_ms, old.until_ms)
    complete_voidings(context, old.sender, lot)
    context.settle(is_correction=True, reclaimed=in_transit(shipment.sender, shipment.receiver))
    pass_on_holds(context)


def _replace_voiding(context: EventContext, lot: str, old: Voiding | None, new: Voiding) -> None:
    """Updates a voiding on both members' cards, so that both are alerted while it awaits goods."""
    for member in dict.fromkeys((new.sender, new.receiver)):
        card = context.card(member, lot)
        kept = [it for it in (*card.voidings, new) if it.count]
        if old in kept:
            kept.remove(old)
        if len(kept) <= DRAWS_MAX:
            context.cards[member, lot] = replace(card, voidings=tuple(kept))
        ask_for_count(context.state, member, lot, 0 if len(kept) <= DRAWS_MAX else new.until_ms)


def imply_arrival(context: EventContext, lot: str, number: int, at_ms: int, count: int) -> None:
    """Books that `count` millionths of shipment `number` arrived at `at_ms` without a receipt. A
    negative `count` takes that back, unless a receipt has confirmed it."""
    shipment = read_shipment(context.state, number)
    member = shipment.receiver
    entry = UNCONFIRMED.get(context.state, member, lot)
    unconfirmed = millionths(entry.amount) if entry else 0
    count, unit = max(count, -unconfirmed), context.goods(lot, 0).units[lot]
    left = amount_of(min(unconfirmed + count, LOT_MILLIONTHS_MAX), unit)
    UNCONFIRMED.put(context.state, member, lot, entry=LooseEntry(left) if left else None)
    # Only a return can have needed goods that turn out to be on hold.
    is_returned = count > 0 and HoldLog(context.state, lot, member).returned_at(at_ms)
    kind: Final = "implied" if is_returned else "used"
    note_delivery(context, member, lot, DeliveryLine(at_ms, kind, shipment.sender, count))
    _deliver(context, lot, number, count, CardLine(at_ms, implied=count))
    pass_on_holds(context)


def _deliver(context: EventContext, lot: str, number: int, count: int, line: CardLine) -> None:
    """Moves `count` millionths from shipment `number` to its receiver, at the time of `line`."""
    state, shipment = context.state, read_shipment(context.state, number)
    member = shipment.receiver
    context.note(member, lot, replace(line, shipped_ms=shipping_of(state, number).event_time_ms))
    _unload(context, lot, number, count, member)
    context.settle(line.at_ms, is_correction=True)


def _unload(context: EventContext, lot: str, number: int, count: int, member: str) -> None:
    """Moves `count` millionths from shipment `number` to the stock of `member`."""
    shipment, back = read_shipment(context.state, number), context.goods(lot, -count)
    context.moves.move_loose(back, member, in_transit(shipment.sender, shipment.receiver))
    _reload(context, number, back)
    back.add(shipment.open)
    write_shipment(context.state, number, replace(shipment, open=back.contents()))


def return_all(context: EventContext, number: int, receipt: int) -> None:
    """Reverses `receipt`, a receiving or voiding event: its goods go back in shipment `number`."""
    shipment, carried, count = read_shipment(context.state, number), Tally(), 0
    sender, receiver = shipment.sender, shipment.receiver
    holder = sender if context.rule.effect == "void" else context.organization
    # A receiver cannot take back what the sender has released since the voiding.
    must_be_held = holder != context.organization

    def send_back(item: str) -> None:
        nonlocal count
        entry = context.find(item)
        context.check_loose(entry)
        if entry.custodian != holder or (must_be_held and not entry.holds & HELD_BY_EVENT):
            raise Rejected("supply.not_undoable")
        context.tally(item, entry, carried)
        count += 1
        context.write(item, replace(entry, custodian=sender, shipment=number))

    context.each_subject(send_back)
    loose = context.amounts(check_held=False)
    way = in_transit(sender, receiver)
    for item_class, wanted in loose.amounts.items() if must_be_held else ():
        holding = HOLDING.get(context.state, item_class, holder)
        if holding is None or holding.held is None or millionths(holding.held) < wanted:
            raise Rejected("supply.not_undoable", "event")
        # The loss also tells a replay that the sender's releases may have meant these goods.
        alert_corrected(context, holder, item_class, is_loss=True)
    context.moves.carry(carried, holder, way)
    context.moves.move_loose(loose, holder, way)
    for lot, amount in loose.amounts.items():
        note_arrival(context, sender, receiver, lot, -amount)
    _date_void(context, number, loose, carried, -1)
    _reload(context, number, loose)
    is_open = Tally(shipment.open)
    is_open.add(carried.contents())
    is_open.add(loose.contents())
    back = replace(
        shipment,
        open=is_open.contents(),
        items=shipment.items + count,
        received=tuple([each for each in shipment.received if each != receipt]),
    )
    write_shipment(context.state, number, back)
    context.shipment = number
