"""Corrects the holds of goods if events arrived out of order.

The ledger places, passes on and lifts holds as events arrive. After a late event, it compares the
goods concerned with their open reports (`ledger.supply.quality.reports`). An item gets a hold if a
report is certain, and loses it only if no report can be open.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import product

from ledger.schema.goods import HELD_BY_EVENT, NEVER, REMARK, SHIPMENT, RemarkEntry
from ledger.schema.quality import LIFTS
from ledger.schema.stock import FILLINGS
from ledger.state import EntryReader
from ledger.supply.custody import custody_of, has_quarantined, item_of
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.picking import custody
from ledger.supply.events.steps import rule_of
from ledger.supply.late.relocating import ITEM_COST, alert_about_lots, holder_of
from ledger.supply.quality.cold_chain import Limits, exceeds
from ledger.supply.quality.conditions import is_release, is_sound_write_off
from ledger.supply.quality.holds import lift_hold
from ledger.supply.quality.late_reports import events_since, hold_stay, mark_held
from ledger.supply.quality.readings import limits_ever
from ledger.supply.quality.reports import Report, Reports, Stay, placements, while_reads_last
from ledger.supply.quality.roles import classes_in, may_hold
from ledger.supply.quality.spoiled import follow_products
from ledger.supply.quality.stays import (
    alert_holder,
    check_budget,
    has_changed,
    hold_portion,
    stays_in,
)
from ledger.supply.timeline import LATE_MS, events_of, time_of


def correct_holds(context: EventContext, before: EntryReader) -> None:
    """Places and lifts holds, once a late event, a release or a reversal has been stored. `before`
    is the state that the event arrived to."""
    action = context.action
    is_reversal = action.declares_error and action.binding and context.rule.effect != "observe"
    if not (is_reversal or _may_correct(context)):
        return
    named = (it for it in context.named() if is_reversal or _may_differ(context, it, before))
    if not (items := _with_problems(context, dict.fromkeys((*context.unsettled, *named)), before)):
        return
    review = _Review(context)
    context.spoiled.clear()
    for container in [it for it in items if has_changed(context, it, context.at_ms - 1)]:
        whole = Stay(container, context.at_ms - 1, NEVER)
        stays = stays_in(context, whole, context.now_ms, with_returned=True)
        items |= dict.fromkeys(it.goods for it in stays if not it.amount)
        review.hold_unpacked(container, stays, before)
    _check_each(context, items, review.place)
    follow_products(context)
    with while_reads_last():
        for item in () if is_reversal else items:
            review.lift(item)


def _may_differ(context: EventContext, item: str, before: EntryReader) -> bool:
    """Returns True if the event may have had another effect on an item's holds in time order."""
    if context.is_late:
        return True
    if not (context.verdict or item == context.action.parent):
        return False
    if (found := custody_of(before, item)) is None:
        return False
    may_lift = context.verdict == "release" or is_sound_write_off(context.action)
    if may_lift and found.holds & HELD_BY_EVENT:
        return True
    if _was_lifted_since(context, item):
        return True
    inside = context.container(item)
    return context.at_ms < max(found.entry.dated_ms, inside.changed_ms, inside.scanned_ms)


def _check_each(context: EventContext, items: Iterable[str], check: Callable[[str], None]) -> None:
    """Calls `check` for each item. If the reads run out, the rest have to be checked by hand."""
    rest = deque(items)
    with while_reads_last():
        while rest:
            check(rest[0])
            rest.popleft()
    if not rest:
        return
    # The event has paid for finding these items, and a rejection would lose its other holds.
    unmetered, told = context.state.snapshot(), dict[tuple[str, str], None]()
    for found in filter(None, (custody_of(unmetered, it) for it in rest)):
        if found.entry.contains or not found.entry.holds & HELD_BY_EVENT:
            sent = SHIPMENT.get(unmetered, found.shipment) if found.shipment else None
            told[sent.receiver if sent else found.custodian, found.entry.lot or found.item] = None
    for member, goods in told:
        alert_corrected(context, member, goods, is_loss=False)


