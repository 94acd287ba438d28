"""Replays the reports and releases of an item and its containers by event time.

A report holds an item until a release of that item answers it. An item that leaves a container
takes along the reports that the container has at that time.

Event times are only their senders' word, and histories have gaps. A report can therefore be open
without being certain. Such a report keeps a hold in place, but does not justify a new one.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.schema.goods import CONTAINER, HELD_BY_EVENT, NEVER, REMARK, EventEntry
from ledger.schema.quality import LIFTS, LIFTS_MAX
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.state import Overlay
from ledger.supply.events.facts import replaces
from ledger.supply.events.steps import IN_STOCK, is_export, rule_of
from ledger.supply.naming import is_pack
from ledger.supply.quality.conditions import holds_after_return, is_release, is_sound_write_off
from ledger.supply.quality.roles import OBSERVER_ROLES
from ledger.supply.timeline import (
    CLOCK_ERROR_MS,
    HANDED_OVER,
    LATE_MS,
    READS_MAX,
    Move,
    Timeline,
    is_about,
    is_effective,
    long_timeline,
    time_of,
)

_STEPS_PER_READ: Final = 8
_LEVELS_MAX: Final = 2 * NESTED_LEVELS_MAX
_TIME: Final = attrgetter("at_ms")


class Stay(NamedTuple):
    """The item `goods` was in a container from `since_ms`, or earlier, until `until_ms`. If `goods`
    is a lot, `member` unpacked an `amount` of it, in millionths, at that time."""

    goods: str
    since_ms: int
    until_ms: int
    amount: int = 0
    member: str = ""


class Report(NamedTuple):
    """The problem that event `number` reports. It has concerned an item since `since_ms`."""

    number: int
    event: EventEntry
    since_ms: int
    is_certain: bool


class _Release(NamedTuple):
    """A release that arrived as event `number`. A person's lift has no `event`, and arrived just
    before that number."""

    number: int
    event: EventEntry | None
    at_ms: int
    answers_own: bool = True
    answers_others: bool = True


class _Span(NamedTuple):
    """A report that may have been answered at `doubted_ms`, and surely was at `until_ms`."""

    report: Report
    doubted_ms: int
    until_ms: int


class _Replay(NamedTuple):
    """An item's reports so far, and its `stays` that are still to be replayed, latest first."""

    spans: list[_Span]
    stays: list[tuple[str, Stay]]
    unclear: set[int]
    """The numbers of the reports in `spans` that are dated after the item had left."""


def placements(timeline: Timeline, stay: Stay) -> Iterator[tuple[str, Stay]]:
    """Yields the containers that an item was directly in during a `stay`, each with its part."""
    item, end_ms = stay.goods, -1
    packings = (it.at_ms for it in timeline.after(item, stay.since_ms) if it.container)
    for at_ms in (stay.since_ms, *packings):
        for container in timeline.locate(item, at_ms)[1][:1] if end_ms <= at_ms else ():
            if at_ms <= stay.until_ms and not _was_opened(timeline, item, at_ms):
                end_ms = left_ms(timeline, item, container, at_ms)
                yield container, Stay(item, at_ms, min(end_ms, stay.until_ms))


def _was_opened(timeline: Timeline, case: str, at_ms: int) -> bool:
    """Returns True if a pick had taken a case off its pallet before `at_ms`."""
    if not timeline.openings(case, -1):
        return False
    packings = (it.at_ms for it in timeline.after(case, -1) if it.container and it.at_ms <= at_ms)
    return any(it.at_ms < at_ms for it in timeline.openings(case, max(packings, default=at_ms)))


def left_ms(timeline: Timeline, item: str, container: str, since_ms: int) -> int:
    """Returns when `item` first left `container` after `since_ms`, or `NEVER`."""
    emptyings = timeline.emptyings(container)
    first = bisect_left(emptyings, (since_ms + 1,))
    moves = (it for it in timeline.after(item, since_ms) if not it.stays_in(container))
    exits = (*islice(moves, 1), *timeline.openings(item, since_ms), *emptyings[first : first + 1])
    return min((it.at_ms for it in exits), default=NEVER)


