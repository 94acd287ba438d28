"""Lets the report of a problem follow goods that have left its member or their container.

`ledger.supply.quality.inherited` lifts such a hold again if a late release answers the report.
"""

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    EVENT_NUMBER,
    HELD_BY_EVENT,
    NEVER,
    REMARK,
    ContainerEntry,
    EventEntry,
    RemarkEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Reading
from ledger.supply.events.event_context import FUTURE_MS, EventContext
from ledger.supply.events.picking import custody
from ledger.supply.histories import latest, numbers_between
from ledger.supply.late.fillings import held_emptyings
from ledger.supply.late.relocating import alert_about_lots, holder_of
from ledger.supply.naming import names_in
from ledger.supply.quality.cold_chain import Limits, exceeds, limits_of_classes, strictest
from ledger.supply.quality.conditions import holds_after_return, is_release
from ledger.supply.quality.holds import place_hold
from ledger.supply.quality.readings import expose, limits_ever, limits_of_stays
from ledger.supply.quality.reports import Reports, Stay, left_ms, placements
from ledger.supply.quality.roles import may_hold
from ledger.supply.quality.stays import (
    alert_holder,
    has_changed,
    hold_portion,
    stays_in,
)
from ledger.supply.quality.verdicts import first_release_ms, is_only_held
from ledger.supply.timeline import (
    HANDED_OVER,
    LATE_MS,
    READS_MAX,
    Timeline,
    is_about,
    is_effective,
    long_timeline,
    time_of,
)

_REPORTING: Final = ("observe", "receive", "accept", "pack", "unpack")
"""The events that leave goods with their member, who may have passed them on since."""
_RELEASING: Final = (*_REPORTING, "void")
_HELD: Final = RemarkEntry("held")


def follow_report(context: EventContext) -> None:
    """Holds the goods that a report's member had at the time, if they have since gone to another
    member or come out of the event's containers."""
    if context.verdict != "hold":
        return
    for item in context.labels:
        hold_stay(context, Stay(item, context.at_ms, NEVER), context.at_ms)
    # A late write-off or export reports a problem with its goods that have turned up since.
    is_leaving = holds_after_return(context.action)
    is_report = context.rule.effect in _REPORTING or is_leaving
    if not (is_report or context.rule.status == "decommissioned") or context.action.vouched:
        return
    passed, timeline = set(context.passed), long_timeline(context.state)
    is_recent = context.now_ms <= context.at_ms + LATE_MS
    for item in dict.fromkeys(context.named()):
        # A lost container goes on hold with its contents, although it has no known defect.
        if not (is_report or is_only_held(context, item)):
            continue
        if item in passed or (is_recent and has_changed(context, item, context.found_ms)):
            stays = stays_in(context, Stay(item, context.found_ms, NEVER), context.at_ms)
            released_ms = first_release_ms(context, item, context.at_ms)
            for stay in (it for it in stays if _concerns(context, timeline, item, it)):
                is_gone = is_leaving and stay.goods == item and item not in passed
                if stay.until_ms <= released_ms and not is_gone:
                    hold_stay(context, stay, context.at_ms)


def restore_holds(context: EventContext) -> None:
    """Holds the items of a reversed release, if only that had answered a problem. Like a late
    report, this follows them and their contents to wherever they are now."""
    action, at_ms = context.action, context.at_ms
    found = EVENT_NUMBER.get(context.state, action.event, context.request.author, action.binding)
    event = EVENT.get(context.state, found.number) if found and action.binding else None
    if found is None or event is None or not is_release(event):
        return
    before, reports = long_timeline(context.state, found.number), Reports(context.state)
    for item in dict.fromkeys(context.named()) if context.rule.effect in _RELEASING else ():
        if not reports.may_be_open(item, at_ms) or _only_saw(context, before, found.number, item):
            continue
        context.touch_containers(custody(context, item).containers)
        for stay in stays_in(context, Stay(item, at_ms, NEVER), at_ms):
            # A corrective release has the same time.
            if stay.until_ms > first_release_ms(context, item, at_ms - 1):
                continue
            if not stay.amount and _was_restored(context, stay.goods, found.number):
                holder = holder_of(context, custody(context, stay.goods))
                alert_about_lots(context, holder, stay.goods)
                continue
            hold_stay(context, stay, at_ms - 1)
            if stay.goods == item:
                REMARK.put(context.state, context.number, item, entry=_HELD)


def _was_restored(context: EventContext, item: str, number: int) -> bool:
    """Returns True if the member has passed `item` on, and has already put it on hold with another
    declaration since its release `number`. It could otherwise prepare any number of those."""
    state, member, found = context.state, context.organization, custody(context, item)
    assert state.history_meter is not None, "only events restore holds"
    if holder_of(context, found) == member:
        return False
    for each in numbers_between(state, item, found.entry.history, number, context.number):
        state.history_meter.spend(1)
        event = EVENT.get(state, each) if REMARK.get(state, each, item) == _HELD else None
        if event and event.declares_error and event.organization == member:
            return True
    return False


