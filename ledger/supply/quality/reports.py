"""Replays the reports and releases of an item and its containers by event time.

A report holds an item until a release of that item answers it. An item that leaves a container
takes along the reports that the container has at that time.

Event times are only their senders' word, and histories have gaps. A report can therefore be open
without being certain. Such a report keeps a hold in place, but does not justify a new one.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from chain.errors import Rejected
from chain.types import MINUTE_MS
from ledger.authority import organization_of
from ledger.schema.goods import NEVER, REMARK, EventEntry
from ledger.schema.quality import LIFTS
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.state import Overlay
from ledger.supply.events.steps import IN_STOCK, rule_of
from ledger.supply.quality.conditions import is_release
from ledger.supply.quality.roles import OBSERVER_ROLES
from ledger.supply.timeline import (
    HANDED_OVER,
    LATE_MS,
    Move,
    Timeline,
    is_about,
    is_effective,
    long_timeline,
    time_of,
)

CLOCK_ERROR_MS: Final = 10 * MINUTE_MS
"""By how much the clocks of a member's systems are expected to differ."""
_NAMES_PER_READ: Final = 8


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


def placements(timeline: Timeline, stay: Stay) -> Iterator[tuple[str, Stay]]:
    """Yields the containers that an item was directly in during a `stay`, each with its part."""
    item, end_ms = stay.goods, -1
    packings = (it.at_ms for it in timeline.after(item, stay.since_ms) if it.container)
    for at_ms in (stay.since_ms, *packings):
        for container in timeline.locate(item, at_ms)[1][:1] if end_ms <= at_ms else ():
            if at_ms <= stay.until_ms:
                end_ms = left_ms(timeline, item, container, at_ms)
                yield container, Stay(item, at_ms, min(end_ms, stay.until_ms))


def left_ms(timeline: Timeline, item: str, container: str, since_ms: int) -> int:
    """Returns when `item` first left `container` after `since_ms`, or `NEVER`."""
    emptyings = timeline.emptyings(container)
    first = bisect_left(emptyings, (since_ms + 1,))
    moves = (it for it in timeline.after(item, since_ms) if not it.stays_in(container))
    exits = (*islice(moves, 1), *timeline.openings(item, since_ms), *emptyings[first : first + 1])
    return min((it.at_ms for it in exits), default=NEVER)


