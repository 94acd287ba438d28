"""Warns members if a returned amount has taken other holds than it would have in time order.

A return takes its sender's held goods first, going by the holds that the ledger knows of when it
arrives. Those holds are not moved again, because the events that are still missing may undo that.
"""

from collections import defaultdict
from typing import Final

from ledger.schema.stock import CORRECTED, HOLD_LOG, UNMATCHED, HoldLine
from ledger.supply.events.delivering import recent_returns
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.events.steps import RETURNED
from ledger.supply.hold_log import HoldLog

_MISSED_MAX: Final = 8
"""How many of a member's missed holds are kept apart. Each of its returns has to add them up."""


def check_returns(context: EventContext) -> None:
    """Alerts the members that may have damaged goods in their usable stock because of a return."""
    named = (it.item_class for it in context.action.quantities)
    for lot in dict.fromkeys([*named, *context.posted]) if context.action.binding else ():
        if not _may_matter(context, lot):
            continue
        if is_nearly_spent(context.state, context.action):
            # Any member can add returns, and they must not get another's event rejected.
            alert_corrected(context, context.organization, lot, is_loss=False)
        else:
            _check(context, lot)


def _may_matter(context: EventContext, lot: str) -> bool:
    """Returns True if the event is a return that may carry a hold, or may precede such a return."""
    state, action = context.state, context.action
    is_return = context.rule.effect == "ship" and action.disposition == RETURNED
    members = context.organization, action.receiver, action.shipper, *context.corrected
    for member in dict.fromkeys(filter(None, members)):
        has_holds = HOLD_LOG.get(state, lot, member) or UNMATCHED.get(state, lot, member)
        if has_holds and (is_return or context.precedes(member, lot)):
            return True
    return is_return and any(state.scan(CORRECTED.prefix_for(context.organization, lot), CORRECTED))


def _check(context: EventContext, lot: str) -> None:
    # The holds that each member may be missing, which its own returns would have passed on.
    missed = defaultdict[str, list[HoldLine]](list)
    for receiver, line in recent_returns(context, lot):
        sender = line.sender
        assert sender is not None, "a return must have a sender"
        log, known = HoldLog(context.state, lot, sender), UNMATCHED.get(context.state, lot, sender)
        held = log.held_before(line.at_ms, *(known.lines if known else ()), *missed[sender])
        if (count := min(held, line.count) - line.held) > 0:
            _add(missed[receiver], HoldLine(line.at_ms, count))
            alert_corrected(context, receiver, lot, is_loss=False, sender=sender)
        if line.held and log.may_end_later_hold(line.at_ms):
            _add(missed[sender], HoldLine(line.at_ms, line.held))
            alert_corrected(context, sender, lot, is_loss=False, sender=sender)


def _add(missed: list[HoldLine], line: HoldLine) -> None:
    missed.append(line)
    if len(missed) > _MISSED_MAX:
        # Fewer releases can end a hold with a later time, so merging never loses an alert.
        first, second = missed[:2]
        missed[:2] = [HoldLine(second.at_ms, first.change + second.change)]
