"""Gives a returned amount the holds that it would have taken in time order.

A return takes its sender's held goods first. In the sender's log, it ends the holds before it like
a release, whenever those arrive. What it ends there is what it carries to its receiver.

If a hold finds no goods, other goods get a provisional hold instead, which is its *surrogate*.
"""

from collections import Counter
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import HOLDING
from ledger.schema.stock import HOLD_LINES_MAX, HOLD_LOG, UNMATCHED, HoldLine
from ledger.state import Overlay
from ledger.supply.amounts import millionths
from ledger.supply.events.delivering import hold_return, hold_routes_again
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import ended, free_at, parts_of, unheld
from ledger.supply.late.renewing import Renewals
from ledger.supply.quality.verdicts import match_lot
from ledger.supply.timeline import LATE_MS

_ROUNDS_MAX: Final = 4
"""How often a return is corrected. False dates can send a hold around in a circle."""


def update_returns(context: EventContext, before: Overlay) -> None:
    """Corrects the renewed holds, and then the holds of the returns that the event makes or
    precedes, oldest first."""
    changed = {it: list[str]() for it in lots_of(context)}
    for key in context.state.changed(HOLD_LOG.prefix) if changed else ():
        lot, location = key.removeprefix(HOLD_LOG.prefix).decode().split("\0")
        if parts_of(location)[0] == location:
            changed.setdefault(lot, []).append(location)
    for lot, members in changed.items():
        _Returns(context, before, lot).update(members)


def parties_of(context: EventContext) -> dict[str, None]:
    """Returns the event's member, and the sender and receiver that it names."""
    action = context.action
    return dict.fromkeys(filter(None, (context.organization, action.receiver, action.shipper)))


def lots_of(context: EventContext) -> list[str]:
    """Returns the lots whose amounts the event names or has moved."""
    named = (it.item_class for it in context.action.quantities)
    return list(dict.fromkeys([*named, *context.posted])) if context.action.binding else []


def conserve_holds(context: EventContext, before: Overlay) -> None:
    """Puts the holds that have found no goods on those that the event has freed, so that false
    dates cannot make a hold vanish. If those are packed, it takes goods that the event's member
    has, sends or is to receive. No other location ends up with fewer free goods than `before`."""
    state = context.state
    for lot, dropped in (+context.dropped).items():
        gains = unheld(state, lot)
        gains.subtract(unheld(before, lot))
        # A report that the event has matched was already a hold, in the form of a quarantine.
        matched = [_unmatched(before, lot, it) for it in gains if not UNMATCHED.get(state, lot, it)]
        # Goods that a late event has overdrawn are new, so they have not lost a hold.
        freed = min(gains.total(), _held(before, lot) - _held(state, lot))
        missing = min(dropped, freed + sum(matched) - context.trimmed[lot].total())
        own = [(it, missing) for it in gains if context.organization in parts_of(it)[:2]]
        places = sorted([*gains.items(), *own], key=lambda it: parts_of(it[0])[2] != "active")
        for location, most in places:
            if (count := min(missing, most, free_at(state, lot, location))) > 0:
                _hold_surrogate(context, lot, count, location, context.at_ms)
                missing -= count


def _hold_surrogate(context: EventContext, lot: str, count: int, location: str, at_ms: int) -> None:
    """Holds `count` at `location` in place of a hold that has found no goods."""
    goods = context.goods(lot, count)
    context.moves.hold(goods, location, at_ms, context.number, is_surrogate=True)
    context.settle()


def _held(state: Overlay, lot: str) -> int:
    found = state.scan(HOLDING.prefix_for(lot), HOLDING)
    return sum([millionths(it.held) for _, it in found if it.held])


def _unmatched(state: Overlay, lot: str, member: str) -> int:
    """Returns what a member's unmatched reports would hold, after its releases and returns."""
    if (known := UNMATCHED.get(state, lot, member)) is None:
        return 0
    log = HoldLog(state, lot, member)
    return log.held(*known.lines) - log.held(*(replace(it, change=0) for it in known.lines))


class _Returns:
    """The returns of one lot that an event concerns."""

    def __init__(self, context: EventContext, before: Overlay, lot: str) -> None:
        self._context = context
        self._before = before
        self._lot = lot
        self._senders = parties_of(context)

    def update(self, changed: list[str]) -> None:
        """`changed` lists the members whose holds the event has changed."""
        state, rounds = self._context.state, Counter[tuple[str, int]]()
        exports = ended(self._context.organization, "exported")
        if HoldLog(state, self._lot, exports).firm():  # An intake's hold may be waiting for goods.
            hold_routes_again(self._context, exports, self._lot)
        for member in dict.fromkeys([*self._senders, *self._context.corrected, *changed]):
            self._renew(member)
        freed = self._context.trimmed[self._lot]  # Returns may have taken those holds along.
        while stale := [
            (sender, *each)
            for sender in dict.fromkeys([*self._senders, *self._context.corrected, *freed])
            for each in HoldLog(state, self._lot, sender).stale_returns()
        ]:
            sender, index, line, count = min(stale, key=lambda it: it[2].at_ms)
            HoldLog(state, self._lot, sender).note_passed(index, count)
            rounds[sender, index] += 1
            self._pass_on(sender, line, count, is_open=rounds[sender, index] <= _ROUNDS_MAX)

    def _renew(self, member: str) -> None:
        has_holds = HOLD_LOG.get(self._context.state, self._lot, member) is not None
        if has_holds and Renewals(self._context, self._before, member, self._lot).save():
            self._senders[member] = None

    def _pass_on(self, sender: str, line: HoldLine, count: int, *, is_open: bool) -> None:
        """Holds `count` of the return in `line`. What finds no goods stays with the sender."""
        context, lot, receiver = self._context, self._lot, line.returned_to
        more = count - line.passed
        assert context.state.meter is not None, "only events correct returns"
        assert receiver is not None, "a return must have a receiver"
        is_open = is_open and context.now_ms <= line.at_ms + LATE_MS
        # Any member can add returns, and they must not get another's event rejected.
        is_open = is_open and not is_nearly_spent(context.state, context.action)
        lost = hold_return(context, sender, lot, line, count) if is_open else None
        receiver = parts_of(receiver)[0]  # Only the sender can tell its outside supplier.
        if lost is not None:
            context.state.meter.spend(HOLD_LINES_MAX)
            self._senders[receiver] = None
            self._renew(receiver)
            match_lot(context, receiver if more < 0 else sender, lot)  # Its holds are fewer now.
        if (kept := more if lost is None else min(lost, more)) > 0:
            room = min(kept, free_at(context.state, lot, sender))
            context.dropped[lot] += kept - room
            _hold_surrogate(context, lot, room, sender, line.at_ms)
            alert_corrected(context, receiver, lot, is_loss=False, sender=sender)
