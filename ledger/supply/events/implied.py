"""Performs the unpacking and receiving that an event implies, and skips what it only repeats.

Events report what has already happened. If a member uses goods that are still packed, or still on
their way to it, the ledger performs the missing unpacking or receiving. If the ledger already knows
what an event says about some goods, it skips them (`EventContext.skipped`).

An implied step never grants custody that a receiving event could not. It may unpack another
member's item, but the event's own rule then rejects the event, which discards all changes.
"""

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final, get_args

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.schema.goods import (
    HELD_BY_CUSTODIAN,
    HOLDING,
    IMPLIED,
    ITEM,
    PACKED_ITEMS,
    REMARK,
    SHIPMENT,
    ImpliedEntry,
    PackedItemsEntry,
    RemarkEntry,
)
from ledger.schema.stock import BLOCKED, FOUND, CardLine, Draw, Filling
from ledger.schema.supply_fields import Amount, ClassQuantity, Status
from ledger.supply.amounts import millionths
from ledger.supply.cards import balance_at, credit, past_stock, with_receipt
from ledger.supply.custody import Custody, custody_of, lot_for, lot_of
from ledger.supply.debts import unbacked
from ledger.supply.events.commissioning import class_of
from ledger.supply.events.delivering import pass_on_holds
from ledger.supply.events.event_context import DISPENSER_ROLES, PACKING, EventContext, is_empty
from ledger.supply.events.kits import check_kits
from ledger.supply.events.packing import Unpacker
from ledger.supply.events.picking import custody, pick
from ledger.supply.events.receiving import Arrivals, receivable, shipping_of
from ledger.supply.events.restocking import Restock, return_by_lot
from ledger.supply.events.shipping import read_shipment
from ledger.supply.events.steps import IN_STOCK, RETURNED, Effect, is_export
from ledger.supply.events.vials import has_remainder, is_fresh
from ledger.supply.holdings import doses_at, free_at, holdings_of, location_of, loose_at, routes_to
from ledger.supply.late import draws, fillings
from ledger.supply.late.recounting import containers_of, lots_in
from ledger.supply.late.relocating import holder_of
from ledger.supply.late.sources import Source, Sources
from ledger.supply.naming import gtin_of, names_in
from ledger.supply.packed_amounts import containers_at, incoming, update_index
from ledger.supply.quality.cold_chain import check_reporting_gap
from ledger.supply.quality.holds import place_hold
from ledger.supply.quality.roles import classes_in, manufacturer_of_class
from ledger.supply.quality.verdicts import quarantined_sources
from ledger.supply.tallies import Tally
from ledger.supply.timeline import CLOCK_ERROR_MS, LATE_MS
from ledger.supply.usage import measures

_ARRIVING: Final = ("receive", "accept", "void")
_TAKING: Final = ("ship", "finish", "use", "transform", "pack")
"""The kinds of event whose goods without serial numbers must be unpacked and in stock."""
_SKIPPED: Final = ImpliedEntry(None, 0)


def imply(context: EventContext) -> None:
    """Performs any unpacking and receiving that must have preceded the event but was never
    reported. Records these steps, so that they are known if the event is later reversed."""
    if _may_imply(context):
        _Steps(context).perform()
    for index, quantity in enumerate(context.action.quantities):
        if _is_stated(context, quantity):
            context.skipped[quantity.item_class] = None
        elif _is_given_by_lot(context, quantity.item_class):
            context.check_class(quantity.item_class, f"quantities[{index}].item_class")
            if context.rule.effect == "transform" and _needs_held_packs(context, quantity):
                raise Rejected("supply.quarantined", f"quantities[{index}].amount")
            context.skipped[quantity.item_class] = None
        elif context.is_on_ward and context.action.parent is None:
            _find_on_ward(context, quantity, f"quantities[{index}].amount")
    action, effect = context.action, context.rule.effect
    for item in context.named() if effect in _TAKING else ():
        draws.refill(context, item)
    is_stock = not (action.vouched or context.is_on_ward)
    if effect in _TAKING and is_stock and (action.parent is None or effect in PACKING):
        _Amounts(context).gather()
    _receive_packed(context)
    return_by_lot(context)
    for name in context.skipped:
        IMPLIED.put(context.state, context.number, name, entry=_SKIPPED)