def _with_problems(
    context: EventContext, items: Iterable[str], before: EntryReader
) -> dict[str, None]:
    """Returns the `items` that are on hold, or whose recent histories include a report. The event
    has read most of those histories already, so sound goods cost little."""
    timeline, found = context.timeline, dict[str, None]()
    recent, reads, timeline.reads = Reports(context.state, timeline), timeline.reads, 0
    older, is_released = Reports(context.state), cache(partial(_has_later_release, context))

    @cache
    def hides_report(item: str) -> bool:
        """Returns True if a hold may have ended since the event, and its report is not recent."""
        around = known.containers if (known := custody_of(before, item)) else ()
        released = [it for it in (item, *around) if is_released(it)]
        for each in filter(older.timeline.is_cut, released):
            alert_corrected(context, context.organization, each, is_loss=False)
        return any(map(older.had_problem, released))

    def check(item: str) -> None:
        check_budget(context)
        if (known := custody_of(context.state, item)) and (
            known.holds & HELD_BY_EVENT
            or recent.had_problem(item)
            or any(map(hides_report, filter(timeline.is_cut, recent.sources(item))))
        ):
            found[item] = None

    _check_each(context, items, check)
    timeline.reads = reads
    return found


def _has_later_release(context: EventContext, item: str) -> bool:
    check_budget(context)
    return _was_lifted_since(context, item) or any(map(is_release, events_since(context, item)))


def _was_lifted_since(context: EventContext, item: str) -> bool:
    known = LIFTS.get(context.state, item)
    return known is not None and context.at_ms < known.lifts[-1].at_ms


def free_picked(context: EventContext) -> None:
    """Keeps the later hold of a container from rejecting the event that picked items from it."""
    takes_goods = context.rule.effect == "ship" or context.rule.spends_goods
    if not (context.unsettled and takes_goods and _may_correct(context)):
        return
    # The disposition `dispensed` counts as a hold, but reports no problem.
    if (context.verdict != "hold" or context.hands_over) and not context.action.despite_hold:
        review = _Review(context)
        with while_reads_last():
            for item in context.subjects:
                if item in context.unsettled and item not in context.skipped:
                    review.lift(item, is_picked=True)


def note_report(context: EventContext, container: str) -> None:
    """Adds a repeated unpacking to the history of the container that it puts on hold."""
    found = custody_of(context.state, container)
    if found is None or context.number in found.entry.history.events:
        return
    if may_hold(context.state, found.outer, context.organization):
        context.write(container, found.entry)
        REMARK.put(context.state, context.number, container, entry=RemarkEntry("held"))


def _may_correct(context: EventContext) -> bool:
    action = context.action
    is_recent = context.now_ms <= context.at_ms + LATE_MS
    return is_recent and action.binding and not (action.declares_error or action.vouched)


def _was_freed_since(context: EventContext, item: str) -> bool:
    """Returns True if a person or the item's holder has released it after the event's time. Only a
    replay can tell whether it still needs a hold."""
    if _was_lifted_since(context, item):
        return True
    later = (it for it in events_of(context.state, item) or () if time_of(it) > context.at_ms)
    releases = filter(is_release, later)
    return any(it.organization == custody(context, item).custodian for it in releases)


