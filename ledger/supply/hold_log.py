"""Keeps the latest holds and releases of an unpacked amount in the order of their event times.

A release, write-off or return ends only the holds that came before it, whichever is reported first.
All quantities are in millionths of the lot's unit.

If a member seems to have too little for its holds, the goods that leave it get a *provisional*
hold. That ends when late events show that the member had other goods for the hold to cover.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from itertools import takewhile

from msgspec.structs import replace

from ledger.schema.goods import EVENT
from ledger.schema.stock import (
    HOLD_LINES_MAX,
    HOLD_LOG,
    UNMATCHED,
    HoldLine,
    HoldLogEntry,
    ShownHold,
    WithdrawnHolds,
)
from ledger.state import Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.timeline import CLOCK_ERROR_MS


class HoldLog:
    """The holds on one lot at one location. Each change is saved at once."""

    def __init__(self, state: Overlay, lot: str, location: str) -> None:
        self._key = state, lot, location
        entry = HOLD_LOG.get(*self._key) or HoldLogEntry(())
        self.lines, self.forgotten_ms = list(entry.lines), entry.forgotten_ms
        self.withdrawn, self.shown = entry.withdrawn, entry.shown

    @property
    def last_ms(self) -> int:
        return self.lines[-1].at_ms if self.lines else 0

    @property
    def settled_ms(self) -> int:
        """Like `last_ms`, apart from returns, which pass a hold on instead of ending it."""
        return max((it.at_ms for it in self.lines if not it.returned_to), default=0)

    def held(self, *more: HoldLine) -> int:
        """Returns the amount that is on hold, or that would be with `more` lines."""
        return total(self._with(*more))

    def _with(self, *more: HoldLine) -> list[HoldLine]:
        """Returns the lines, with `more` instead of the provisional holds that those caused."""
        causes = {it.caused_by for it in more} - {None}
        lines = [it for it in self.lines if it.caused_by not in causes]
        return _merged(lines, more)

    def held_for(self, times: Collection[int]) -> int:
        """Returns how much less would be on hold without the reports at `times`."""
        reports = [it for it in self.reports_after(-1) if it.at_ms in times]
        return self.held() - total(it for it in self.lines if it not in reports)

    def uncovered(self, since_ms: int, *reports: HoldLine) -> dict[int, int]:
        """Returns the most that the provisional holds of each cause must still cover elsewhere,
        if `reports` count as holds. Omits those that no event from `since_ms` on can have changed.
        """
        limits = (it for it in self.lines if it.limit is not None and it.at_ms >= since_ms)
        omitted = {None, *(it.caused_by for it in reports)}
        causes = [it.caused_by or 0 for it in limits if it.caused_by not in omitted]
        # Provisional holds whose goods have come back must not keep each other in place.
        more = [replace(it, caused_by=None) for it in reports]
        others = (it for it in self.lines if it.caused_by is None or it.caused_by not in omitted)
        lines = sorted([*more, *others], key=lambda it: it.at_ms)
        return {it: min(_cut_off(lines, it), _cut_off(lines, *causes)) for it in causes}

    def cuts_off(self, *reports: HoldLine) -> bool:
        """Returns True if a limit would take anything off `reports`. No goods that left then would
        have that part of their hold."""
        causes = {it.caused_by for it in reports}
        lines = _firm([it for it in self.lines if it.caused_by not in causes])
        return _lost(lines) < _lost(_merged(lines, reports))

    def passed(self) -> Counter[str]:
        """Returns the amount that the returns should have taken along on hold, by receiver."""
        found = Counter[str]()
        for _, line, count in self._returns():
            found[line.returned_to or ""] += count
        return found

    def ended_by(self, line: HoldLine) -> int:
        """Returns how much a write-off takes off the holds, including those that moved away."""
        before = _unlimited(self.lines)
        after = sorted([*before, line], key=lambda it: it.at_ms)
        return total(before) - total(after) + sum(_returned(before)) - sum(_returned(after))

    def provisional(self, since_ms: int = 0) -> list[tuple[HoldLine, int]]:
        """Returns the provisional holds, each with the part that no release from `since_ms` on can
        have been for."""
        found, released = [], 0
        for line in reversed(self.lines):
            if line.caused_by is not None or (_is_release(line) and line.at_ms >= since_ms):
                if line.change > released:
                    found.append((line, line.change - released))
                released = max(released - line.change, 0)
        return found

    def spare(self) -> Iterator[tuple[HoldLine, int]]:
        """Like `provisional`, but a release that surely happened before the ledger had recorded
        the cause of a hold cannot have been meant for that hold."""
        for cause in dict.fromkeys(it.caused_by for it in self.lines[::-1] if it.change):
            if cause is not None:
                found = self.provisional(self.shown_ms(HoldLine(0, 0, caused_by=cause)))
                yield from (it for it in found if it[0].caused_by == cause)

    def releases_of(self, hold: HoldLine) -> list[HoldLine]:
        """Returns the releases and write-offs that can mean a provisional hold."""
        since_ms = max(hold.at_ms, self.shown_ms(hold))
        return [it for it in self.lines if _is_release(it) and it.at_ms >= since_ms]

    def shown_ms(self, hold: HoldLine) -> int:
        """Returns the earliest date of a release that can be meant for a provisional or delivered
        `hold`. A member knows of such a hold only once the ledger has it."""
        if hold.caused_by is None:
            return next(
                (it.shown_ms for it in self.shown if it.delivered_ms == hold.delivered_ms), 0
            )
        event = EVENT.get(self._key[0], hold.caused_by)
        return event.recorded_ms - CLOCK_ERROR_MS if event else 0

    def shown_from(self, now_ms: int) -> int:
        """Like `shown_ms`, for a hold that the ledger places at `now_ms`. The releases that the log
        already has cannot be meant for it, however recent they are."""
        known = (it.at_ms + 1 for it in self.lines if it.change < 0 and not it.is_reversal)
        return max([0, now_ms - CLOCK_ERROR_MS, *known])

    def reports_after(self, at_ms: int, arrivals: Collection[int] = ()) -> list[HoldLine]:
        """Returns the holds that the custodian's own events placed after `at_ms`, latest first.
        That includes those that were delivered at the times of `arrivals`."""
        holds = (it for it in self.lines[::-1] if it.change > 0 and it.at_ms > at_ms)
        return [
            it for it in holds if it == HoldLine(it.at_ms, it.change) or it.delivered_ms in arrivals
        ]

    def brought_at(self, at_ms: int, *, with_reports: bool) -> int:
        """Returns the most that an event at `at_ms` can have put on hold here. `with_reports`
        includes the holds that look like the custodian's own reports."""
        holds = (it for it in self.lines if it.change > 0)
        return sum(
            it.change
            for it in holds
            if it.caused_by or it.delivered_ms == at_ms or (with_reports and it.at_ms == at_ms)
        )

    def doubtful(self) -> list[HoldLine]:
        """Returns the provisional and renewed holds, if less would be on hold without them."""
        lines = [it for it in self.lines if (it.caused_by or it.is_renewed) and it.change]
        firm = total(it for it in self.lines if it not in lines)
        return lines if firm < self.held() else []

    def reduce(self, line: HoldLine, count: int) -> None:
        """Takes `count` off a hold."""
        at = len(self.lines) - 1 - self.lines[::-1].index(line)
        rest = [replace(line, change=line.change - count)] if count < line.change else []
        self._save([*self.lines[:at], *rest, *self.lines[at + 1 :]])

    def detachable(self) -> list[HoldLine]:
        """Returns the provisional holds that can leave with their goods, latest first."""
        # A hold that a cause's limit has cut off keeps the hold on the goods that left then.
        lines = (it for it in self.lines[::-1] if it.limit is None or it.caused_by is not None)
        last = takewhile(lambda it: it.limit is None and it.change >= 0, lines)
        return [it for it in last if it.caused_by is not None]

    def detach(self, count: int, limit: HoldLine) -> list[HoldLine]:
        """Removes and returns provisional holds on up to `count`, which leave with their goods.
        `limit` has the amount that stays."""
        lines, parts = self.detachable(), []
        others = total(it for it in self.lines if not any(it is each for each in lines))
        covered = self.held() - others
        if (count := min(count, covered)) <= 0:
            return []
        # If holds overlap, any of them may be the one that lasts, so all goods keep all of them.
        overlaps = covered < sum([it.change for it in lines])
        for line in lines:
            if (part := min(count, line.change)) > 0:
                self.reduce(line, max(line.change + count - covered, 0) if overlaps else part)
                parts.append(replace(line, change=part))
                count -= 0 if overlaps else part
        if overlaps and self.held() > (most := max(limit.limit or 0, others)):
            self.append(HoldLine(limit.at_ms, 0, most))
        return parts

    def drop(self, *causes: int | None) -> None:
        """Removes the provisional holds with `causes`, so that the real ones can replace them."""
        self._save([it for it in self.lines if it.caused_by not in causes])

    def held_at(self, at_ms: int, *more: HoldLine) -> int:
        """Like `held`, as of `at_ms`."""
        return total(it for it in self._with(*more) if it.at_ms <= at_ms)

    def stale_returns(self) -> list[tuple[int, HoldLine, int]]:
        """Lists the returns whose `passed` amount is out of date, as (index, line, new amount)."""
        return [(index, it, count) for index, it, count in self._returns() if count != it.passed]

    def _returns(self) -> list[tuple[int, HoldLine, int]]:
        """Lists each return with its index and the amount that it takes along on hold. The
        member's unmatched reports count as holds."""
        returns = [(index, it) for index, it in enumerate(self.lines) if it.returned_to]
        if not returns:
            return []
        counts = _returned(self._with(*self.unmatched()))
        return [(*each, count) for each, count in zip(returns, counts, strict=True)]

    def add_return(self, line: HoldLine) -> int:
        """Adds a return as of its time. Returns the amount that it takes along on hold."""
        self.lines = _merged(self.lines, [line])
        index, _, count = [it for it in self._returns() if it[1].at_ms == line.at_ms][-1]
        self.note_passed(index, count)
        return count

    def forget_return(self, sent: HoldLine, most: int | None = None) -> None:
        """Like `forget_releases`, for the last return like `sent`. If its goods bring back at
        `most` some of the holds that it took, the others resume."""
        for index, line in reversed(list(enumerate(self.lines))):
            if replace(line, passed=0) == sent:
                ended = min(-line.change if most is None else most, total(self.lines[:index]))
                self._replace(index, HoldLine(line.at_ms, -ended))
                return

    def returned_at(self, at_ms: int) -> int:
        """Returns the amount in the returns at `at_ms`."""
        return sum(-it.change for it in self.lines if it.returned_to and it.at_ms == at_ms)

    def passed_at(self, at_ms: int) -> int:
        """Returns the amount on hold in the last return at `at_ms`."""
        lines = (it for it in self.lines[::-1] if it.returned_to and it.at_ms == at_ms)
        return next((it.passed for it in lines), 0)

    def drop_reports(self) -> None:
        """Forgets the member's unmatched reports. What its returns hold for them stays on hold."""
        UNMATCHED.put(*self._key, entry=None)
        for index, line, count in self.stale_returns():
            self.note_passed(index, min(count, line.passed))

    def note_passed(self, index: int, count: int) -> None:
        """Notes that the return at `index` has passed on holds of `count`."""
        self._replace(index, replace(self.lines[index], passed=count))

    def _replace(self, index: int, line: HoldLine) -> None:
        self._save([*self.lines[:index], line, *self.lines[index + 1 :]])

    def cancellations(self) -> list[HoldLine]:
        """Returns the lines with which `held` ignores the provisional holds."""
        return [replace(it, change=0) for it, _ in self.spare()]

    def surely_held(self, *reports: HoldLine) -> int:
        """Like `held`, without the provisional and renewed holds, which may be on the very goods
        that `reports` mean."""
        return total(it for it in self._with(*reports, *self.cancellations()) if not it.is_renewed)

    def firm(self) -> int:
        """Returns the amount whose hold is not provisional."""
        return max(self.held() - sum([it for _, it in self.provisional()]), 0)

    def set_firm(self, count: int, loose: int) -> None:
        """Replaces all but the provisional holds of a `loose` amount with one on `count`."""
        lines, room = [], self.held()
        for line in self.lines:
            if line.caused_by is not None and (kept := min(line.change, room)):
                lines.append(replace(line, change=kept))
                room -= kept
        if count or self.lines:
            self._save([HoldLine(0, min(count, loose - total(lines))), *lines])

    def own(self) -> int:
        """Returns the most that can be on hold for other reasons than a sender's word."""
        held = own = placed = 0
        for line in self.lines:
            held, added = total([line], held), max(line.change, 0) * (line.delivered_ms is None)
            placed += 0 if line.is_renewed else added
            own = min(own + added, held, placed)
        return own

    def deliver(self, at_ms: int, change: int, shipped_ms: int = 0, source: str = "") -> None:
        """Changes the hold that a delivery brought at `at_ms`. If the delivery is dated before
        its shipping, the hold follows that shipping, or a return could take the hold it sent.
        For the same reason, it follows the returns to its `source` at its own time."""
        if change > 0:
            line = HoldLine(max(at_ms, shipped_ms), change, delivered_ms=at_ms)
            # Only the part that a later limit would cut off has to skip releases and returns.
            cut = min(self._cut_from(line), change)
            for part in filter(None, (change - cut, cut)):
                self._add_delivered(replace(line, change=part), shipped_ms, source)
        for line in self.lines[::-1]:
            if change < 0 and line.delivered_ms == at_ms:
                self.reduce(line, -change)
                change += line.change
        if change < 0:
            self._withdraw_deferred(at_ms, -change)

    def _add_delivered(self, line: HoldLine, shipped_ms: int, source: str) -> None:
        at_ms = line.delivered_ms or 0
        after_ms = shipped_ms if shipped_ms > at_ms else at_ms - 1
        at = sum(it.at_ms <= after_ms for it in self.lines)  # It precedes its own event's release.
        for index, it in enumerate(self.lines):
            if it.returned_to == source and it.at_ms == shipped_ms and it.passed:
                at = max(at, index + 1)
        # `_cut_from` puts the hold before a return at the same time, but it may go after that.
        placed = [*self.lines[:at], line, *self.lines[at:]]
        if self._cut_from(line) or _lost(placed) > _lost(self.lines):
            limits = (index for index, it in enumerate(self.lines) if it.limit is not None)
            at = max([at, *(it + 1 for it in limits)])
        earlier, later = self.lines[:at], self.lines[at:]
        line = replace(line, at_ms=max([line.at_ms, *(it.at_ms for it in earlier)]))
        if later and replace(later[0], change=line.change) == line:
            # A sender must not fill the log, whose oldest holds could then not be withdrawn.
            line = replace(line, change=line.change + later.pop(0).change)
        self._save([*earlier, line, *later])

    def _withdraw_deferred(self, delivered_ms: int, count: int) -> None:
        """Takes `count` off a delivery's hold that has become an unmatched report."""
        if known := UNMATCHED.get(*self._key):
            lines = []
            for line in known.lines:
                part = min(count, line.change) if line.delivered_ms == delivered_ms else 0
                lines.append(replace(line, change=line.change - part))
                count -= part
            UNMATCHED.put(*self._key, entry=HoldLogEntry(tuple(lines)))

    def insert(self, line: HoldLine) -> None:
        """Adds the member's own report, release or write-off as of its time."""
        self._save(_merged(self.lines, [line]))

    def renew(
        self,
        lines: list[HoldLine],
        withdrawn: tuple[WithdrawnHolds, ...],
        shown: tuple[ShownHold, ...],
    ) -> None:
        """Saves `lines`, which have the renewals for `withdrawn` holds."""
        self.withdrawn, self.shown = withdrawn, shown
        self._save(lines)

    def inherit(self, line: HoldLine) -> int:
        """Adds the hold of goods that come in. It follows every limit, which would cut it off.
        Returns how much of it later releases and write-offs have ended."""
        expected = self.held() + line.change
        if self._cut_from(line):
            self.append(line)
        else:  # Unlike a report, it follows a return at its own time, which may have sent it.
            self._save(sorted([*self.lines, line], key=lambda it: it.at_ms))
        return expected - self.held()

    def _cut_from(self, line: HoldLine) -> int:
        """Returns how much of a hold the limits would cut off."""
        lines = sorted([line, *self.lines], key=lambda it: it.at_ms)
        return max(_lost(lines) - _lost(self.lines), 0)

    def append(self, line: HoldLine) -> None:
        """Adds a line that comes after all the others, whatever its time."""
        self._save([*self.lines, replace(line, at_ms=max(line.at_ms, self.last_ms))])

    def make_room(self, at_ms: int, count: int) -> None:
        """Notes that `count` came in at `at_ms`, so that later holds can cover that much more."""
        lines = [
            it
            if it.limit is None or it.at_ms <= at_ms
            else replace(it, limit=min(it.limit + count, LOT_MILLIONTHS_MAX))
            for it in self.lines
        ]
        if lines != self.lines:
            self._save(lines)

    def withdraw_release(self, at_ms: int, count: int) -> None:
        """Takes `count` off the releases at `at_ms`, which may include a corrective one. Goods
        that left then look alike, so this begins with the last line, which holds the most."""
        lines = list(self.lines)
        for index, line in reversed(list(enumerate(lines))):
            is_meant = line.at_ms == at_ms and not line.returned_to
            if is_meant and (part := min(count, -line.change)) > 0:
                lines[index], count = replace(line, change=line.change + part), count - part
        if lines != self.lines:
            self._save(lines)

    def forget_releases(self, at_ms: int | None = None) -> None:
        """Keeps the releases and write-offs at `at_ms`, or else all past ones, from ending any hold
        that has yet to arrive."""
        lines = list(self.lines)
        for index, line in enumerate(lines):
            if _is_release(line) and at_ms in {None, line.at_ms}:
                ended = min(-line.change, total(lines[:index]))
                lines[index] = replace(line, change=-ended)
        if lines != self.lines:
            self._save(lines)

    def unmatched(self) -> tuple[HoldLine, ...]:
        """Returns the member's reports that await their goods."""
        return (UNMATCHED.get(*self._key) or HoldLogEntry(())).lines

    def delivered(self, since_ms: int) -> int:
        """Returns the total of the holds that receipts and voidings brought after `since_ms`."""
        lines = (*self.lines, *self.unmatched())
        return sum([it.change for it in lines if _is_delivered(it, since_ms)])

    def ended(self) -> int:
        """Returns the total of the firm holds that releases and write-offs have ended."""
        lines = [replace(it, limit=None) for it in _firm(self.lines) if not it.is_renewed]
        placed = sum([it.change for it in lines if it.change > 0])
        return placed - sum(_returned(lines)) - total(lines)

    def guesses(self) -> list[int]:
        """Returns the times of the lines that the order of arrival may have shaped."""
        return [
            it.at_ms
            for it in (*self.lines, *self.unmatched())
            if it.caused_by or it.limit is not None or it.delivered_ms not in {None, it.at_ms}
        ]

    def replayed(
        self, since_ms: int, arrived: list[HoldLine], causes: Collection[int]
    ) -> list[HoldLine]:
        """Returns the lines in time order, with the unmatched reports, and without the limits and
        the provisional holds of `causes`. The holds that have `arrived` replace the delivered ones.
        The lines up to `since_ms` stay as they are."""
        reports = [it for it in self.unmatched() if it.delivered_ms is None and it.at_ms > since_ms]
        later = (it for it in self.lines if it.change and it.at_ms > since_ms)
        stated = (it for it in later if not (it.caused_by in causes or _is_delivered(it, since_ms)))
        lines = _merged(sorted([*arrived, *stated], key=lambda it: it.at_ms), reports)
        return [it for it in self.lines if it.at_ms <= since_ms] + [it for it in lines if it.change]

    def rewrite(self, lines: list[HoldLine], since_ms: int) -> None:
        """Saves `replayed` lines. The unmatched reports among them have yet to be matched."""
        if reports := self.unmatched():
            # Each line stays, so that matching it ends the quarantine that it has caused.
            left = [replace(it, change=0) if _is_delivered(it, since_ms) else it for it in reports]
            UNMATCHED.put(*self._key, entry=HoldLogEntry(tuple(left)))
        self._save([it for it in lines if it not in reports])

    def summarize(self) -> None:
        """Replaces all lines with their total, so that no late event can change what they did."""
        if self.lines:
            self.forgotten_ms = max(self.forgotten_ms, self.last_ms)
            self._save([HoldLine(self.last_ms, self.held())])

    def _save(self, lines: list[HoldLine]) -> None:
        if len(lines) > HOLD_LINES_MAX:
            old = lines[: len(lines) - HOLD_LINES_MAX + 1]
            lines = [HoldLine(old[-1].at_ms, total(old)), *lines[len(old) :]]
            self.forgotten_ms = max(self.forgotten_ms, old[-1].at_ms)
        self.lines = lines
        entry = HoldLogEntry(tuple(lines), self.forgotten_ms, self.withdrawn, self.shown)
        HOLD_LOG.put(*self._key, entry=entry)