def _find_on_ward(context: EventContext, quantity: ClassQuantity, field: str) -> None:
    """Checks that the wards had a quantity. Then skips it if they only receive it, or opens
    dispensed containers for it if they use it up."""
    state, member, lot = context.state, context.organization, quantity.item_class
    wanted = millionths(quantity.amount)
    there = balance_at(context.card(member, lot), context.action.event_time_ms).ward
    if context.rule.who != "receiver":
        is_short = wanted > there or Restock(context).free(lot, "dispensed", wanted) < wanted
        if is_short and lot not in context.unmatched:
            raise Rejected("supply.not_enough", field)
        return
    doses = doses_at(state, member, lot)
    there += doses.ward + doses.named_ward
    if wanted > there or context.verdict == "hold":  # A ward's quantity cannot be put on hold.
        raise Rejected("supply.not_in_transit", field)
    context.skipped[lot] = None
    context.verdict = None  # A release would fall on held goods in the pharmacy.


def unpack_loss(context: EventContext, lot: str, unit: str) -> None:
    """Unpacks as much of a lot as a count has found missing from the member's containers."""
    context.rule = context.rule._replace(effect="finish")  # A mere observation opens nothing.
    member = context.organization
    before = context.card(member, lot).draws
    _Amounts(context).unpack(ClassQuantity(lot, Amount(0, 0, unit)), member)
    if context.action.event_time_ms > context.at_ms:
        # A count from a fast clock is dated after its own draws. They would seem needless and be
        # put back, which would undo the loss.
        context.cards[member, lot] = replace(context.card(member, lot), draws=before)


def is_repeat(context: EventContext) -> bool:
    """Returns True if the event only repeats what the ledger already knows about all of its goods,
    and so has nothing left to do."""
    action = context.action
    if (
        not context.skipped
        or context.is_report
        or action.devices
        or (context.rule.effect == "pack" and context.borrowed is not None)
        or ((context.rule.effect == "pack" or is_export(action)) and bool(context.passed))
        or (context.rule.is_write_off and any(map(context.is_open, context.passed)))
        or context.rule.who == "dispenser"
        or context.rule.effect == "transform"
    ):
        return False
    names = list(context.subjects)
    if action.parent is None or context.rule.effect in PACKING:
        names += [each.item_class for each in action.quantities]
    return all(each in context.skipped for each in names)


def load_steps(context: EventContext, number: int) -> dict[str, list[str]]:
    """Loads what the ledger inferred from event `number`, so that the event can be reversed.

    Tells `context` to skip the goods on which that event had no effect. Returns a mapping from each
    container to the items that the ledger implicitly unpacked from it.
    """
    picked: dict[str, list[str]] = {}
    classes = [each.item_class for each in context.action.quantities]
    for name in dict.fromkeys([*context.named(), *classes]):
        entry = IMPLIED.get(context.state, number, name)
        if entry is not None and entry.packed is not None:
            picked.setdefault(entry.packed.container, []).append(name)
        elif entry is not None:
            context.skipped[name] = None
    # The containers that the event opened go back too, from the innermost outwards.
    named = set(context.named())
    for container in (opened := list(picked)):
        entry = None if container in named else IMPLIED.get(context.state, number, container)
        if entry is not None and entry.packed is not None:
            named.add(container)
            picked.setdefault(entry.packed.container, []).append(container)
            opened.append(entry.packed.container)
    return picked


def _may_imply(context: EventContext) -> bool:
    action, effect = context.action, context.rule.effect
    if effect == "commission":
        return not action.vouched  # An intake has its own rules for known items.
    if effect == "observe":
        return action.step in IN_STOCK and context.verdict != "hold"
    # Taking a logger off a case says nothing about where the case is.
    return effect != "detach"