def _only_saw(context: EventContext, before: Timeline, number: int, item: str) -> bool:
    """Returns True if event `number` observed another member's item, as any carrier can. Such a
    release has lifted nothing. `before` is the timeline that the event arrived to."""
    state, member = context.state, context.organization
    if context.rule.effect != "observe" or REMARK.get(state, number, item):
        return False
    if may_hold(state, custody(context, item).outer, member):
        return False
    last, _ = before.locate(item, context.now_ms)
    return last is None or last.holder != member


def follow_packing(context: EventContext) -> None:
    """Applies to the goods of a late packing what has been reported of their containers since."""
    action, at_ms = context.action, context.at_ms
    if context.rule.effect != "pack" or (parent := action.parent) is None:
        return
    if custody(context, parent).outer.dated_ms <= at_ms and not context.is_late:
        return
    lots = [it.item_class for it in action.quantities]
    items = [it for it in names_in(action.items) if _is_new(context, it)]
    limits = strictest(
        [limits_of_classes(context.state, lots), *(limits_ever(context, it) for it in items)]
    )
    containers = list(_enclosing(context, Stay(parent, at_ms, NEVER)))
    names = dict.fromkeys(it.goods for it in containers)
    known = {it: (context.container(it), list(events_since(context, it))) for it in names}
    for each in containers:
        _note_goods(context, each, limits)
    warm_ms = min(_warm_ms(context, it, *known[it.goods], limits) for it in containers)
    outside = [
        Reading(None, max(span.from_ms, it.since_ms), min(span.to_ms, it.until_ms), 0, 0)
        for it in (containers if limits else ())
        for span in context.container(it.goods).outside
        if span.from_ms < it.until_ms and span.to_ms > it.since_ms
    ]
    is_reported = any(it.reports_problem for _, events in known.values() for it in events)
    if not (is_reported or outside) and warm_ms == NEVER:
        return
    wholes = (Stay(it, at_ms, left_ms(context.timeline, it, parent, at_ms)) for it in items)
    stays = [it for whole in wholes for it in stays_in(context, whole, whole.until_ms)]
    # A reusable tote may have had goods with other limits on its earlier trips.
    limits = strictest([limits_of_classes(context.state, lots), limits_of_stays(context, stays)])
    if lots:
        found = stays_in(context, Stay(parent, at_ms, NEVER), at_ms)
        inherited = set(held_emptyings(context, parent, at_ms))  # These have held their amounts.
        found = [it for it in found if not (it.amount and it.until_ms in inherited)]
        stays += [it._replace(since_ms=at_ms) for it in found if it.goods in {parent, *lots}]
    warm_ms = min(_warm_ms(context, it, *known[it.goods], limits) for it in containers)
    blocked_ms = cache(partial(Reports(context.state).blocked_ms, parent, otherwise_ms=at_ms))
    for stay in stays:
        if not stay.amount and custody(context, stay.goods).holds & HELD_BY_EVENT:
            continue
        problem_ms = min(warm_ms, blocked_ms(stay.until_ms - 1) if is_reported else NEVER)
        if problem_ms < stay.until_ms:
            # Goods that were released inside their container would still have inherited its hold.
            hold_stay(context, stay, problem_ms if stay.goods == parent else stay.until_ms)
    if outside and (limits := limits_of_stays(context, stays)):
        # The parent has the time of its own readings, and passes on that of the other containers.
        around = custody(context, parent)
        gained = {parent: around.exposure_ms - around.entry.exposure_ms}
        expose(context, [it for it in stays if it.goods != parent], limits, outside, gained)


def note_unpacking(context: EventContext) -> None:
    """Lets later reports find the items of a late unpacking, even if those are back inside."""
    if context.rule.effect == "unpack" and context.passed and (parent := context.action.parent):
        _note_goods(context, Stay(parent, context.at_ms, context.at_ms), None)


def _note_goods(context: EventContext, stay: Stay, limits: Limits | None) -> None:
    """Lets later reports find goods that left a container without the ledger taking them out."""
    container = stay.goods
    noted = known = context.container(container)
    emptyings = (it.at_ms for it in context.timeline.emptyings(container))
    until_ms = min([stay.until_ms, *(it for it in emptyings if it > stay.since_ms)])
    if known.changed_ms < until_ms < NEVER:
        noted = replace(noted, changed_ms=until_ms)
    if limits and (found := strictest([limits, limits_ever(context, container)])):
        noted = replace(noted, former_mc=(found.low_mc, found.high_mc))
    if noted != known:
        CONTAINER.put(context.state, container, entry=noted)


