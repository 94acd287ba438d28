"""Error declarations, which reverse an organization's own event (invariant 13 of docs/ledger.md).

A declaration is a copy of the event that is marked as erroneous (EPCIS 2.0, 7.4.1.4). An event is
reversed as a whole, within the consortium's time limit, and only if all later events on its items
were reversed too. The items keep any quality holds and time out of temperature range gained since.
Both events stay in the history and link to each other.
"""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.schema.goods import EVENT, EVENT_NUMBER, ITEM, RECENT_EVENTS_MAX, REMARK, EventEntry
from ledger.schema.supply_fields import ClassQuantity
from ledger.supply.amounts import millionths
from ledger.supply.dispensings import remove_dispensing
from ledger.supply.events.attaching import attach, detach_devices
from ledger.supply.events.commissioning import uncommission
from ledger.supply.events.counting import count
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.facts import facts_of
from ledger.supply.events.finishing import (
    restore_all,
    reverse_finish,
    reverse_stated,
    reverse_use,
)
from ledger.supply.events.implied import is_repeat, load_steps
from ledger.supply.events.packing import link_packaging, pack, take_out
from ledger.supply.events.picking import put_back
from ledger.supply.events.receiving import return_all
from ledger.supply.events.restocking import return_by_lot, reverse_restock
from ledger.supply.events.shipping import reverse_shipment
from ledger.supply.events.steps import RETURNED, is_count, is_ending, rule_of
from ledger.supply.events.transforming import is_draw, reverse_recording, reverse_transformation
from ledger.supply.histories import NO_HISTORY, latest, numbers_between
from ledger.supply.hold_log import HoldLog
from ledger.supply.late.arranging import Late
from ledger.supply.late.settling import unsettle
from ledger.supply.timeline import LOOK_BACK_MAX, is_effective, time_of

UNDO_MS: Final = 30 * DAY_MS
"""How long an event can be reversed, in block time."""
EVENTS_SEARCHED_MAX: Final = RECENT_EVENTS_MAX
"""An event that moved or changed items can be reversed only if it is among this many latest events
of each of those items."""


def undo(context: EventContext) -> int | None:
    """Reverses the event that an error declaration refers to, and returns that event's number.

    If there is no such event, raises `Rejected`, or returns None for a record-only declaration.
    """
    action = context.action
    number = EVENT_NUMBER.get(context.state, action.event, context.request.author, action.binding)
    if number is None:
        if not action.binding:
            return None
        raise Rejected("supply.unknown_event", "event")
    entry = EVENT.get(context.state, number.number)
    assert entry is not None, "an indexed event is missing from the state"
    _check(context, entry)
    EVENT.put(context.state, number.number, entry=replace(entry, error=context.number))
    reverse_stated(context, number.number)
    for each in action.quantities if entry.binding else ():
        _restore_holds(context, each, entry)
    if entry.holds_stock:
        if context.rule.effect != "observe":
            raise Rejected("supply.not_undoable", "event")
        context.unmatched = [each.item_class for each in action.quantities]
    if entry.binding and is_count(action):
        count(context)
    elif entry.binding:
        _undo_steps(context, number.number, entry)
    elif context.rule.effect == "transform":
        reverse_recording(context, number.number)
    return number.number


def _restore_holds(context: EventContext, quantity: ClassQuantity, entry: EventEntry) -> None:
    """Takes back what the event `entry` has released. The goods of a write-off or shipping bring
    their holds back themselves."""
    lot, at_ms = quantity.item_class, time_of(entry)
    log = HoldLog(context.state, lot, context.organization)
    if entry.despite_hold:
        log.summarize()  # Raising the event's limit later would count the returning holds twice.
    before = log.held()
    if context.verdict == "release":
        log.withdraw_release(at_ms, millionths(quantity.amount))
    else:
        log.forget_releases(at_ms)
    if log.held() > before:  # This updates the stock, which may now be too small for the holds.
        context.moves.report(context.goods(lot, 0), context.organization, at_ms, 1)
        context.settle()


def _undo_steps(context: EventContext, number: int, entry: EventEntry) -> None:
    """Reverses the binding event `number`, and the unpacking that it implied."""
    unsettle(context, number)
    repeated = _check_repeats(context, number, entry)
    context.guard = guard = _Guard(context, number).check
    picked = load_steps(context, number)
    return_by_lot(context)
    late = Late(context)
    late.load(number)
    if context.rule.effect == "detach":
        context.skipped.clear()  # Even after a late removal, attaching needs the item at hand.
    if not is_repeat(context):
        with late.borrowing():
            _reverse(context, number, entry)
    # An implied receipt is not reversed, because a later one may have been skipped as a repeat.
    if picked:
        context.settle()  # Putting items back needs the counts after the reversal.
    for container, items in picked.items():
        put_back(context, number, container, items)
        # A late event may have shown that the container had left before they were picked from it.
        last, _ = context.timeline.locate(container, context.at_ms - 1)
        if last and (last.holder, last.status) != (context.organization, "active"):
            context.unsettled.update(dict.fromkeys(items))
    late.give_back(number, guard)
    for item in repeated if context.rule.effect != "commission" else ():
        # A repeat may be the event's correction, so it has to take effect now.
        moves = context.timeline.after(item, -1)
        if any(it.number > number and not it.is_applied for it in moves):
            context.unsettled[item] = None


