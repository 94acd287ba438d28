"""Error declarations, which reverse an organization's own event (invariant 13 of docs/ledger.md).

A declaration is a copy of the event that is marked as erroneous (EPCIS 2.0, 7.4.1.4). An event is
reversed as a whole, within the consortium's time limit, and only if all later events on its items
were reversed too. The items keep any quality holds and time out of temperature range gained since.
Both events stay in the history and link to each other.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.schema.goods import (
    EVENT,
    EVENT_NUMBER,
    IMPLIED,
    ITEM,
    RECENT_EVENTS_MAX,
    REMARK,
    EventEntry,
)
from ledger.schema.stock import HoldLine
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
from ledger.supply.events.resuming import forget_use, resume, resumed
from ledger.supply.events.shipping import reverse_shipment
from ledger.supply.events.steps import RETURNED, USED, is_count, is_ending, rule_of
from ledger.supply.events.transforming import is_draw, reverse_recording, reverse_transformation
from ledger.supply.histories import numbers_between
from ledger.supply.hold_log import HoldLog
from ledger.supply.late.arranging import Late
from ledger.supply.late.settling import events_since, is_moot, unsettle
from ledger.supply.quality.verdicts import releases_amounts
from ledger.supply.timeline import LOOK_BACK_MAX, Move, is_effective, time_of

UNDO_MS: Final = 30 * DAY_MS
"""How long an event can be reversed, in block time."""
EVENTS_SEARCHED_MAX: Final = RECENT_EVENTS_MAX
"""An event that moved or changed items can be reversed only if it is among this many latest events
of each of those items, apart from those that `events_since` omits."""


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
    if releases_amounts(context) and not entry.from_device:
        log.withdraw_release(at_ms, millionths(quantity.amount))
    elif context.returned_to:
        sent = HoldLine(at_ms, -millionths(quantity.amount), returned_to=context.returned_to)
        # An export's reversal bypasses the delivery log, which alone remembers the holds that
        # provisional ones have replaced.
        way = HoldLog(context.state, lot, context.returned_to)
        is_replaced = context.action.receiver is None and way.provisional()
        log.forget_return(sent, min(way.firm(), -sent.change) if is_replaced else None)
    else:
        log.forget_releases(at_ms)
    if log.held() > before:  # This updates the stock, which may now be too small for the holds.
        context.moves.report(context.goods(lot, 0), context.organization, at_ms, 1)
        context.settle()


def _undo_steps(context: EventContext, number: int, entry: EventEntry) -> None:
    """Reverses the binding event `number`, and the unpacking that it implied."""
    unsettle(context, number)
    resuming = {it: resumed(context, it) for it in context.named()}
    repeated = _check_repeats(context, number, entry, resuming)
    context.guard = guard = partial(_check_latest, context, number)
    picked = load_steps(context, number)
    _check_overdue(context)
    return_by_lot(context)
    late = Late(context)
    late.load(number)
    if context.rule.effect == "detach":
        context.skipped.clear()  # Even after a late removal, attaching needs the item at hand.
    if context.rule.effect == "commission" and not entry.vouched:
        _keep_repeated(context, number, repeated, guard)
    if not is_repeat(context):
        with late.borrowing():
            _reverse(context, number, entry)
    for item, moves in resuming.items():
        resume(context, item, moves)
    # An implied receipt is not reversed, because a later one may have been skipped as a repeat.
    if picked:
        context.settle()  # Putting items back needs the counts after the reversal.
    for container, items in picked.items():
        _put_back(context, number, container, items)
    late.give_back(number, guard)
    _forget_ward(context)
    for item in repeated if context.rule.effect != "commission" else ():
        # A repeat may be the event's correction, so it has to take effect now.
        moves = context.timeline.after(item, -1)
        if any(it.number > number and not it.is_applied for it in moves):
            context.unsettled[item] = None


def _put_back(context: EventContext, number: int, container: str, items: list[str]) -> None:
    put_back(context, number, container, items)
    # A late event may have shown that the container had left before they were picked from it.
    last, _ = context.timeline.locate(container, context.at_ms - 1)
    if last and (last.holder, last.status) != (context.organization, "active"):
        # A voiding has also brought back the container that it emptied.
        emptied = [container] if context.rule.effect == "void" else []
        context.unsettled.update(dict.fromkeys((*emptied, *items)))
    for item in items if context.rule.status == "decommissioned" else ():
        forget_use(context, item)  # A late dispensing of the container may have added one.


def _forget_ward(context: EventContext) -> None:
    """Takes back the uses of packs that only the reversed dispensing had put on a ward before their
    write-off."""
    for item in context.watched if context.rule.status == "dispensed" else ():
        if context.own_status(item) == "decommissioned":
            forget_use(context, item)


def _check(context: EventContext, entry: EventEntry) -> None:
    if entry.error is not None or entry.declares_error:
        raise Rejected("supply.declared_already", "event")
    if entry.whole and not context.whole and entry.binding and context.rule.effect != "observe":
        # A container's part also stands for the contents that the other parts list.
        raise Rejected("supply.only_a_part", "event")
    if entry.tag is not None and context.action.tag is None:
        raise Rejected("supply.no_tag", "tag")
    if entry.facts != facts_of(context.action):
        raise Rejected("supply.declaration_differs", "event")
    if context.now_ms > entry.recorded_ms + UNDO_MS:
        raise Rejected("supply.undo_too_late", "event")


def _check_repeats(
    context: EventContext, number: int, entry: EventEntry, resuming: dict[str, list[Move]]
) -> list[str]:
    """Returns the items of event `number` that have later events, which may be repeats. Those among
    the `resuming` moves will take effect, so they do not prevent the reversal."""
    state, found = context.state, dict[str, None]()
    for item in context.named() if context.rule.effect not in {"observe", "use"} else ():
        if not (known := ITEM.get(state, item)) or known.history.events[-1] <= number:
            continue
        found[item] = None
        resuming_numbers = {it.number for it in resuming[item]}
        # Events beyond this limit could not see the reversed event.
        for each in islice(events_since(context, number, item), LOOK_BACK_MAX):
            remark, late = REMARK.get(state, each, item), EVENT.get(state, each)
            if remark is None or remark.packed is not None or each in resuming_numbers:
                continue
            if late is None or not is_effective(late):
                continue
            is_needed = _rests_on(context, entry, late, remark.kind)
            if is_needed and not _is_superseded(context, item, late, resuming[item]):
                raise Rejected("supply.not_undoable", "event")
    return list(found)


def _is_superseded(
    context: EventContext, item: str, late: EventEntry, resuming: list[Move]
) -> bool:
    """Returns True if `item` was returned, used or written off after the event `late`, which used
    it up, and that stands: it precedes the reversed event, or is among the `resuming` moves. The
    late event then needs only that other event."""
    moves = context.timeline.after(item, time_of(late))[:1] if is_ending(late) else ()
    ends = (it for it in moves if it.is_return or it.rule.is_write_off or it.status in USED)
    return any(it.at_ms < context.at_ms or it in resuming for it in ends)


def _check_overdue(context: EventContext) -> None:
    """Rejects the reversal of a write-off that was skipped as a repeat of its container's, if a
    late unpacking has since carried it out. The reversal would leave the item written off."""
    for item in context.named() if context.rule.is_write_off else ():
        if item in context.skipped and context.known(item).status == context.rule.status:
            last, _ = context.timeline.locate_with_openings(item, context.now_ms)
            if last and last.status == "active":
                raise Rejected("supply.not_undoable", "event")


def _keep_repeated(
    context: EventContext, number: int, items: list[str], guard: Callable[[str], None]
) -> None:
    """Leaves out those `items` of the commissioning `number` that the member has commissioned
    again. That repeat counts as their commissioning from now on."""
    state, member = context.state, context.organization
    for item in [it for it in items if it not in context.skipped]:
        guard(item)
        for each in events_since(context, number, item):
            late = EVENT.get(state, each)
            is_own = late and is_effective(late) and late.organization == member
            if late and is_own and rule_of(late).effect == "commission":
                REMARK.put(state, each, item, entry=None)
                IMPLIED.put(state, each, item, entry=None)
                context.skipped[item] = None
                context.write(item, context.known(item))
                break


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


def _check_latest(context: EventContext, number: int, item: str) -> None:
    """Raises `Rejected` if `item` has an event after event `number` that has not been reversed."""
    state, history = context.state, context.known(item).history
    later = list(islice(events_since(context, number, item), EVENTS_SEARCHED_MAX))
    is_listed = any(numbers_between(state, item, history, number, number))
    if not is_listed or len(later) == EVENTS_SEARCHED_MAX:
        raise Rejected("supply.not_undoable")
    remarks = {it: REMARK.get(state, it, item) for it in later}
    if number < (opened := context.container(item).opened) < context.number:
        remarks[opened] = None
    for each, remark in remarks.items():
        event = EVENT.get(state, each)
        assert event is not None, "an event in an item's history is missing"
        is_use = each != opened and remark is None and is_draw(state, each, item)
        # A ward's dose would have been just as valid from the stock.
        is_dose = each != opened and remark is None and rule_of(event).effect == "use"
        is_use = is_use or (context.rule.status == "dispensed" and is_dose)
        # A supplier's report says nothing about where its goods are, and their hold stays.
        is_said = event.vouched and context.action.vouched and rule_of(event).effect == "observe"
        is_said = is_said and event.organization == context.organization and remark is None
        if event.error is None and not (is_use or is_said or is_moot(event, remark)):
            raise Rejected("supply.not_undoable")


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
            remove_dispensing(context, number, restore_all(context, number, "exported", "active"))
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
        case "transform" if entry.before is not None:
            reverse_transformation(context, number, entry.before)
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