class _Steps:
    """Finds and performs the unreported unpacking and receiving that one event's items need."""

    def __init__(self, context: EventContext, effect: Effect | None = None) -> None:
        self._context = context
        self._effect = effect or context.rule.effect
        self._dated: dict[int, None] = {}
        self._picked: dict[str, list[str]] = {}
        self._arriving: dict[str, bool] = {}
        """The items whose arrival is implied. The flag is true for a return to the sender."""

    def perform(self) -> None:
        context, effect, subjects = self._context, self._effect, self._context.subjects
        for item in context.passed:
            self._date_arrival(custody(context, item))
        found = self._unusual(each for each in subjects if each not in context.skipped)
        if effect == "accept" and all(each.shipment is None for each in found):
            return  # The event is an observation.
        parent = context.action.parent if effect in PACKING else None
        for each in found:
            if each.item == parent:
                continue  # The rule needs the parent, and rejects it if it is also a child.
            is_inside = context.stays_packed(each)
            if is_inside or self._repeats(each):
                context.skipped[each.item] = None
                self._date_arrival(each)
                self._note(each, is_inside=is_inside)
            elif effect not in {"commission", "unpack"} and not self._stores_inside(each):
                self._plan(each)
        if parent is not None and parent != context.borrowed:
            self._plan_parent(parent)
        # Another member's item must be rejected for its custody, not for a hold.
        packed = (it for it in found if it.containers)
        check_kits(context, (it for it in packed if holder_of(context, it) == context.organization))
        self._pick(subjects)
        self._receive()

    def _stores_inside(self, found: Custody) -> bool:
        """Notes the arrival of an incoming item that the event observes beside its container. As in
        a receipt, it stays packed. Returns False for any other item."""
        context = self._context
        is_listed = any(it in context.subjects for it in found.containers)
        if self._effect != "observe" or not is_listed or context.action.vouched:
            return False
        if is_incoming := self._receiver(found) == context.organization:
            REMARK.put(context.state, context.number, found.item, entry=RemarkEntry("stocked"))
        return is_incoming

    def _plan_parent(self, parent: str) -> None:
        """Plans the steps for the container that the event fills or empties."""
        context, is_new = self._context, not is_repeat(self._context)
        if self._effect == "pack" and not is_new:
            self._note_refill(parent)
            return
        for each in self._unusual([parent]):
            # Even if its items have already left, an unpacking shows that the container came.
            if is_new or (self._receiver(each) == context.organization and not self._is_late(each)):
                self._plan(each)

    def _note_refill(self, parent: str) -> None:
        """Adds a repeated packing to the container's history, in case an emptying is late."""
        context, found = self._context, custody_of(self._context.state, parent)
        if found is not None:
            self._note(found, is_inside=False)
            PACKED_ITEMS.put(
                context.state,
                context.number,
                entry=PackedItemsEntry(tuple(names_in(context.action.items))),
            )

    def _date_arrival(self, found: Custody) -> None:
        """Gives the implied arrival of a container's amounts the time of its late receipt, so that
        a count includes them only if it came after that."""
        context, at_ms = self._context, self._context.action.event_time_ms
        if self._effect not in {"receive", "accept"} or not found.entry.contains:
            return
        last, _ = context.timeline.locate(found.item, at_ms)
        shipment = None if last is None else SHIPMENT.get(context.state, last.number)
        if last is not None and (counted := FOUND.get(context.state, last.number, found.item)):
            FOUND.put(context.state, last.number, found.item, entry=None)
            lots = lots_in(context, found.item)
            fillings.review_holders(context, found.item, lots, min(at_ms, counted.at_ms))
        if last is None or shipment is None or last.number in self._dated:
            return
        self._dated[last.number] = None
        arrived = Tally(shipment.shipped)
        arrived.add(shipment.open, -1)
        for lot, count in arrived.amounts.items():
            card = context.card(context.organization, lot)
            if any(each.carried for each in card.lines):
                context.cards[context.organization, lot] = with_receipt(card, at_ms, count)
                context.check_lots(len(context.cards))

    def _note(self, found: Custody, *, is_inside: bool) -> None:
        """Adds a repeat to the item's history, because the events that came between may be late."""
        context = self._context
        is_move = is_inside or self._effect != "transform"
        if is_move and not REMARK.get(context.state, context.number, found.item):
            context.write(found.item, found.entry)
            remark = RemarkEntry("repeated", packed=found.entry.packed if is_inside else None)
            REMARK.put(context.state, context.number, found.item, entry=remark)
            # It may turn out to have left its container, or the container to have come back first.
            is_leaving = self._effect == "ship" or context.rule.is_write_off
            is_listed = is_inside and self._effect not in {"receive", "accept"}
            if is_leaving or is_listed or context.action.disposition == RETURNED:
                context.note_ahead(found.containers, context.at_ms)
            if is_leaving and found.containers and not is_inside:
                # Reversing the container's event would also bring this item back into stock.
                entry = context.known(outer := found.outermost)
                history = context.history(outer, entry.history)
                ITEM.put(context.state, outer, entry=replace(entry, history=history))
                REMARK.put(context.state, context.number, outer, entry=RemarkEntry("retracted"))

    def fetch(self, found: Custody) -> None:
        """Unpacks and receives the container `found`, although no event reported that, because the
        current event needs goods inside it."""
        self._plan(found)
        self._pick({found.item: None})
        self._receive()

    def _unusual(self, items: Iterable[str]) -> list[Custody]:
        """Returns the custody records of the `items` that need a closer look: they may have to be
        unpacked or received first, or the event may say nothing new about them."""
        state, member = self._context.state, self._context.organization
        may_repeat = self._effect in {"commission", "unpack", *_ARRIVING}
        found = []
        for item in items:
            entry = state.read(ITEM.key(item), ITEM)
            if entry is None or entry.status == "undone":
                continue
            if entry.packed is None:
                is_still = entry.shipment is None and entry.status == "active" and not may_repeat
                if is_still or (self._effect == "receive" and entry.custodian != member):
                    continue
            custody = custody_of(state, item)
            assert custody is not None, "an item's custody entry is missing from the state"
            found.append(custody)
        return found

    def _receiver(self, found: Custody) -> str | None:
        shipment = found.shipment
        return None if shipment is None else read_shipment(self._context.state, shipment).receiver

    def _repeats(self, found: Custody) -> bool:
        """Returns True if the ledger already knows what the event says about the item `found`."""
        context, action, rule = self._context, self._context.action, self._context.rule
        if found.custodian != context.organization:
            return False
        receiver, is_active = self._receiver(found), found.status == "active"
        match self._effect:
            case "commission":
                repeats = is_active and _has_lot(context, found)
            case "pack":
                repeats = is_active and found.containers[:1] == (action.parent,)
            case "unpack":
                is_out = action.parent not in found.containers
                # An item that has left can be unpacked again only after it has come back.
                is_gone = action.may_wait and not (is_active and receiver is None)
                repeats = is_out and (self._is_late(found) or not (found.containers or is_gone))
            case "ship":
                # Amounts have no serial numbers, so a repeated event would ship them twice.
                repeats = not action.quantities and action.receiver is not None
                repeats = repeats and receiver == action.receiver
            case "receive" | "accept" | "void":
                is_late = self._effect != "void" and action.disposition != RETURNED
                is_late = is_late and receiver != context.organization and self._is_late(found)
                is_here = is_active and receiver is None and not self._came_back(found)
                is_refusal = self._effect == "void" and action.receiver == context.organization
                repeats = is_late or (is_here and not is_refusal)
            case "transform":
                # One vial serves several preparations, and a factory's drum can last for months.
                is_usable = is_fresh(context, found.item) or not _is_compounding(context)
                may_be_refilled = action.may_wait and not found.entry.lot
                is_open = found.entry.status == "consumed" and not may_be_refilled
                repeats = is_open and is_usable and has_remainder(context, found.item)
            case _:
                is_write_off = rule.is_write_off and not action.quantities
                repeats = is_write_off and found.status in {rule.status, "destroyed"}
        return repeats

    def _came_back(self, found: Custody) -> bool:
        """Returns True if the receipt or voiding of a packed item that the member has should wait
        for events in which the item left. If none arrive, it was only a repeat."""
        context, is_voiding = self._context, self._effect == "void"
        may_be_announced = found.entry.vouch is not None and not is_voiding
        if not context.action.may_wait or not found.containers or may_be_announced:
            return False
        last, _ = context.timeline.locate_with_openings(found.item, context.at_ms)
        if last is None or last.effect == "ship":
            return False
        if is_voiding:
            return last.effect != "void" or context.at_ms > last.at_ms + CLOCK_ERROR_MS
        if context.action.disposition == RETURNED:
            return not last.is_return
        packers = [it.member for it in context.timeline.after(found.item, 0) if it.container]
        return last.effect not in _ARRIVING and packers[-1:] == [context.organization]

    def _is_late(self, found: Custody) -> bool:
        """Returns True if the event being executed is dated before the latest event in the history
        of the item `found` or, if that item is packed, of its outermost container."""
        return self._context.at_ms < found.outer.dated_ms

    def _plan(self, found: Custody) -> None:
        """Works out whether the item `found` must be unpacked or received before the event can
        apply, and adds those steps to the plan."""
        context, effect = self._context, self._effect
        receiver = self._receiver(found)
        # An outside supplier's file announces goods, and cannot confirm that they arrived.
        is_incoming = receiver == context.organization and not context.action.vouched
        is_outgoing = receiver is not None and found.custodian == context.organization
        if not is_incoming:
            if effect in {"accept", "observe"}:
                return
            if is_outgoing and context.rule.is_write_off:
                return  # The event can only put the item on quality hold.
            if is_outgoing and effect == "receive" and context.action.disposition == RETURNED:
                # A delivery that comes back undelivered is voided.
                self._arriving[found.item] = True
                context.skipped[found.item] = None
        elif effect not in _ARRIVING:
            self._arriving[found.item] = False
        # Unpacking goes from the outermost container inwards. A scan on arrival opens nothing.
        if effect not in {*_ARRIVING, "observe"} and found.status == "active":
            for outer, inner in pairwise(reversed(found.containers)):
                self._picked.setdefault(outer, []).append(inner)
                if is_incoming:
                    self._arriving[inner] = False
        if found.containers:
            self._picked.setdefault(found.containers[0], []).append(found.item)
            context.touch_containers(found.containers)

    def _pick(self, subjects: dict[str, None]) -> None:
        """Unpacks the items that `_plan` selected. If that empties a container in transit that the
        event does not list in `subjects`, also receives it, so that its shipment can close."""
        context = self._context
        for container, items in self._picked.items():
            pick(context, container, list(dict.fromkeys(items)))
            for item in (it for it in items if self._effect == "void" or self._arriving.get(it)):
                context.watch(item)  # A receipt of its container may have yet to arrive.
        for container, items in self._picked.items():
            returning = self._effect == "void" or self._arriving.get(items[0], False)
            found = custody_of(context.state, container)
            while found is not None and is_empty(context.container(found.item)):
                party = found.custodian if returning else self._receiver(found)
                is_ours = context.organization in {party, self._receiver(found)}
                if found.shipment is None or not is_ours:
                    break
                if found.item not in subjects or found.item in context.skipped:
                    self._arriving[found.item] = returning
                if not found.containers:
                    break
                pick(context, found.containers[0], [found.item])
                found = custody_of(context.state, found.containers[0])

    def _receive(self) -> None:
        context = self._context
        for returning in dict.fromkeys(self._arriving.values()):
            arrivals = Arrivals(context, returning=returning)
            for item, is_return in self._arriving.items():
                if is_return == returning:
                    arrivals.take(item)
                    if self._effect == "observe" and context.is_named(item):
                        REMARK.put(
                            context.state, context.number, item, entry=RemarkEntry("arrived")
                        )
            arrivals.close()
            lots = {} if returning else quarantined_sources(context)
            context.settle()
            # The sender's quarantine travels with the goods, as it does in an explicit receipt.
            for item in self._arriving if lots else ():
                if any(it in lots for it in classes_in(context.state, item, context.known(item))):
                    place_hold(context.state, item, HELD_BY_CUSTODIAN)
            context.shipment = None