def _is_new(context: EventContext, item: str) -> bool:
    """Returns False if a packing only lists an item that was already inside."""
    remark = REMARK.get(context.state, context.number, item)
    return remark is None or remark.kind != "repeated"


def _enclosing(
    context: EventContext, stay: Stay, levels: int = NESTED_LEVELS_MAX
) -> Iterator[Stay]:
    """Yields the `stay` of an item, and the containers that it was in with their parts of that."""
    yield stay
    for container, part in placements(context.timeline, stay) if levels else ():
        yield from _enclosing(context, part._replace(goods=container), levels - 1)


def events_since(context: EventContext, item: str) -> Iterator[EventEntry]:
    """Yields an item's effective events that happened after the current one."""
    state = context.state
    assert state.history_meter is not None, "only events pack goods"
    for number in latest(state, item, context.known(item).history, READS_MAX):
        state.history_meter.spend(1)
        if (event := EVENT.get(state, number)) and event.recorded_ms <= context.at_ms:
            break
        is_later = event and is_effective(event) and time_of(event) > context.at_ms
        if event and is_later and is_about(state, number, item):
            yield event


def _warm_ms(
    context: EventContext,
    stay: Stay,
    container: ContainerEntry,
    events: list[EventEntry],
    limits: Limits | None,
) -> int:
    """Returns since when a `container` may have been outside `limits`, or `NEVER`. This covers
    readings in `events` that have not counted, because nothing known inside had that range.
    """
    assert context.state.history_meter is not None, "only events pack goods"
    context.state.history_meter.spend(len(events))
    warm = [time_of(it) for it in events if exceeds(it, limits)]
    for from_ms in (stay.since_ms, max(stay.since_ms, container.changed_ms)):
        counted = (it.from_ms for it in container.outside if it.to_ms > from_ms)
        counted_ms = min(counted, default=NEVER)
        if from_ms < stay.until_ms and any(from_ms < it <= counted_ms for it in warm):
            return from_ms
    return NEVER


def _concerns(context: EventContext, timeline: Timeline, named: str, stay: Stay) -> bool:
    """Returns True if the member had the item `named` while it contained the goods of `stay`, and
    the event's ordinary verdict does not reach them."""
    state, member = context.state, context.organization
    found = custody(context, named) if stay.goods == named else None
    is_given = found and found.status == "administered" and context.rule.is_write_off
    if is_given and all(it.rule.is_write_off for it in timeline.after(named, context.at_ms)):
        return False  # The pack was already empty.
    is_used = found and (found.status in HANDED_OVER or context.has_ended(named))
    if found and not is_used and may_hold(state, found.outer, member):
        return False
    for at_ms in (min(stay.until_ms, context.at_ms), min(stay.until_ms, context.now_ms)):
        last, _ = timeline.locate(named, at_ms)
        is_sender = last is not None and last.is_underway and last.member == member
        if (last and last.holder == member) or is_sender:
            return True
    return False


def hold_stay(context: EventContext, stay: Stay, since_ms: int) -> None:
    """Holds the goods of a `stay`, unless the member has released them after `since_ms`."""
    if stay.amount:
        hold_portion(context, stay)
    elif first_release_ms(context, stay.goods, since_ms) == NEVER:
        mark_held(context, stay.goods)
        if not _is_remainder(context, stay.goods):
            alert_holder(context, stay.goods)


def _is_remainder(context: EventContext, item: str) -> bool:
    """Returns True if the event's problem with an open vial, or with a pack that the member has
    written off, began after all of its uses."""
    if not (context.is_named(item) and context.has_ended(item)):
        return False
    later = context.timeline.after(item, context.found_ms - FUTURE_MS)
    is_unused = all(it.rule.is_write_off for it in later) and not context.timeline.is_cut(item)
    return is_unused and context.known(item).status in {"consumed", "destroyed", "decommissioned"}


def mark_held(context: EventContext, item: str) -> None:
    """Puts an item on hold if it can be used again, as a return can, or a vial in a late event."""
    found = custody(context, item)
    if found.entry.lot or found.status in {"active", "exported", "dispensed", "consumed"}:
        place_hold(context.state, item, HELD_BY_EVENT)
    # In its own history, its container's write-off would count as a report that nothing can refute.
    if context.rule.status == "decommissioned" and context.timeline.locate(item, context.at_ms)[1]:
        return
    # Its history has to show why it is on hold, but must keep any move that the event implied.
    if not (context.is_named(item) or REMARK.get(context.state, context.number, item)):
        context.write(item, context.known(item))
        REMARK.put(context.state, context.number, item, entry=_HELD)