class _Review:
    """Makes the holds of goods agree with their open reports."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._reports = Reports(context.state)
        self._timeline = self._reports.timeline
        self._is_traced = cache(self._check_departures)
        self._is_complete = cache(self._check_history)

    def hold_unpacked(self, container: str, stays: list[Stay], before: EntryReader) -> None:
        """Holds the goods that the event took out of a container before its hold ended. Unlike
        `place`, this covers amounts, and is cheap enough for a pallet's packs."""
        context, at_ms = self._context, self._context.at_ms
        taken = [it for it in stays if it.until_ms == at_ms]
        if not taken or context.rule.effect == "observe" or context.action.declares_error:
            return
        if self._reports.blocked_ms(container, at_ms, at_ms) == NEVER:
            return
        amounts = Counter[tuple[str, str]]()
        for stay in taken:
            if not stay.amount and not context.known(stay.goods).holds & HELD_BY_EVENT:
                is_released = context.verdict == "release" and context.is_named(stay.goods)
                if not _was_freed_since(context, stay.goods):
                    hold_stay(context, stay, at_ms - is_released)
            elif stay.amount and not custody(context, container).holds & HELD_BY_EVENT:
                amounts[stay.goods, stay.member] += stay.amount
        for (lot, member), amount in amounts.items():
            # What other events unpacked at the same time must not get the hold twice.
            lines = known.lines if (known := FILLINGS.get(before, container, lot)) else ()
            count = amount + sum([min(it.change, 0) for it in lines if it.at_ms == at_ms])
            if count > 0:
                hold_portion(context, Stay(lot, at_ms, at_ms, count, member))

    def place(self, item: str) -> None:
        """Holds an item that surely has an open report."""
        context, entry = self._context, item_of(self._context.state, item)
        if entry is None or entry.status == "undone" or entry.holds & HELD_BY_EVENT:
            return
        check_budget(context)
        if any(it.is_certain for it in self._carried(item)):
            mark_held(context, item)
            alert_holder(context, item)

    def lift(self, item: str, *, is_picked: bool = False) -> None:
        """Frees an item that has no open report. Its holder gets an alert, because a slow clock
        must not hide damage silently. If it `is_picked` by an event that is not stored yet, its
        history lacks that step."""
        context, state, reports = self._context, self._context.state, self._reports
        entry = item_of(state, item)
        if entry is None or entry.status == "undone" or not entry.holds & HELD_BY_EVENT:
            return
        check_budget(context)
        if is_picked:
            remaining = reports.open(item, context.now_ms) + reports.blocking(item, context.at_ms)
        elif all(map(self._is_traced, reports.sources(item))):
            remaining = self._carried(item)
        else:
            return
        if not remaining and self._is_explained(item):
            assert state.meter is not None, "only events correct holds"
            state.meter.spend(ITEM_COST)
            lift_hold(state, item, HELD_BY_EVENT)
            if not context.has_ended(item):
                alert_about_lots(context, holder_of(context, custody(context, item)), item)

    def _carried(self, item: str) -> list[Report]:
        """Returns the open reports for which an item needs a hold of its own. Those include its
        container's, if the ledger has taken it out although no event says so."""
        context, now_ms = self._context, self._context.now_ms
        _, around = self._timeline.locate_with_openings(item, now_ms)
        is_inside = around and around[0] in custody(context, item).containers
        return (self._reports.open if is_inside else self._reports.taken_along)(item, now_ms)

    def _check_departures(self, item: str) -> bool:
        """Returns False if an item can have taken a hold out of a container without a trace."""
        timeline, around = self._timeline, custody(self._context, item).containers
        for container, stay in dict(placements(timeline, Stay(item, -1, NEVER))).items():
            if stay.until_ms == NEVER and container not in around:
                # The item came out at one of its scans.
                scans = timeline.after(item, stay.since_ms)
                if not scans or any(self._reports.blocking(container, it.at_ms) for it in scans):
                    return False
        packings = (it for it in timeline.after(item, -1) if it.container)
        return all(it.container in timeline.locate(item, it.at_ms)[1] for it in packings)

    def _is_explained(self, item: str) -> bool:
        """Returns True if nothing but the reports in its history can have put an item on hold."""
        context, timeline = self._context, self._timeline
        remarks = (REMARK.get(context.state, it, item) for it in timeline.events(item))
        if not (self._reports.had_problem(item) or any(it and it.was_deferred for it in remarks)):
            return False
        lots = classes_in(context.state, item, context.known(item))
        stocks = product(timeline.holders(item, -1), lots)
        if any(has_quarantined(context.state, holder, lot) for holder, lot in stocks):
            return False
        limits = limits_ever(context, item)
        return all(self._is_complete(it, limits) for it in self._reports.sources(item))

    def _check_history(self, item: str, limits: Limits | None) -> bool:
        """Returns False if a history can hide the cause of a hold on goods with `limits`."""
        for event in self._timeline.events(item).values():
            # A late packing holds goods for readings that were no problem for the known contents.
            if exceeds(event, limits) and not event.reports_problem:
                return False
            if event.error is not None and rule_of(event).effect == "pack":
                return False
        return not self._timeline.is_cut(item)