class _Amounts:
    """Unpacks and receives as many goods without serial numbers as an event needs, if the member
    did not report those steps."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._named = set(context.named() if context.action.quantities else ())
        self._is_indexed = False
        self._shipments = 0

    def gather(self) -> None:
        """Makes up any shortfall in the unpacked stock that the event needs.

        It unpacks containers that the member has, then receives unpacked deliveries, and then
        unpacks containers that are on their way. If that is not enough, the event is rejected
        later.
        """
        context = self._context
        for index, quantity in enumerate(context.action.quantities):
            name = quantity.item_class
            if context.rule.effect == "ship" and not context.action.may_wait:
                draws.explain_surplus(context, name)
            if name in context.skipped or name in context.unmatched or self._lack(quantity) <= 0:
                continue
            if self._had_enough(quantity):
                continue  # Only later events lack goods (`ledger.supply.late.reviewing`).
            lot = lot_of(context.state, name)
            if lot is None or lot.amount is None or lot.unit != quantity.amount.unit:
                continue
            try:
                self.unpack(quantity, context.organization)
                while self._receive(quantity):
                    pass  # What has arrived may be unbacked.
                self.unpack(quantity, incoming(context.organization))
                self._unpack_departed(quantity)
            except Rejected as rejection:
                raise Rejected(rejection.code, f"quantities[{index}].amount") from None

    def _unpack_departed(self, quantity: ClassQuantity) -> None:
        """Draws on containers that the member has passed on since the event or an earlier draw."""
        context = self._context
        if (lack := context.lack(quantity)) > 0:
            past = Sources(context, context.organization, quantity.item_class, context.at_ms)
            lack -= past.take(Source.DEPARTED, context.at_ms, lack)
            before = past.card.draws
            past.exchange(context.at_ms, lack)
            if past.card.draws != before:
                self._is_indexed = False
                self.unpack(quantity, context.organization)

    def _had_enough(self, quantity: ClassQuantity) -> bool:
        """Returns True for a late event whose goods were unpacked and in stock at its time."""
        context, lot, at_ms = self._context, quantity.item_class, self._context.action.event_time_ms
        card = context.card(context.organization, lot)
        if past_stock(card, at_ms) < 0 or unbacked(context.state, lot, context.organization):
            return False
        then = balance_at(card, at_ms)
        return then.stock - then.packed >= millionths(quantity.amount)

    def _containers(self, quantity: ClassQuantity, place: str) -> list[str]:
        """Returns enough containers at `place` to make up a shortfall, if possible. Omits those
        that the event lists. Containers on quality hold come last."""
        state, lack = self._context.state, self._context.lack(quantity)
        if lack <= 0:
            return []
        if not self._is_indexed:  # The event's own items may have been unpacked or received.
            update_index(state)
            self._is_indexed = True
        free, held = [], []
        for item, count in containers_at(state, quantity.item_class, place):
            found = custody(self._context, item)
            if not self._named.isdisjoint((item, *found.containers)):
                continue
            if found.shipment and self._is_shipped_later(found):
                continue
            if found.holds:
                held.append(item)
                continue
            free.append(item)
            lack -= count
            if lack <= 0:
                break
        return free + held

    def _is_shipped_later(self, found: Custody) -> bool:
        """Returns True if the event can wait, and the container had yet to leave its sender."""
        context = self._context
        later = context.timeline.after(found.outermost, context.at_ms)
        return context.action.may_wait and any(it.number == found.shipment for it in later)

    def _shipped_ms(self, found: Custody) -> int:
        """Returns when a container was sent to the member, if it was elsewhere at the event's time.
        Otherwise, returns 0."""
        timeline, at_ms = self._context.timeline, self._context.at_ms
        if found.outer.dated_ms <= at_ms:
            return 0
        last, _ = timeline.locate(found.item, at_ms)
        moves = (*filter(None, [last]), *timeline.after(found.outermost, at_ms))
        return next((it.at_ms for it in moves if it.holder == self._context.organization), 0)

    def unpack(self, quantity: ClassQuantity, place: str) -> None:
        context, name = self._context, quantity.item_class
        for container in self._containers(quantity, place):
            inside = Tally(context.container(container).loose).amounts.get(name, 0)
            count = min(inside, context.lack(quantity))
            if count <= 0:
                continue
            found = custody(context, container)
            context.touch_containers([container, *found.containers])
            for each in (container, *found.containers):
                check_reporting_gap(context, each)
            at_ms = fillings.latest_ms(context, container, name)
            if not fillings.level_at(context, container, name, context.at_ms):
                # The container was still empty, so it is a later event that needs its goods.
                lines = context.card(context.organization, name).lines
                at_ms = max([at_ms, *(it.at_ms for it in lines[-1:])])
            at_ms = max(at_ms, self._shipped_ms(found))
            draws.note_draw(context, context.organization, name, Draw(at_ms, count, container))
            if found.containers and not (found.shipment or custody(context, container).holds):
                # The case stays on its pallet, in case the draw has to be put back.
                drawn, is_late = Filling(at_ms, place, -count), context.precedes(place, name)
                fillings.change(context, container, name, drawn, is_correction=is_late)
                continue
            _Steps(context).fetch(found)
            unpacker = Unpacker(context, container)
            unpacker.take_amounts(context.goods(name, count), at_ms)
            unpacker.close()
            context.settle(at_ms)

    def _lack(self, quantity: ClassQuantity) -> int:
        """Returns the event's shortfall if it takes no unbacked goods."""
        context, lot = self._context, quantity.item_class
        at_ms = context.at_ms if context.action.may_wait else None
        lack = context.lack(quantity) + unbacked(context.state, lot, context.organization, at_ms)
        had = past_stock(context.card(context.organization, lot), context.action.event_time_ms)
        if had >= 0 and context.rule.status != "administered":  # A later count hides a shortfall.
            return max(lack, millionths(quantity.amount) - had)
        return lack

    def _skips_deliveries(self, quantity: ClassQuantity, lack: int) -> bool:
        """Returns True if deliveries on hold would reject a late export that can do without them.
        The intake that explains the export may be waiting for it."""
        context, lot, member = self._context, quantity.item_class, self._context.organization
        if context.moves_held or not is_export(context.action):
            return False
        state, at_ms = context.state, context.action.event_time_ms
        had = credit(state, member, lot, context.card(member, lot), at_ms)
        routes = routes_to(state, lot, member) if had >= millionths(quantity.amount) else []
        return any(free_at(state, lot, it) < min(lack, loose_at(state, lot, it)) for it in routes)

    def _receive(self, quantity: ClassQuantity) -> bool:
        """Receives unpacked deliveries. Returns True if that brought in any unbacked goods."""
        context, lack = self._context, self._lack(quantity)
        if lack <= 0 or self._skips_deliveries(quantity, lack):
            return False
        arrivals = Arrivals(context, returning=False)
        taken = arrivals.take_implied(quantity, lack)
        for number, count in arrivals.drawn(quantity.item_class).items():
            draw = Draw(context.action.event_time_ms, count, None, number)
            draws.note_draw(context, context.organization, quantity.item_class, draw)
            if shipping_of(context.state, number).event_time_ms > draw.at_ms:
                context.review(context.organization, quantity.item_class, draw.at_ms)
        self._shipments += len(arrivals.shipments())
        context.check_lots(self._shipments)
        arrivals.close()
        for since_ms, cause in quarantined_sources(context).values():
            context.moves.hold(taken, context.organization, since_ms, cause)
        context.settle()
        pass_on_holds(context)
        context.shipment = None
        return bool(taken and unbacked(context.state, quantity.item_class, context.organization))


