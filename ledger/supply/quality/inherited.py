"""Corrects the holds that goods have inherited from containers, if events arrived out of order.

Goods inherit the holds that their container has when the ledger takes them out. If the unpacking or
the container's release is late, those are not the holds that the container had at the time.

A hold ends only for the member's own items, and only on the evidence of its own events. The member
could release those items anyway, so nobody gains anything by backdating.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import pairwise, product

from chain.errors import Rejected
from ledger.schema.goods import EVENT, HELD_BY_EVENT, NEVER, REMARK, EventEntry, RemarkEntry
from ledger.schema.stock import FILLINGS
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.state import EntryReader
from ledger.supply.custody import custody_of, has_quarantined, item_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.picking import custody
from ledger.supply.events.steps import is_ending, rule_of
from ledger.supply.histories import latest
from ledger.supply.late.relocating import ITEM_COST, alert_about_lots
from ledger.supply.quality.cold_chain import exceeds
from ledger.supply.quality.conditions import is_release
from ledger.supply.quality.holds import lift_hold
from ledger.supply.quality.late_reports import enclosing, hold_stay, is_unanswered, mark_held
from ledger.supply.quality.readings import limits_ever
from ledger.supply.quality.roles import classes_in, may_hold
from ledger.supply.quality.spoiled import follow_products
from ledger.supply.quality.stays import Stay, check_budget, has_changed, placements, stays_in
from ledger.supply.quality.verdicts import answered_ms
from ledger.supply.timeline import LATE_MS, LOOK_BACK_MAX, Timeline, is_about, is_effective, time_of


def correct_holds(context: EventContext, before: EntryReader) -> None:
    """Places and lifts inherited holds, once a late event, a release or a reversal has been stored.
    `before` is the state that the event arrived to."""
    at_ms, is_releasing = context.at_ms, context.verdict == "release"
    if context.action.declares_error and context.action.binding:
        _Review(context).restore()
    if not ((context.unsettled or is_releasing) and _may_correct(context)):
        return
    review = _Review(context)
    items = dict.fromkeys((*context.unsettled, *(context.named() if is_releasing else ())))
    context.spoiled.clear()
    for container in [it for it in items if has_changed(context, it, at_ms - 1)]:
        is_held = bool(custody(context, container).holds & HELD_BY_EVENT)
        was_held = review.was_held(container)
        if not (is_held or was_held or (is_releasing and review.had_problem(container))):
            continue
        amounts = Counter[tuple[str, str]]()
        for stay in stays_in(context, Stay(container, at_ms - 1, NEVER), context.now_ms):
            inherits = was_held and stay.until_ms == at_ms
            if stay.amount:
                amounts[stay.goods, stay.member] += stay.amount if inherits and not is_held else 0
            elif inherits:
                is_released = is_releasing and context.is_named(stay.goods)
                hold_stay(context, stay, at_ms - is_released)
            else:
                items[stay.goods] = None
        for (lot, member), amount in amounts.items():
            # What other events unpacked at the same time must not get the hold twice.
            lines = known.lines if (known := FILLINGS.get(before, container, lot)) else ()
            count = amount + sum([min(it.change, 0) for it in lines if it.at_ms == at_ms])
            if count > 0:
                hold_stay(context, Stay(lot, at_ms, at_ms, count, member), at_ms)
    review.place(items, before)
    follow_products(context)
    review.lift(items)


def free_picked(context: EventContext) -> None:
    """Keeps the later hold of a container from rejecting the event that picked items from it."""
    takes_goods = context.rule.effect in {"ship", "finish", "use", "transform"}
    if not (context.unsettled and takes_goods and _may_correct(context)):
        return
    # The disposition `dispensed` counts as a hold, but reports no problem.
    if (context.verdict != "hold" or context.hands_over) and not context.action.despite_hold:
        picked = (it for it in context.subjects if it in context.unsettled)
        _Review(context).lift([it for it in picked if it not in context.skipped], are_picked=True)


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


@contextmanager
def _while_reads_last() -> Iterator[None]:
    """Leaves the remaining holds as they are if the reads run out, and keeps the event."""
    try:
        yield
    except Rejected as rejection:
        if rejection.code != "supply.overtaken":
            raise


class _Review:
    """Goes through the reports and releases of items and their containers by event time."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._timeline = Timeline(context.state)  # The event keeps its own reads.
        self._events = cache(self._read_events)

    def _read_events(self, item: str) -> dict[int, EventEntry]:
        state = self._context.state
        entry = item_of(state, item)
        numbers = latest(state, item, entry.history, LOOK_BACK_MAX) if entry else ()
        self._spend(len(numbers))
        about = (it for it in numbers if is_about(state, it, item))
        return {number: it for number in about if (it := EVENT.get(state, number))}

    def _spend(self, reads: int) -> None:
        assert self._context.state.history_meter is not None, "only events correct holds"
        self._context.state.history_meter.spend(reads)

    def _sources(self, item: str) -> list[str]:
        """Returns an item and all the containers from which a hold can have reached it."""
        around = (it.container for it in self._timeline.moves_since(item, -1) if it.container)
        sources = list(dict.fromkeys((item, *around)))
        self._spend(sum([len(self._events(it)) for it in sources]) // LOOK_BACK_MAX)
        return sources

    def had_problem(self, item: str, since_ms: int = -1) -> bool:
        """Returns True if a problem was reported for an item or any of its containers."""
        events = (it for each in self._sources(item) for it in self._events(each).values())
        return any(it.reports_problem and time_of(it) > since_ms for it in events)

    def was_held(self, container: str) -> bool:
        """Returns True if the member had a container on hold at the event's time, until a later
        release."""
        context, events = self._context, self._events(container).values()
        is_released = any(is_release(it) and time_of(it) > context.at_ms for it in events)
        last = self._timeline.locate(container, context.at_ms)[0] if is_released else None
        is_own = last is not None and last.holder == context.organization
        return is_own and is_unanswered(context, container)

    def place(self, items: Iterable[str], before: EntryReader) -> None:
        """Holds the `items` that turn out to have left a held container after the event."""
        context, timeline = self._context, self._context.timeline
        # This timeline has most of the histories already.
        reads, timeline.reads = timeline.reads, 0
        with _while_reads_last():
            for item in items:
                check_budget(context)
                old, new = custody_of(before, item), custody_of(context.state, item)
                if old is None or new is None or new.holds & HELD_BY_EVENT:
                    continue
                if not (context.unsettled or old.holds & HELD_BY_EVENT):
                    continue
                # If the ledger knew that the item was inside, a person may have lifted its hold.
                if any(
                    old.holds & HELD_BY_EVENT
                    or container not in context.timeline_before.locate(item, at_ms)[1]
                    for container, at_ms in self._inherited(item)
                ):
                    hold_stay(context, Stay(item, context.at_ms, NEVER), NEVER)
        timeline.reads = reads

    def _inherited(self, item: str) -> Iterator[tuple[str, int]]:
        """Yields the container and time of each later report whose hold an item has taken along."""
        context = self._context
        stays = list(enclosing(context, Stay(item, context.at_ms, NEVER)))
        for left in (it for it in stays if it.until_ms < NEVER):
            self._spend(1)
            for report in self._events(left.goods).values():
                if is_ending(report) or not (report.reports_problem and is_effective(report)):
                    continue
                self._spend(len(stays))
                at_ms, left_ms = time_of(report), left.until_ms
                last, _ = context.timeline.locate(left.goods, at_ms)
                if not (
                    left.since_ms < at_ms < left_ms and last and last.holder == report.organization
                ):
                    continue
                # The item may have left inside a case, which then has the hold.
                heirs = (
                    it._replace(since_ms=left_ms)
                    for it in stays
                    if it.since_ms < left_ms < it.until_ms
                )
                if not any(map(self._is_released, (left._replace(since_ms=at_ms), *heirs))):
                    yield left.goods, at_ms

    def _is_released(self, stay: Stay) -> bool:
        releases = (it for it in self._events(stay.goods).values() if is_release(it))
        return any(
            is_effective(it) and stay.since_ms <= time_of(it) <= stay.until_ms for it in releases
        )

    def lift(self, items: Iterable[str], *, are_picked: bool = False) -> None:
        """Lifts the holds that the member's `items` would not have if all events had been timely.
        The member gets an alert, because a slow clock must not hide damage silently. If the items
        `are_picked` by an event that is not stored yet, their histories lack that step."""
        context, state = self._context, self._context.state
        assert state.meter is not None, "only events correct holds"
        with _while_reads_last():
            for item in items:
                entry = item_of(state, item)
                if entry is None or entry.status == "undone" or not entry.holds & HELD_BY_EVENT:
                    continue
                check_budget(context)
                if not self._is_own_matter(item) or self._is_held(item, context.now_ms):
                    continue
                if not (are_picked or all(map(self._is_traced, self._sources(item)))):
                    continue
                around = self._timeline.locate(item, context.at_ms)[1] if are_picked else []
                if not any(self._is_held(it, context.at_ms) for it in around):
                    state.meter.spend(ITEM_COST)
                    lift_hold(state, item, HELD_BY_EVENT)
                    alert_about_lots(context, context.organization, item)

    def restore(self) -> None:
        """Holds the member's items that only the reversed event had taken out of a container before
        its problem. The reversal cannot put them back if that has been emptied since."""
        context, timeline, items = self._context, self._timeline, dict[str, str]()
        with _while_reads_last():
            for item in context.named() if context.rule.effect != "observe" else ():
                check_budget(context)
                around = timeline.locate(item, context.at_ms)[1]
                items |= reversed([*pairwise((item, *around))])
            for item in (it for it in items if not custody(context, it).holds & HELD_BY_EVENT):
                check_budget(context)
                is_own = custody(context, item).custodian == context.organization
                if is_own and self.had_problem(items[item], context.at_ms):
                    around = timeline.locate(item, context.now_ms)[1]
                    if any(self._is_held(it, context.now_ms) for it in (item, *around)):
                        mark_held(context, item)

    def _is_traced(self, item: str) -> bool:
        """Returns True if an item's history shows when it left each of its former containers."""
        stays = dict(placements(self._timeline, Stay(item, -1, NEVER)))
        around = custody(self._context, item).containers
        packings = [it for it in self._timeline.after(item, -1) if it.container]
        self._spend(len(packings))
        return all(stay.until_ms < NEVER or it in around for it, stay in stays.items()) and all(
            it.container in self._timeline.locate(item, it.at_ms)[1] for it in packings
        )

    def _is_own_matter(self, item: str) -> bool:
        """Returns True if the member has an item, and only its own reports can have held that."""
        context, timeline, found = self._context, self._timeline, custody(self._context, item)
        if found.custodian != context.organization or not self.had_problem(item):
            return False
        lots, limits = classes_in(context.state, item, found.entry), limits_ever(context, item)
        stocks = product(timeline.holders(item, -1), lots)
        if any(has_quarantined(context.state, holder, lot) for holder, lot in stocks):
            return False
        sources = self._sources(item)
        for event in (it for each in sources for it in self._events(each).values()):
            # Readings show a problem that began before its report. A refusal places a hold too.
            is_measured = exceeds(event, limits) or (
                event.reports_problem and event.min_mc is not None
            )
            is_refusal = rule_of(event).effect == "void" and event.receiver == event.organization
            is_foreign = event.reports_problem and event.organization != context.organization
            if is_measured or is_refusal or is_foreign or not is_effective(event):
                return False
        return not any(map(timeline.is_cut, sources))

    def _is_held(self, item: str, at_ms: int, levels: int = NESTED_LEVELS_MAX) -> bool:
        """Returns True if an item had, or may have had, a hold of its own at `at_ms`."""
        timeline, member = self._timeline, self._context.organization
        events = {key: it for key, it in self._events(item).items() if time_of(it) <= at_ms}
        self._spend(len(events))
        releases = (it for key, it in events.items() if self._releases(item, key, it))
        since_ms = max((answered_ms(it) for it in releases if time_of(it) < at_ms), default=0)
        if not levels or any(
            time_of(it) >= since_ms and self._holds(item, key, it) for key, it in events.items()
        ):
            return True
        for container, stay in placements(timeline, Stay(item, -1, NEVER)):
            if stay.until_ms > at_ms:
                continue
            leaving, _ = timeline.locate_with_openings(item, stay.until_ms)
            movers = {it.member for it in timeline.openings(item, stay.until_ms - 1)[:1]}
            if leaving is None or (movers or {leaving.member}) != {member}:
                # Another member may have backdated this move to get around the member's report.
                if self.had_problem(container):
                    return True
            elif stay.until_ms >= since_ms:
                _, around = timeline.locate(container, stay.until_ms - 1)
                if any(self._is_held(it, stay.until_ms, levels - 1) for it in (container, *around)):
                    return True
        return False

    def _releases(self, item: str, number: int, event: EventEntry) -> bool:
        """Returns True if `event` released an item while that was in the member's stock."""
        state, member = self._context.state, self._context.organization
        remark = REMARK.get(state, number, item)
        if not is_release(event) or (remark and remark.kind not in {"passed", "repeated"}):
            return False
        last, _ = self._timeline.locate(item, time_of(event))
        return bool(last and event.organization == member == last.holder and not last.is_underway)

    def _holds(self, item: str, number: int, event: EventEntry) -> bool:
        """Returns True if `event` put an item on hold, other than through one of its containers."""
        remark = REMARK.get(self._context.state, number, item)
        if remark != RemarkEntry("held") or event.parent == item:
            is_withdrawn = rule_of(event).effect == "finish" and not is_effective(event)
            return event.reports_problem and not is_withdrawn
        is_product = any(it.kind == "transformation" for it in self._events(item).values())
        return is_product or rule_of(event).effect == "finish"