class Reports:
    """Finds open reports. It reads each history once, and the running event pays for that."""

    def __init__(self, state: Overlay, timeline: Timeline | None = None) -> None:
        self._state = state
        self.timeline = timeline or long_timeline(state)  # A logger's events can fill a history.
        self._verdicts: dict[str, tuple[list[Report], list[_Release]]] = {}
        self._open: dict[tuple[str, int, int], list[Report]] = {}
        self._outer: dict[str, dict[str, None]] = {}

    def sources(self, item: str) -> dict[str, None]:
        """Returns an item and all the containers from which a hold can have reached it."""
        found = {item: None}
        for each in _containers(self.timeline.after(item, -1)):
            if each not in self._outer:
                self._outer[each] = {each: None} | _containers(self.timeline.moves_since(each, -1))
            self._spend(len(self._outer[each]) // _NAMES_PER_READ)
            found |= self._outer[each]
        return found

    def had_problem(self, item: str) -> bool:
        """Returns True if any of an item's `sources` has ever had a report."""
        return any(self._read(it)[0] for it in self.sources(item))

    def blocking(self, item: str, at_ms: int) -> list[Report]:
        """Returns the reports that an item, or a container around it, had open at `at_ms`."""
        _, around = self.timeline.locate_with_openings(item, at_ms)
        return [it for each in (item, *around) for it in self.open(each, at_ms)]

    def open(self, item: str, at_ms: int, levels: int = 2 * NESTED_LEVELS_MAX) -> list[Report]:
        """Returns the reports, its own or inherited, that an item itself had open at `at_ms`."""
        if (item, at_ms, levels) not in self._open:
            own, releases = self._read(item)
            reports = [it for it in own if it.since_ms <= at_ms]
            for container, stay in placements(self.timeline, Stay(item, -1, NEVER)):
                if stay.until_ms <= at_ms:
                    reports += self._inherited(container, stay, levels)
            self._spend(1 + len(own) + len(releases))
            for release in (it for it in releases if it.at_ms <= at_ms):
                self._spend(len(reports))
                reports = list(_outlasting(reports, release))
            self._open[item, at_ms, levels] = [
                it._replace(is_certain=False) if self._is_refilled(item, it, at_ms) else it
                for it in reports
            ]
        return self._open[item, at_ms, levels]

    def _inherited(self, container: str, stay: Stay, levels: int) -> Iterator[Report]:
        """Yields the reports that an item took along when its `stay` in `container` ended."""
        if not levels:  # The stack would overflow, and not on every node alike.
            raise Rejected("supply.overtaken", "items")
        until_ms = stay.until_ms
        for each in (container, *self.timeline.locate_with_openings(container, until_ms - 1)[1]):
            found = self.open(each, until_ms, levels - 1)
            own, releases = self._read(each)
            self._spend(len(found) + len(own) + len(releases))
            for report in found:
                is_recent = report.event.recorded_ms <= until_ms + LATE_MS
                is_inside = time_of(report.event) < until_ms
                is_certain = report.is_certain and is_recent and is_inside
                yield report._replace(since_ms=until_ms, is_certain=is_certain)
            unclear = [
                it for it in own if it.since_ms > until_ms and self._may_concern(it, each, stay)
            ]
            if any(it.at_ms == until_ms for it in releases):  # Either may have come first.
                unclear += self.open(each, until_ms - 1, levels - 1)
            yield from (it._replace(since_ms=until_ms, is_certain=False) for it in unclear)

    def _may_concern(self, report: Report, container: str, stay: Stay) -> bool:
        """Returns True if a container's report may concern an item that had left by its time."""
        if report.event.min_mc is not None:
            return True  # Readings show a problem that began before its report.
        reporter, item, until_ms = report.event.organization, stay.goods, stay.until_ms
        self._spend(len(later := self.timeline.after(item, until_ms)))
        if any(it.container == container and it.at_ms < report.since_ms for it in later):
            return False  # Its next stay decides.
        # Another member may have backdated the item's departure to get around the report.
        leaving, _ = self.timeline.locate_with_openings(item, until_ms)
        move = next(iter(self.timeline.openings(item, until_ms - 1)), leaving)
        if move is None or move.member == reporter or move.number < report.number:
            return move is None
        others = {reporter, *self.timeline.holders(container, report.since_ms)} - {move.member}
        return not others.isdisjoint(self.timeline.holders(item, until_ms))

    def _is_refilled(self, container: str, report: Report, at_ms: int) -> bool:
        """Returns True if another member had filled a container by `at_ms` without knowing of its
        report. A tote's former holder must not be able to hold goods that it never had."""
        later = self.timeline.after(container, report.since_ms)
        self._spend(len(later))
        fillings = (it for it in later if it.is_filling and it.at_ms <= at_ms)
        reporter = report.event.organization
        return any(it.member != reporter and it.number < report.number for it in fillings)

    def _read(self, item: str) -> tuple[list[Report], list[_Release]]:
        """Returns an item's own reports and releases."""
        if item not in self._verdicts:
            state, reports = self._state, list[Report]()
            lifts = found.lifts if (found := LIFTS.get(state, item)) else ()
            releases = [_Release(it.next_event, None, it.at_ms) for it in lifts]
            for number, event in self.timeline.events(item).items():
                if not (event.binding and is_about(state, number, item)):
                    continue
                reports += self._as_report(item, number, event)
                releases += self._as_release(item, number, event)
            self._verdicts[item] = reports, releases
        return self._verdicts[item]

    def _as_report(self, item: str, number: int, event: EventEntry) -> Iterator[Report]:
        """Yields an event if it holds `item`, other than through a container. A report that was
        declared an error counts, because its hold stays."""
        rule, member, at_ms = rule_of(event), event.organization, time_of(event)
        kind = remark.kind if (remark := REMARK.get(self._state, number, item)) else None
        if kind == "held" and event.parent != item:
            # Only the holds that have followed an ingredient cannot be worked out again.
            events = self.timeline.events(item).values()
            if rule.effect == "finish" or any(it.kind == "transformation" for it in events):
                yield Report(number, event, at_ms, is_certain=False)
            return
        # An event that uses its goods up places no hold, whatever its disposition.
        is_used = rule.effect == "finish" or (rule.status in HANDED_OVER and kind != "made")
        is_refusal = rule.effect == "void" and event.receiver == member
        if (event.reports_problem or is_refusal) and not (is_used or event.declares_error):
            last, _ = self.timeline.locate_with_openings(item, at_ms)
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
        if self._state.history_meter is not None:
            self._state.history_meter.spend(reads)


def _containers(moves: Iterable[Move]) -> dict[str, None]:
    return dict.fromkeys(it.container for it in moves if it.container)


def _outlasting(reports: Iterable[Report], release: _Release) -> Iterator[Report]:
    """Yields the `reports` that `release` does not surely answer."""
    for report in reports:
        event, was_known = release.event, report.number < release.number
        is_own = event is not None and event.organization == report.event.organization
        # Another member cannot have judged a problem that it did not know of.
        follows = was_known or (is_own and event and time_of(report.event) < answered_ms(event))
        # If a clock is wrong, an earlier holder could date its release after the report.
        answers = release.answers_own if is_own else release.answers_others and report.is_certain
        if release.at_ms < report.since_ms or not follows:
            yield report
        elif not (answers or event is None):
            yield report._replace(is_certain=False)


def answered_ms(release: EventEntry) -> int:
    """Returns the time before which a problem must have been found for `release` to answer it."""
    # Routine scans mark goods as sellable too, and may follow a report only because clocks differ.
    is_routine = rule_of(release).effect != "observe" or release.step in IN_STOCK
    return time_of(release) - (CLOCK_ERROR_MS if is_routine else 0)
