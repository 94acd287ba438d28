"""Lets a report of damage or temperatures count once, although it is captured twice.

While such a report is rejected or waits, its member captures an observation that holds the same
goods (`client.epcis.planning`). That stand-in gives way to the report once this is accepted. A
member gains nothing by a false stand-in, because it can release its own quantities anyway.
"""

from msgspec.structs import replace

from ledger.schema.goods import STAND_IN, NumberEntry
from ledger.schema.stock import UNMATCHED, HoldLogEntry
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.facts import facts_of, key_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import save_held


def remember(context: EventContext) -> None:
    """Notes the quantities that the event holds, if it is a stand-in."""
    state, action = context.state, context.action
    if action.stands_for is None or context.rule.effect != "observe" or context.verdict != "hold":
        return
    # A report about a container's contents holds no quantity that could be withdrawn.
    for each in action.quantities if action.parent is None else ():
        key = action.stands_for, context.organization, each.item_class
        count = millionths(each.amount) + (STAND_IN.get(state, *key) or NumberEntry(0)).number
        STAND_IN.put(state, *key, entry=NumberEntry(min(count, LOT_MILLIONTHS_MAX)))


def take_over(context: EventContext) -> None:
    """Withdraws the holds of the event's stand-ins on its quantities, which it will hold itself."""
    state, action, member = context.state, context.action, context.organization
    if not action.quantities or context.verdict != "hold":
        return
    report = key_of(action.event, facts_of(action))
    for each in action.quantities:
        if found := STAND_IN.get(state, report, member, each.item_class):
            count = min(found.number, millionths(each.amount))
            rest = NumberEntry(found.number - count) if count < found.number else None
            STAND_IN.put(state, report, member, each.item_class, entry=rest)
            _withdraw(context, each.item_class, count)


def _withdraw(context: EventContext, lot: str, count: int) -> None:
    state, member = context.state, context.organization
    lines = list((UNMATCHED.get(state, lot, member) or HoldLogEntry(())).lines)
    for index, line in enumerate(lines):
        if (line.at_ms, line.change) == (context.at_ms, count):
            # The line stays, so that matching it ends the quarantine that it has caused.
            lines[index] = replace(line, change=0)
            UNMATCHED.put(state, lot, member, entry=HoldLogEntry(tuple(lines)))
            return
    log = HoldLog(state, lot, member)
    for line in log.reports_after(context.at_ms - 1):
        if (line.at_ms, line.change) == (context.at_ms, count):
            log.reduce(line, count)
            save_held(state, lot, member, log)
            return