def _receive_packed(context: EventContext) -> None:
    """Receives the containers that a receipt's quantities came in. The receipt has to wait first,
    or it would take a container in place of an unpacked delivery whose shipping is late."""
    action, effect = context.action, context.rule.effect
    is_receipt = effect == "receive" or (effect == "accept" and not action.items)
    # A hold could not reach the right goods, and a return may come from a ward.
    is_plain = context.verdict != "hold" and action.disposition != RETURNED
    if is_receipt and is_plain and not (action.may_wait or action.vouched or action.parent):
        for quantity in action.quantities:
            _PackedReceipt(context, quantity).perform()


class _PackedReceipt:
    """Matches a received quantity with whole containers, if unpacked deliveries fall short. A part
    of a container matches nothing, because receiving the container would hide that goods are
    missing. The stock card keeps a container's other lots as `carried` for their own receipts."""

    def __init__(self, context: EventContext, quantity: ClassQuantity) -> None:
        self._context, self._member = context, context.organization
        self._lot, self._wanted = quantity.item_class, millionths(quantity.amount)
        self._sender = None if context.action.shipper == self._member else context.action.shipper

    def perform(self) -> None:
        context = self._context
        short = self._wanted - receivable(context, self._lot, self._sender)
        if short <= 0 or self._lot in context.skipped or self._lot in context.unmatched:
            return
        for count in dict.fromkeys((short, self._wanted)):
            if self._match(count):
                context.received_packed.add(context.goods(self._lot, count).contents())
                return

    def _match(self, wanted: int) -> bool:
        """Receives containers with exactly the `wanted` amount. Returns False if it finds none."""
        context, key = self._context, (self._member, self._lot)
        at_ms, lines = context.action.event_time_ms, context.card(*key).lines
        since_ms = at_ms - LATE_MS  # An older arrival belongs to another delivery.
        wanted -= _fitting(self._reported(), wanted)
        confirmed = _fitting([it.carried for it in lines if it.at_ms > at_ms], wanted)
        cases = self._incoming(wanted - confirmed)
        wanted -= sum(cases.values())
        earlier = [it.carried for it in lines if since_ms <= it.at_ms <= at_ms]
        confirmed += _fitting(earlier, wanted - confirmed)
        if confirmed < wanted:
            return False
        for case in cases:
            self._fetch(case)
        if confirmed:
            context.cards[key] = with_receipt(context.card(*key), at_ms, confirmed, since_ms)
            for case in filter(None, [it.container for it in context.card(*key).draws]):
                if self._was_underway(case):
                    self._note_receipt(case, RemarkEntry("stocked"))
        return True

    def _was_underway(self, container: str) -> bool:
        last, _ = self._context.timeline.locate(container, self._context.at_ms)
        is_incoming = last and last.is_underway and last.holder == self._member
        return bool(last and is_incoming and self._sender in {None, last.member})

    def _reported(self) -> Iterator[int]:
        """Yields the amount in each container that this receipt or a later one lists."""
        context, at_ms = self._context, self._context.at_ms
        may_have = context.action.items or context.precedes(self._member, self._lot)
        for case in containers_of(context, self._lot) if may_have else ():
            found = custody(context, case)
            is_named = any(map(context.is_named, (case, *found.containers)))
            if (is_named or found.outer.dated_ms > at_ms) and self._was_underway(case):
                chain = (case, *context.timeline.locate(case, at_ms)[1])
                if is_named or any(map(self._is_listed_later, chain)):
                    yield max(fillings.level_at(context, case, self._lot, at_ms), 0)

    def _is_listed_later(self, container: str) -> bool:
        state, at_ms = self._context.state, self._context.at_ms
        moves = self._context.timeline.after(container, at_ms)
        receipts = (it.number for it in moves if it.is_receipt and it.member == self._member)
        implied = (RemarkEntry("arrived"), RemarkEntry("stocked"))  # These count as `carried`.
        return any(REMARK.get(state, it, container) not in implied for it in receipts)

    def _incoming(self, wanted: int) -> dict[str, int]:
        """Returns containers in transit whose amounts fit in `wanted`, the largest first."""
        context, lot, found = self._context, self._lot, dict[str, int]()
        update_index(context.state)
        rows = containers_at(context.state, lot, incoming(self._member)) if wanted else ()
        for item, count in sorted(rows, key=lambda it: -it[1]):
            if count > wanted or not self._was_underway(item):
                continue
            chain = (item, *custody(context, item).containers)
            if any(it in found or context.is_named(it) for it in chain):
                continue
            for each in reversed(chain):  # A pallet arrives with its cases if they all fit.
                if (size := Tally(context.container(each).contents).amounts[lot]) <= wanted:
                    found[each], wanted = size, wanted - size
                    break
        return found

    def _fetch(self, container: str) -> None:
        context = self._context
        context.touch_containers([container])
        others = Tally(context.container(container).contents).amounts | {self._lot: 0}
        _Steps(context, "observe").fetch(custody(context, container))
        self._note_receipt(container, RemarkEntry("arrived"))
        for lot, count in others.items():
            context.note(self._member, lot, CardLine(context.action.event_time_ms, carried=count))

    def _note_receipt(self, container: str, remark: RemarkEntry) -> None:
        """Makes an arrival more than a guess, so that the sender cannot void the container."""
        self._context.write(container, self._context.known(container))
        REMARK.put(self._context.state, self._context.number, container, entry=remark)


