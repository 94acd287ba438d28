"""Lets the report of a problem follow goods that have left its member or their container.

The hold has a flag of its own. The member's late release can then lift it again, without lifting
what the goods' later holders have reported.
"""

from typing import Final

from ledger.schema.goods import EVENT, HELD_BY_LATE_REPORT, REMARK, EventEntry, RemarkEntry
from ledger.supply.custody import item_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.histories import latest
from ledger.supply.naming import names_in
from ledger.supply.quality.cold_chain import Limits, limits_of_classes, was_outside
from ledger.supply.quality.conditions import verdict_of
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.quality.roles import classes_in, may_hold
from ledger.supply.quality.stays import (
    NEVER,
    Stay,
    alert_holder,
    has_changed,
    hold_portion,
    stays_in,
)
from ledger.supply.quality.verdicts import has_later_problem
from ledger.supply.timeline import READS_MAX, events_of, is_effective, time_of

_REPORTING: Final = ("observe", "receive", "accept")


def follow_verdict(context: EventContext) -> None:
    """Places or lifts the hold that an event implies on the goods that its member had at the time,
    if they have since gone to another member or come out of the event's containers."""
    if context.verdict is None or context.rule.effect not in _REPORTING or context.action.vouched:
        return
    passed = set(context.passed)
    for item in dict.fromkeys(context.named()):
        if item in passed or has_changed(context, item, context.found_ms):
            stays = stays_in(context, item, context.found_ms, context.at_ms)
            events, released_ms = events_of(context.state, item) or [], _released_ms(context, item)
            for stay in (it for it in stays if _concerns(context, item, it)):
                if context.verdict == "hold" and stay.until_ms <= released_ms:
                    _hold(context, stay)
                elif context.verdict == "release" and not stay.amount:
                    _release(context, stay.goods, events)


def follow_readings(context: EventContext) -> None:
    """Puts the goods of a late packing on hold if their containers have been out of range for them
    since, while the ledger knew of nothing inside to which that mattered."""
    state, action, at_ms = context.state, context.action, context.at_ms
    if context.rule.effect != "pack" or (parent := action.parent) is None:
        return
    if custody(context, parent).outer.dated_ms <= at_ms and not context.is_late:
        return
    items = [it for it in names_in(action.items) if item_of(state, it)]
    classes = [lot for it in items for lot in classes_in(state, it, context.known(it))]
    limits = limits_of_classes(state, [*classes, *(it.item_class for it in action.quantities)])
    if limits and any(
        _was_outside(context, it, limits) for it in (parent, *_around(context, parent))
    ):
        for item in [*items, parent] if action.quantities else items:
            _hold(context, Stay(item, at_ms, NEVER))


def _was_outside(context: EventContext, container: str, limits: Limits) -> bool:
    """Returns True if `container` has readings after the event that are outside `limits`, and that
    have not counted as time out of range."""
    state, at_ms = context.state, context.at_ms
    if any(it.to_ms > at_ms for it in context.container(container).outside):
        return False
    assert state.history_meter is not None, "only events pack goods"
    for number in latest(state, container, context.known(container).history, READS_MAX):
        state.history_meter.spend(1)
        if (event := EVENT.get(state, number)) is None:
            continue
        if event.recorded_ms <= at_ms:
            break
        if is_effective(event) and time_of(event) > at_ms and was_outside(event, limits):
            return True
    return False


def _around(context: EventContext, item: str) -> list[str]:
    """Returns the containers that `item` has been in since the event."""
    timeline, at_ms = context.timeline, context.at_ms
    later = (it.container for it in timeline.moves_since(item, at_ms) if it.container)
    return list(dict.fromkeys([*timeline.locate(item, at_ms)[1], *later]))


def _concerns(context: EventContext, named: str, stay: Stay) -> bool:
    """Returns True if the member had the item `named` while it contained the goods of `stay`, and
    the event's ordinary verdict does not reach them."""
    state, member = context.state, context.organization
    if stay.goods == named and may_hold(state, custody(context, named).outer, member):
        return False
    for at_ms in (min(stay.until_ms, context.at_ms), min(stay.until_ms, context.now_ms)):
        last, _ = context.timeline.locate(named, at_ms)
        if last and member in {last.holder, last.is_underway and last.member}:
            return True
    return False


def _hold(context: EventContext, stay: Stay) -> None:
    if stay.amount:
        hold_portion(context, stay)
        return
    item, found = stay.goods, custody(context, stay.goods)
    if _released_ms(context, item) < NEVER:
        return
    if found.status in {"active", "exported"}:  # An exported item can come back.
        place_hold(context.state, item, HELD_BY_LATE_REPORT)
    if not context.is_named(item):  # Its history has to show why it is on hold.
        context.write(item, context.known(item))
        REMARK.put(context.state, context.number, item, entry=RemarkEntry("passed"))
    alert_holder(context, item)


def _released_ms(context: EventContext, item: str) -> int:
    """Returns when the member first released `item` after the event, or `NEVER`. Another member's
    release does not count, because that member did not know of the problem."""
    own = (
        it for it in events_of(context.state, item) or () if it.organization == context.organization
    )
    releases = (it for it in own if verdict_of(it) == "release" and not it.reports_problem)
    return min((it for it in map(time_of, releases) if it > context.at_ms), default=NEVER)


def _release(context: EventContext, item: str, answered: list[EventEntry]) -> None:
    """Lifts an item's late hold, if its history has no problem but those of `answered` events."""
    if not context.known(item).holds & HELD_BY_LATE_REPORT:
        return
    own = events_of(context.state, item)
    if own is None or any(it.reports_problem and it not in answered for it in own):
        return
    if not any(has_later_problem(context, it) for it in (item, *_around(context, item))):
        lift_hold(context.state, item, HELD_BY_LATE_REPORT)