def _check(context: EventContext, entry: EventEntry) -> None:
    if entry.error is not None or entry.declares_error:
        raise Rejected("supply.declared_already", "event")
    if entry.tag is not None and context.action.tag is None:
        raise Rejected("supply.no_tag", "tag")
    if entry.facts != facts_of(context.action):
        raise Rejected("supply.declaration_differs", "event")
    if context.now_ms > entry.recorded_ms + UNDO_MS:
        raise Rejected("supply.undo_too_late", "event")


def _check_repeats(context: EventContext, number: int, entry: EventEntry) -> list[str]:
    """Returns the items of event `number` that have later events with a remark, such as repeats."""
    state, found = context.state, dict[str, None]()
    for item in context.named() if context.rule.effect not in {"observe", "use"} else ():
        known = ITEM.get(state, item)
        history = known.history if known else NO_HISTORY
        since = numbers_between(state, item, history, number + 1, context.number)
        for each in islice(since, LOOK_BACK_MAX):  # The rest could not see the event.
            remark = REMARK.get(state, each, item)
            if remark and (late := EVENT.get(state, each)) and is_effective(late):
                if remark.packed is None and _rests_on(context, entry, late, remark.kind):
                    raise Rejected("supply.not_undoable", "event")
                found[item] = None
    return list(found)


def _rests_on(context: EventContext, entry: EventEntry, late: EventEntry, kind: str) -> bool:
    """Returns True if the event `late`, whose remark is of this `kind`, cannot stand without the
    event `entry`, which is being reversed."""
    if entry.before and (late.step, late.disposition) == (entry.step, entry.disposition):
        return True  # Settling cannot carry out the repeat of a write-off or return.
    if kind == "repeated" and context.rule.effect == rule_of(late).effect == "ship":
        is_marked = late.disposition == RETURNED or late.reports_problem or late.vouched
        if context.ships_held and not is_marked:
            return True  # No one has checked that the repeat may ship these goods.
    if time_of(late) < context.at_ms and late.organization != context.organization:
        return False  # Only a member's own events can bring back what it has used up.
    # A late event that used the item up left it in stock because of its other events, even mere
    # repeats, so the item could be used a second time without them.
    return is_ending(late) and kind in {"passed", "repeated"}


class _Guard:
    """Prevents the reversal of an event while any of its items has a later, unreversed event."""

    def __init__(self, context: EventContext, number: int) -> None:
        self._context = context
        self._number = number
        self._reversed: dict[int, bool] = {}

    def check(self, item: str) -> None:
        """Raises `Rejected` if `item` has a later event that has not been reversed."""
        history, opened = self._context.known(item).history, self._context.container(item).opened
        if self._number < opened < self._context.number and not self._is_reversed(opened):
            raise Rejected("supply.not_undoable")
        for number in latest(self._context.state, item, history, EVENTS_SEARCHED_MAX):
            if number == self._number:
                return
            remark = REMARK.get(self._context.state, number, item)
            is_moot = remark is not None and remark.kind in {"repeated", "passed", "stocked"}
            if remark is None:
                is_moot = is_draw(self._context.state, number, item)
            elif remark.is_late_making:
                is_moot = True
            elif remark.kind == "held":
                is_moot = not ((it := EVENT.get(self._context.state, number)) and is_ending(it))
            if not (is_moot or number == self._context.number or self._is_reversed(number)):
                break
        raise Rejected("supply.not_undoable")

    def _is_reversed(self, number: int) -> bool:
        found = self._reversed.get(number)
        if found is None:
            entry = EVENT.get(self._context.state, number)
            assert entry is not None, "an event in an item's history is missing"
            found = self._reversed[number] = entry.error is not None
        return found


def _reverse(context: EventContext, number: int, entry: EventEntry) -> None:  # noqa: C901 - one match
    action = context.action
    named = bool(action.items or action.quantities)
    match context.rule.effect:
        case "commission" if entry.before is None:
            uncommission(context, action.items, action.quantities, "items", "quantities")
        case "pack":
            take_out(context)
            link_packaging(context, -1)
            detach_devices(context, action.devices)
        case "unpack" | "detach" if named or action.devices:
            pack(context)
            attach(context)
        case "ship" if action.receiver is None:
            remove_dispensing(context, number, restore_all(context, "exported", "active"))
        case "ship":
            reverse_shipment(context, number)
        case "receive" | "accept" | "void" if entry.shipment is not None:
            return_all(context, entry.shipment, number)
        case "receive" if entry.before is not None:
            reverse_restock(context, entry.before)
        case "finish" if entry.before is not None:
            reverse_finish(context, number, entry.before)
        case "use":
            reverse_use(context, number)
        case "transform":
            reverse_transformation(context, number)
        case "observe" | "accept":
            _mark(context)
        case _:
            raise Rejected("supply.not_undoable", "event")


def _mark(context: EventContext) -> None:
    """Reverses an event that moved no goods, by only adding the error declaration to each listed
    item's history."""
    context.guard = None

    def touch(item: str) -> None:
        context.write(item, context.known(item))

    if context.action.parent is not None:
        context.at("parent", touch, context.action.parent)
    context.each(context.action.items, "items", touch)
    context.amounts(check_held=False)
