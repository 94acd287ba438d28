"""Lets a report of damage or temperatures count once, although it is captured twice.

While such a report is rejected or waits, its member captures an observation that holds the same
goods (`client.epcis.planning`). That stand-in gives way to the report once this is accepted. A
member gains nothing by a false stand-in, because it can release its own quantities anyway.
"""

from hashlib import sha256

from msgspec.structs import replace

from ledger.schema.goods import STAND_IN, EventEntry, NumberEntry
from ledger.schema.stock import UNMATCHED, HoldLogEntry
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.facts import facts_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import save_held


def key_of(event: bytes, facts: bytes) -> bytes:
    """Returns what a stand-in calls its report. Two reports of different goods can have the same
    `facts`, and a corrected report can have the same ID."""
    return sha256(event + facts).digest()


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


def replaces(report: EventEntry, stand_in: EventEntry) -> bool:
    """Returns True if `report` says all that `stand_in` does. Otherwise, a member could hide
    damage, readings or a release from traces by letting them stand in for another event."""
    readings = stand_in.min_mc, stand_in.max_mc
    return (
        key_of(report.event, report.facts) == stand_in.stands_for
        and report.organization == stand_in.organization
        and report.binding
        and stand_in.binding
        and not stand_in.declares_error
        and report.event_time_ms == stand_in.event_time_ms
        and (stand_in.kind, stand_in.action) == ("object", "OBSERVE")
        and stand_in.step in {"holding", "inspecting"}
        and stand_in.disposition in {None, report.disposition, *report.conditions}
        and all(it in report.conditions for it in stand_in.conditions)
        and report.excursion >= stand_in.excursion
        and report.reports_problem >= stand_in.reports_problem
        and readings in {(None, None), (report.min_mc, report.max_mc)}
    )