def shortages(lines: list[HoldLine], levels: dict[int, int]) -> Iterator[int]:
    """Yields the times at which the holds of `lines` exceed the unpacked stock. `levels` has that
    stock after each of its known changes, by time."""
    held, level, rest = 0, LOT_MILLIONTHS_MAX, lines[::-1]
    for at_ms in sorted({*levels, *(it.at_ms for it in lines)}):
        level = levels.get(at_ms, level)
        while rest and rest[-1].at_ms <= at_ms:
            held = total([rest.pop()], held)
        if held > max(level, 0):
            yield at_ms


def with_passed(lines: list[HoldLine], since_ms: int) -> Iterator[HoldLine]:
    """Yields `lines`, with the holds that each return after `since_ms` passes on."""
    counts = _returned(lines)
    for line in lines:
        passed = next(counts) if line.returned_to else 0
        yield replace(line, passed=passed) if line.at_ms > since_ms else line


def _is_delivered(line: HoldLine, since_ms: int) -> bool:
    return line.delivered_ms is not None and line.delivered_ms > since_ms


def _is_release(line: HoldLine) -> bool:
    """Returns True for a release or a write-off."""
    return line.change < 0 and not line.returned_to


def _merged(lines: list[HoldLine], more: Iterable[HoldLine]) -> list[HoldLine]:
    """Returns `lines` with `more` as of their times. A report precedes the returns at its own
    time, so that they take its hold, unless a release or limit could then end it."""
    lines = list(lines)
    for line in more:
        at = sum(it.at_ms <= line.at_ms for it in lines)
        is_report = line.change > 0 and line.delivered_ms is None
        for index, tied in reversed(list(enumerate(lines[:at]))) if is_report else ():
            is_hold = tied.change > 0 and tied.limit is None
            if tied.at_ms < line.at_ms or not (tied.returned_to or is_hold):
                break
            at = index if tied.returned_to else at
        lines.insert(at, line)
    return lines