class Reports:
    """Finds open reports. It reads each history once, and the running event pays for that.

    Raises `Rejected` if the histories are too long, which leaves a heavy event reads to go on with.
    """

    def __init__(self, state: Overlay, timeline: Timeline | None = None) -> None:
        self._state = state
        self.timeline = timeline or long_timeline(state)  # A logger's events can fill a history.
        self._verdicts: dict[str, tuple[list[Report], list[_Release]]] = {}
        self._replays: dict[tuple[str, int], _Replay] = {}
        self._nearby: dict[str, list[tuple[str, Report]]] = {}
        self._stays: dict[str, list[tuple[str, Stay]]] = {}
        self._spent = 0
        self._outer: dict[str, dict[str, None]] = {}

    def sources(self, item: str) -> dict[str, None]:
        """Returns an item and all the containers from which a hold can have reached it."""
        found = {item: None}
        for each in _containers(self.timeline.after(item, -1)):
            if each not in self._outer:
                self._outer[each] = {each: None} | _containers(self.timeline.moves_since(each, -1))
            self._spend(len(self._outer[each]) // _STEPS_PER_READ)
            found |= self._outer[each]
        return found

    def had_problem(self, item: str) -> bool:
        """Returns True if any of an item's `sources` has ever had a report."""
        return any(self._read(it)[0] for it in self.sources(item))

    def blocking(self, item: str, at_ms: int) -> list[Report]:
        """Returns the reports that an item, or a container around it, had open at `at_ms`."""
        self._spend(1)
        _, around = self.timeline.locate_with_openings(item, at_ms)
        return [it for each in (item, *around) for it in self.open(each, at_ms)]

    def taken_along(self, item: str, at_ms: int) -> list[Report]:
        """Like `blocking`, for an item that has left its containers at an unknown time. Its own
        releases may have answered their reports."""
        spans = (self._span(item, it) for it in self.blocking(item, at_ms))
        return [it._replace(is_certain=False) if min(ends) <= at_ms else it for it, *ends in spans]

    def blocked_ms(self, container: str, at_ms: int, otherwise_ms: int) -> int:
        """Returns since when a container had surely been blocked at `at_ms`, or `NEVER`. Returns
        `otherwise_ms` if the reads run out."""
        since_ms = otherwise_ms
        with while_reads_last():
            found = self.blocking(container, at_ms)
            since_ms = min((it.since_ms for it in found if it.is_certain), default=NEVER)
        return since_ms  # noqa: RET504 - the block can end early

    def may_be_open(self, item: str, at_ms: int) -> bool:
        """Returns True if an item had an `open` report, or if the reads run out."""
        is_open = True
        with while_reads_last():
            is_open = bool(self.open(item, at_ms))
        return is_open  # noqa: RET504 - the block can end early

    def may_have_been_held(self, item: str, holds: int, at_ms: int) -> bool:
        """Returns True if an item's current `holds` (bit flags) may have applied at `at_ms`. Only
        the holds of reports can be ruled out, and only while the reads last."""
        if holds and not holds & ~HELD_BY_EVENT:
            with while_reads_last():
                return bool(self.blocking(item, at_ms))
        return bool(holds)

    def open(self, item: str, at_ms: int) -> list[Report]:
        """Returns the reports, its own or inherited, that an item itself had open at `at_ms`."""
        self._spend(1)
        return self._open(item, at_ms, at_ms, _LEVELS_MAX)

    def _open(self, item: str, at_ms: int, filled_ms: int, levels: int) -> list[Report]:
        """Like `open`, for the goods that were in the item by `filled_ms`."""
        spans, found = self._replay(item, at_ms, levels), dict[tuple[int, bool], Report]()
        self._spend(len(spans) // _STEPS_PER_READ)
        for report, doubted_ms, until_ms in spans:
            if report.since_ms <= at_ms < until_ms:
                self._spend(1)
                is_certain = report.is_certain and at_ms < doubted_ms
                is_certain = is_certain and not self._is_refilled(item, report, filled_ms)
                # A report can reach an item by exponentially many ways.
                found[report.number, is_certain] = report._replace(is_certain=is_certain)
        return list(found.values())

    def _replay(self, item: str, at_ms: int, levels: int) -> list[_Span]:
        """Returns an item's own reports, and at least those that it had inherited by `at_ms`."""
        if not levels:  # The stack would overflow, and not on every node alike.
            raise Rejected("supply.overtaken", "items")
        if (item, levels) not in self._replays:
            stays = self._stays_of(item)
            self._spend(len(stays))
            spans = [self._span(item, it) for it in self._read(item)[0]]
            self._replays[item, levels] = _Replay(spans, stays[::-1], set())
        spans, stays, unclear = self._replays[item, levels]
        while stays and stays[-1][1].until_ms <= at_ms:
            container, stay = stays[-1]
            later = list(self._unclear(container, stay, unclear))
            reports = (*self._inherited(container, stay, levels - 1), *later)
            spans += [self._span(item, it._replace(since_ms=stay.until_ms)) for it in reports]
            unclear.update(it.number for it in later)
            stays.pop()
        return spans

    def _span(self, item: str, report: Report) -> _Span:
        """Finds the first of an item's releases that answers a report."""
        if report.event.stands_for and self._is_replaced(item, report.event):
            return _Span(report, report.since_ms, report.since_ms)
        releases, doubted_ms = self._read(item)[1], NEVER
        reporter, found_ms = report.event.organization, time_of(report.event)
        lifts = found.lifts if (found := LIFTS.get(self._state, item)) else ()
        if len(lifts) == LIFTS_MAX and report.number < lifts[0].next_event:
            doubted_ms = report.since_ms  # The lift that answered it may have been forgotten.
        first = bisect_left(releases, max(report.since_ms, found_ms), key=_TIME)
        for release in releases[first:]:
            self._spend(1)
            event, was_known = release.event, report.number < release.number
            if event is None:
                follows, answers = was_known, True
            elif event.organization == reporter:
                follows, answers = was_known or found_ms < answered_ms(event), release.answers_own
            else:
                # Another member cannot have judged a problem that it did not know of. If a clock is
                # wrong, an earlier holder could date its release after the report.
                follows, answers = was_known, release.answers_others and report.is_certain
                answers = follows and answers and not self._was_kept(item, reporter, release)
            if follows and answers:
                return _Span(report, doubted_ms, release.at_ms)
            if follows:
                doubted_ms = min(doubted_ms, release.at_ms)
        return _Span(report, doubted_ms, NEVER)

    def _is_replaced(self, pack: str, stand_in: EventEntry) -> bool:
        """Returns True if `stand_in` has held a pack only while its write-off was waiting. Unless
        that reports a defect, it would have placed no hold if it had arrived in order."""
        moves = self.timeline.after(pack, time_of(stand_in) - 1)[:1] if is_pack(pack) else ()
        events = (self.timeline.events(pack)[it.number] for it in moves)
        return any(is_sound_write_off(it) and replaces(it, stand_in) for it in events)

    def _was_kept(self, item: str, reporter: str, release: _Release) -> bool:
        """Returns True if `reporter` had handled an item again when a late `release` arrived. Its
        sender may only claim to have had it back in between."""
        later = self.timeline.moves_since(item, release.at_ms - 1)
        return any(it.member == reporter and it.number < release.number for it in later)

    def _around(self, container: str, stay: Stay) -> list[str]:
        """Returns the containers that an item left when its `stay` in `container` ended."""
        return [container, *self.timeline.locate_with_openings(container, stay.until_ms - 1)[1]]

    def _inherited(self, container: str, stay: Stay, levels: int) -> Iterator[Report]:
        """Yields the reports that an item took along when its `stay` in `container` ended."""
        until_ms = stay.until_ms
        for each in self._around(container, stay):
            filled_ms = stay.since_ms if each == container else until_ms
            for report in self._open(each, until_ms, filled_ms, levels):
                is_recent = report.event.recorded_ms <= until_ms + LATE_MS
                is_inside = time_of(report.event) < until_ms
                yield report._replace(is_certain=report.is_certain and is_recent and is_inside)
            releases = self._read(each)[1]
            first = bisect_left(releases, until_ms, key=_TIME)
            if any(it.at_ms == until_ms for it in releases[first : first + 1]):
                # Either may have come first.
                before = self._open(each, until_ms - 1, filled_ms, levels)
                yield from (it._replace(is_certain=False) for it in before)

    def _unclear(self, container: str, stay: Stay, known: set[int]) -> Iterator[Report]:
        """Yields the reports that may concern an item, although its `stay` had ended by their time.
        It skips those whose numbers are `known`."""
        if container not in self._nearby:
            sources = self.sources(container)
            self._nearby[container] = [(each, it) for each in sources for it in self._read(each)[0]]
        if not (nearby := self._nearby[container]):
            return
        around = self._around(container, stay)
        for ended in (stay, *(it for each in around for it in self._ended_during(each, stay))):
            self._spend(len(nearby) // _STEPS_PER_READ)
            move, part = self._departure(ended), stay._replace(until_ms=ended.until_ms)
            # A case that leaves its pallet takes its own reports along, and so evades none.
            inner = around[: around.index(ended.goods) + 1] if ended.goods in around else ()
            for each, report in nearby:
                is_later = report.since_ms > part.until_ms and each not in inner
                if is_later and report.number not in known:
                    # Readings show a problem that began before its report.
                    is_measured = report.event.min_mc is not None and each in around
                    is_measured = is_measured and part == stay
                    if is_measured or move is None or self._may_evade(move, part, each, report):
                        yield report._replace(is_certain=False)

    def _stays_of(self, item: str) -> list[tuple[str, Stay]]:
        if item not in self._stays:
            self._stays[item] = list(placements(self.timeline, Stay(item, -1, NEVER)))
        return self._stays[item]

    def _ended_during(self, container: str, stay: Stay) -> list[Stay]:
        """Returns a container's own stays that ended during that of an item inside it."""
        stays, ends = self._stays_of(container), (stay.since_ms, stay.until_ms)
        first, last = (bisect_left(stays, each, key=lambda it: it[1].until_ms) for each in ends)
        self._spend(last - first)
        return [it for _, it in stays[first:last]]

    def _departure(self, stay: Stay) -> Move | None:
        item, at_ms = stay.goods, stay.until_ms
        openings = (it for it in self.timeline.openings(item, at_ms - 1) if it.at_ms == at_ms)
        return next(openings, self.timeline.locate_with_openings(item, at_ms)[0])

    def _may_evade(self, move: Move, stay: Stay, container: str, report: Report) -> bool:
        """Returns True if another member may have backdated the `move` that ended a `stay`, to get
        around a container's report."""
        timeline, reporter = self.timeline, report.event.organization
        if move.member == reporter or move.number < report.number:
            return False
        self._spend(1)
        if container in timeline.locate_with_openings(stay.goods, report.since_ms)[1]:
            return False  # Its next stay decides.
        later = timeline.after(stay.goods, stay.until_ms)
        self._spend(len(later) // _STEPS_PER_READ)
        for own in (it for it in later if it.member == reporter and it.effect == "unpack"):
            self._spend(1)
            if container in timeline.locate_with_openings(stay.goods, own.at_ms - 1)[1]:
                return False  # The reporter has taken it out itself, so that stay decides.
        others = {reporter, *timeline.holders(container, report.since_ms)} - {move.member}
        return not others.isdisjoint(timeline.holders(stay.goods, stay.until_ms))

    def _is_refilled(self, container: str, report: Report, at_ms: int) -> bool:
        """Returns True if another member had filled a container by `at_ms` without knowing of its
        report. A tote's former holder must not be able to hold goods that it never had."""
        later = self.timeline.after(container, report.since_ms)
        self._spend(len(later) // _STEPS_PER_READ)
        fillings = (it for it in later if it.is_filling and it.at_ms <= at_ms)
        reporter = report.event.organization
        return any(it.member != reporter and it.number < report.number for it in fillings)

    def _read(self, item: str) -> tuple[list[Report], list[_Release]]:
        """Returns an item's own reports, and its releases in time order."""
        if item not in self._verdicts:
            state, events, reports = self._state, self.timeline.events(item), list[Report]()
            lifts = found.lifts if (found := LIFTS.get(state, item)) else ()
            releases = [_Release(it.next_event, None, it.at_ms) for it in lifts]
            is_product = any(
                it.effect == "commission" and events[it.number].kind == "transformation"
                for it in self.timeline.after(item, -1)
            )
            for number, event in events.items():
                if not (event.binding and is_about(state, number, item)):
                    continue
                reports += self._as_report(item, number, event, is_product=is_product)
                releases += self._as_release(item, number, event)
            self._verdicts[item] = reports, sorted(releases, key=_TIME)
        return self._verdicts[item]

    def _as_report(
        self, item: str, number: int, event: EventEntry, *, is_product: bool
    ) -> Iterator[Report]:
        """Yields an event if it holds `item`, other than through a container. A report that was
        declared an error counts, because its hold stays."""
        rule, member, at_ms = rule_of(event), event.organization, time_of(event)
        kind = remark.kind if (remark := REMARK.get(self._state, number, item)) else None
        has_defect = is_effective(event) and holds_after_return(event)
        if kind == "held" and event.parent != item and not (has_defect and rule.is_write_off):
            # Only the holds that have followed an ingredient cannot be worked out again.
            if rule.effect == "finish" or is_product:
                yield Report(number, event, at_ms, is_certain=False)
            return
        # An event that uses its goods up places no hold, unless they come back with a defect.
        is_used = rule.effect == "finish" or (rule.status in HANDED_OVER and kind != "made")
        is_used = is_used and not has_defect
        is_refusal = rule.effect == "void" and event.receiver == member
        if (event.reports_problem or is_refusal) and not (is_used or event.declares_error):
            # An export ends the stock, and so does the write-off of a container that seemed empty.
            is_ending = is_export(event) or (has_defect and CONTAINER.get(self._state, item))
            last, _ = self.timeline.locate_with_openings(item, at_ms - 1 if is_ending else at_ms)
            is_party = last is not None and member in {last.holder, last.member}
            is_stocked = last is not None and last.status == "active" and not event.vouched
            yield Report(number, event, at_ms, is_party and is_stocked)

    def _as_release(self, item: str, number: int, event: EventEntry) -> Iterator[_Release]:
        """Yields an event if it is a release that stands, and not merely an observer's opinion."""
        if not (is_effective(event) and is_release(event)):
            return
        remark, member = REMARK.get(self._state, number, item), event.organization
        if remark and remark.kind == "held":
            return  # It released a container, and showed that the item had left before.
        if organization_of(self._state, member).role not in OBSERVER_ROLES:
            last, _ = self.timeline.locate_with_openings(item, time_of(event))
            is_party = last is not None and member in {last.holder, last.member}
            is_stocked = last is not None and last.holder == member and not last.is_underway
            # Neither side of a shipment may lift what the other has reported.
            answers_own = is_stocked or (is_party and answered_ms(event) == time_of(event))
            yield _Release(number, event, time_of(event), answers_own, is_stocked)

    def _spend(self, reads: int) -> None:
        self._spent += reads
        if max(self._spent, self.timeline.reads) > READS_MAX:
            raise Rejected("supply.overtaken", "items")
        if self._state.history_meter is not None:
            self._state.history_meter.spend(reads)


def _containers(moves: Iterable[Move]) -> dict[str, None]:
    return dict.fromkeys(it.container for it in moves if it.container)


@contextmanager
def while_reads_last() -> Iterator[None]:
    """Skips the rest of a block if the reads run out, and keeps the event."""
    try:
        yield
    except Rejected as rejection:
        if rejection.code != "supply.overtaken":
            raise


def answered_ms(release: EventEntry) -> int:
    """Returns the time before which a problem must have been found for `release` to answer it."""
    # Routine scans mark goods as sellable too, and may follow a report only because clocks differ.
    is_routine = rule_of(release).effect != "observe" or release.step in IN_STOCK
    return time_of(release) - (CLOCK_ERROR_MS if is_routine else 0)