def _fitting(amounts: Iterable[int], limit: int) -> int:
    """Returns the sum of as many `amounts` as fit in `limit`, taking the largest first."""
    total = 0
    for count in sorted(amounts, reverse=True) if limit else ():
        total += count if total + count <= limit else 0
    return total


def _has_lot(context: EventContext, found: Custody) -> bool:
    """Returns True if the ledger already has the item `found` with the lot and expiry date that
    this commissioning event gives it."""
    gtin, known = gtin_of(found.item), found.entry.lot
    if (
        found.entry.vouch is not None
        and manufacturer_of_class(context.state, known) == found.custodian
    ):
        return False  # The manufacturer has yet to confirm this serial number.
    return not gtin or (known == class_of(gtin, context.action.lot) and _has_expiry(context, known))


def _has_expiry(context: EventContext, item_class: str) -> bool:
    lot, facts = lot_for(context.state, item_class, context.organization), context.action.lot
    return lot is not None and (
        facts is None or facts.expires_ms is None or lot.is_labeled(facts.expires_ms)
    )


def _is_stated(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if a commissioning event only reports stock that the member already has: the
    product is another manufacturer's, and the member has at least `quantity` of it."""
    state, member, item_class = context.state, context.organization, quantity.item_class
    if context.rule.effect != "commission" or context.action.vouched:
        return False
    holding = HOLDING.get(state, item_class, member)
    if holding is None or manufacturer_of_class(state, item_class) == member:
        return False
    there = holding.amount or Amount(holding.pieces, 0, "")
    is_there = there.unit == quantity.amount.unit
    is_there = is_there and millionths(quantity.amount) <= millionths(there)
    return is_there and _has_expiry(context, item_class)


def _needs_held_packs(context: EventContext, quantity: ClassQuantity) -> bool:
    """Returns True if the member has packs of a lot on hold, and too few others for `quantity`."""
    holding = HOLDING.get(context.state, quantity.item_class, context.organization)
    blocked = BLOCKED.get(context.state, context.organization, quantity.item_class)
    if holding is None or blocked is None:
        return False
    _, _, free = measures(holding, blocked)[0]
    return free < (1 if quantity.amount.unit else millionths(quantity.amount))


def _is_compounding(context: EventContext) -> bool:
    """Returns True for a transformation by a hospital, clinic or pharmacy."""
    if context.rule.effect != "transform":
        return False
    return organization_of(context.state, context.organization).role in DISPENSER_ROLES


def _is_given_by_lot(context: EventContext, item_class: str) -> bool:
    """Returns True if the event uses packs of a lot without giving serial numbers, although the
    member's past, current and incoming goods of that lot all have serial numbers.

    The ledger cannot tell which pack was used, so the event changes only the stock figure.
    """
    is_use = context.rule.who == "dispenser" or _is_compounding(context)
    if not is_use or context.action.parent is not None:
        return False
    places = (location_of(context.organization, status) for status in get_args(Status))
    found = [HOLDING.get(context.state, item_class, place) for place in places]
    found += holdings_of(context.state, item_class, context.organization)
    return any(found) and all(each is None or each.amount is None for each in found)
