"""Gives a pack the status that its remaining events lead to, once its last one is reversed.

An event stores just one previous status for all of its items, and a late event can refute that.
"""

from itertools import takewhile

from msgspec.structs import replace

from ledger.schema.goods import EVENT, IMPLIED, ITEM, REMARK
from ledger.schema.stock import DoseLine
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.restocking import RETURNABLE, hold_if_defective
from ledger.supply.events.steps import RETURNED, rule_of
from ledger.supply.events.vials import endings_of, set_status
from ledger.supply.holdings import note_doses
from ledger.supply.timeline import Move
from ledger.supply.usage import PIECE


def resumed(context: EventContext, pack: str) -> list[Move]:
    """Returns the moves that decide the status of a pack once its compounding, write-off,
    administering or return is reversed."""
    rule = context.rule
    if context.own_status(pack) != rule.status:
        return []
    entry, is_return = context.known(pack), _is_return(context)
    is_single = not (entry.contains or entry.packed or entry.shipment)
    if not (rule.disposes or (is_single and (is_return or rule.status == "administered"))):
        return []
    if endings := endings_of(context, pack):
        return endings
    moves = [it for it in context.timeline.after(pack, -1) if it.effect != "use"]
    if overriding := [it for it in moves if it.is_applied and it.number > moves[-1].number]:
        # The ledger applied these out of order, assuming that a clock was wrong.
        moves = [max(overriding, key=lambda it: it.number)] if rule.is_write_off else []
    if not moves:
        return []
    last = moves[-1]
    if is_return:
        decides = last.status in RETURNABLE and last.at_ms < context.at_ms
    else:
        is_repeat = last.status == rule.status == "decommissioned"
        is_ending = last.effect == "finish" and (last.status in rule.before or is_repeat)
        decides = is_ending or (last.is_return and not last.is_applied)
    if not decides or last.member != context.organization:
        return []
    # If the last move repeats a write-off, the first one has to stand for both.
    same = takewhile(lambda it: it.rule.is_write_off and it.status == last.status, reversed(moves))
    return list(same) or [last]


def resume(context: EventContext, pack: str, moves: list[Move]) -> None:
    """Gives a pack the status of its `resumed` moves, and lets the first such event be reversed."""
    if not moves or (context.known(pack).status == context.rule.status and not _is_return(context)):
        return  # The event was only a repeat, or the vial has other uses.
    rule, entry = context.rule, context.known(pack)
    last = max(moves, key=lambda it: (it.status == "destroyed", it))
    same = [it for it in moves if it.status == last.status]
    if last.status != "active" and not any(it.is_applied for it in same):
        _carry_out(context, pack, min(it.number for it in same))
    if entry.status == "decommissioned" and last.is_return:
        hold_if_defective(context, pack)
    if is_moved := entry.status != last.status:
        set_status(context, pack, last.status)
    if is_moved and rule.status == "administered":
        # The late event has already changed how this dose counts (`refills.recount_doses`).
        change = PIECE if last.status == "dispensed" else -PIECE
        line = DoseLine(context.action.event_time_ms, named_administered=change)
        note_doses(context.request, context.organization, entry.lot, line)
    if last.status == "dispensed" and (rule.disposes or is_moved):
        forget_use(context, pack)
    entry = context.known(pack)
    uses = max(entry.uses, context.timeline.uses(pack, context.now_ms))
    dated_ms = max(entry.dated_ms, last.at_ms)
    ITEM.put(context.state, pack, entry=replace(entry, dated_ms=dated_ms, uses=uses))


def forget_use(context: EventContext, pack: str) -> None:
    """Takes back the use that a pack got when it left a ward, unless its history still shows it."""
    entry = context.known(pack)
    if entry.uses and entry.uses > context.timeline.uses(pack, context.now_ms):
        ITEM.put(context.state, pack, entry=replace(entry, uses=entry.uses - 1))


def _carry_out(context: EventContext, pack: str, number: int) -> None:
    """Notes that event `number`, which had only joined a pack's history, has now moved it."""
    state = context.state
    IMPLIED.put(state, number, pack, entry=None)
    REMARK.put(state, number, pack, entry=None)
    event = EVENT.get(state, number)
    if event and event.before is None and rule_of(event).is_write_off:
        # Its reversal needs a previous status, which `resume` then corrects.
        EVENT.put(state, number, entry=replace(event, before="active"))


def _is_return(context: EventContext) -> bool:
    return context.rule.effect == "receive" and context.action.disposition == RETURNED