def _cut_off(lines: list[HoldLine], *causes: int) -> int:
    """Returns by how much other holds exceed the limits with `causes`, and the later limits."""
    held, cut, has_begun = 0, 0, False
    for line in lines:
        has_begun = has_begun or line.caused_by in causes
        held = held if line.caused_by in causes else max(held + line.change, 0)
        if line.limit is not None and held > line.limit:
            cut += held - line.limit if has_begun else 0
            held = line.limit
    return cut


def _firm(lines: list[HoldLine]) -> list[HoldLine]:
    """Returns `lines` without the provisional holds."""
    return [it for it in lines if it.caused_by is None or it.limit is not None]


def _unlimited(lines: list[HoldLine]) -> list[HoldLine]:
    """Returns `lines` without their limits."""
    return [replace(it, limit=None) for it in lines]


def _lost(lines: list[HoldLine]) -> int:
    """Returns how much more would be on hold without the limits, here or in returns."""
    unlimited = _unlimited(lines)
    return total(unlimited) - total(lines) + sum(_returned(unlimited)) - sum(_returned(lines))


def _returned(lines: list[HoldLine]) -> Iterator[int]:
    """Yields the amount of holds that each return ends."""
    held = 0
    for line in lines:
        before, held = held, total([line], held)
        if line.returned_to:
            yield before - held


def total(lines: Iterable[HoldLine], held: int = 0) -> int:
    """Returns the amount on hold after `lines`, if `held` was before them."""
    for line in lines:
        limit = LOT_MILLIONTHS_MAX if line.limit is None else line.limit
        held = min(max(held + line.change, 0), limit)
    return held
