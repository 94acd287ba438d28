"""Keeps the latest holds and releases of an unpacked amount in the order of their event times.

A release, write-off or return ends only the holds that came before it, whichever is reported first.
All quantities are in millionths of the lot's unit.

If a member seems to have too little for its holds, the goods that leave it get a *provisional*
hold. That ends when late events show that the member had other goods for the hold to cover.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import EVENT
from ledger.schema.stock import HOLD_LINES_MAX, HOLD_LOG, UNMATCHED, HoldLine, HoldLogEntry
from ledger.state import Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX

_TIME_ZONE_ERROR_MS: Final = DAY_MS
"""How much too early a release may be dated, for example because its time zone is wrong."""


class HoldLog:
    """The holds on one lot at one location. Each change is saved at once."""

    def __init__(self, state: Overlay, lot: str, location: str) -> None:
        self._key = state, lot, location
        entry = HOLD_LOG.get(*self._key) or HoldLogEntry(())
        self._lines, self._is_summarized = list(entry.lines), entry.is_summarized

    @property
    def last_ms(self) -> int:
        return self._lines[-1].at_ms if self._lines else 0

    @property
    def settled_ms(self) -> int:
        """Like `last_ms`, apart from returns, which pass a hold on instead of ending it."""
        return max((it.at_ms for it in self._lines if not it.returned_to), default=0)

    def held(self, *more: HoldLine) -> int:
        """Returns the amount that is on hold, or that would be with `more` lines."""
        return _total(self._with(*more))

    def _with(self, *more: HoldLine) -> list[HoldLine]:
        """Returns the lines, with `more` instead of the provisional holds that those caused."""
        causes = {it.caused_by for it in more} - {None}
        lines = [it for it in self._lines if it.caused_by not in causes]
        return _merged(lines, more)

    def held_for(self, times: Collection[int]) -> int:
        """Returns how much less would be on hold without the reports at `times`."""
        reports = [it for it in self.reports_after(-1) if it.at_ms in times]
        return self.held() - _total(it for it in self._lines if it not in reports)

    def uncovered(self, since_ms: int, *reports: HoldLine) -> dict[int, int]:
        """Returns the most that the provisional holds of each cause must still cover elsewhere,
        if `reports` count as holds. Omits those that no event from `since_ms` on can have changed.
        """
        limits = (it for it in self._lines if it.limit is not None and it.at_ms >= since_ms)
        omitted = {None, *(it.caused_by for it in reports)}
        causes = [it.caused_by or 0 for it in limits if it.caused_by not in omitted]
        # Provisional holds whose goods have come back must not keep each other in place.
        more = [replace(it, caused_by=None) for it in reports]
        others = (it for it in self._lines if it.caused_by is None or it.caused_by not in omitted)
        lines = sorted([*more, *others], key=lambda it: it.at_ms)
        return {it: min(_cut_off(lines, it), _cut_off(lines, *causes)) for it in causes}

    def causes(self) -> set[int]:
        """Returns the events that passed a part of these holds on to other goods."""
        return {it.caused_by for it in self._lines if it.caused_by and it.limit is not None}

    def founded(self, causes: set[int]) -> set[int]:
        """Returns those of the `causes` that are needed even without their provisional holds."""
        lines = [it for it in self._lines if it.caused_by not in causes or it.limit is not None]
        return {it for it in self.causes() & causes if _cut_off(lines, it)}

    def cuts_off(self, *reports: HoldLine) -> bool:
        """Returns True if a limit would take anything off `reports`. No goods that left then would
        have that part of their hold."""
        causes = {it.caused_by for it in reports}
        lines = _firm([it for it in self._lines if it.caused_by not in causes])
        return _excess(lines) < _excess(_merged(lines, reports))

    def is_whole(self) -> bool:
        """Returns True if no limit can have cut off any hold, apart from provisional ones."""
        return not (self._is_summarized or _excess(_firm(self._lines)))

    def passed(self) -> Counter[str]:
        """Returns the amount that the returns should have taken along on hold, by receiver."""
        found = Counter[str]()
        for _, line, count in self._returns():
            found[line.returned_to or ""] += count
        return found

    def ended_by(self, line: HoldLine) -> int:
        """Returns how much a write-off takes off the holds, including those that moved away."""
        before = [replace(it, limit=None) for it in self._lines]
        after = sorted([*before, line], key=lambda it: it.at_ms)
        return _total(before) - _total(after) + sum(_returned(before)) - sum(_returned(after))

    def provisional(self, since_ms: int = 0) -> list[tuple[HoldLine, int]]:
        """Returns the provisional holds, each with the part that no release from `since_ms` on can
        have been for."""
        found, released = [], 0
        for line in reversed(self._lines):
            is_release = line.change < 0 and line.at_ms >= since_ms and not line.returned_to
            if line.caused_by is not None or is_release:
                if line.change > released:
                    found.append((line, line.change - released))
                released = max(released - line.change, 0)
        return found

    def spare(self) -> Iterator[tuple[HoldLine, int]]:
        """Like `provisional`, but a release that surely happened before the ledger had recorded
        the cause of a hold cannot have been meant for that hold."""
        for cause in dict.fromkeys(it.caused_by for it in self._lines[::-1] if it.change):
            if cause is not None:
                event = EVENT.get(self._key[0], cause)
                found = self.provisional(event.recorded_ms - _TIME_ZONE_ERROR_MS if event else 0)
                yield from (it for it in found if it[0].caused_by == cause)

    def reports_after(self, at_ms: int, intakes: Collection[int] = ()) -> list[HoldLine]:
        """Returns the holds that the custodian's own events placed after `at_ms`, latest first.
        That includes those that were delivered at the times of its `intakes`."""
        holds = (it for it in self._lines[::-1] if it.change > 0 and it.at_ms > at_ms)
        return [
            it for it in holds if it == HoldLine(it.at_ms, it.change) or it.delivered_ms in intakes
        ]

    def brought_at(self, at_ms: int, *, with_reports: bool) -> int:
        """Returns the most that an event at `at_ms` can have put on hold here. `with_reports`
        includes the holds that look like the custodian's own reports."""
        holds = (it for it in self._lines if it.change > 0)
        return sum(
            it.change
            for it in holds
            if it.caused_by or it.delivered_ms == at_ms or (with_reports and it.at_ms == at_ms)
        )

    def doubtful(self) -> list[HoldLine]:
        """Returns the provisional holds, if less would be on hold without them."""
        lines = [it for it in self._lines if it.caused_by is not None and it.change]
        firm = _total(it for it in self._lines if it not in lines)
        return lines if firm < self.held() else []

    def reduce(self, line: HoldLine, count: int) -> None:
        """Takes `count` off a hold."""
        at = len(self._lines) - 1 - self._lines[::-1].index(line)
        rest = [replace(line, change=line.change - count)] if count < line.change else []
        self._save([*self._lines[:at], *rest, *self._lines[at + 1 :]])

    def detachable(self) -> list[HoldLine]:
        """Returns the provisional holds that can leave with their goods, latest first."""
        # A hold that a cause's limit has cut off keeps the hold on the goods that left then.
        lines = (it for it in self._lines[::-1] if it.limit is None or it.caused_by is not None)
        last = takewhile(lambda it: it.limit is None and it.change >= 0, lines)
        return [it for it in last if it.caused_by is not None]

    def detach(self, count: int, limit: HoldLine) -> list[HoldLine]:
        """Removes and returns provisional holds on up to `count`, which leave with their goods.
        `limit` has the amount that stays."""
        lines, parts = self.detachable(), []
        others = _total(it for it in self._lines if not any(it is each for each in lines))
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

    def drop(self, cause: int | None) -> None:
        """Removes the provisional holds with `cause`, so that its report can take their place."""
        self._save([it for it in self._lines if it.caused_by != cause])

    def held_at(self, at_ms: int, *more: HoldLine) -> int:
        """Like `held`, as of `at_ms`."""
        return _total(it for it in self._with(*more) if it.at_ms <= at_ms)

    def stale_returns(self) -> list[tuple[int, HoldLine, int]]:
        """Lists the returns whose `passed` amount is out of date, as (index, line, new amount)."""
        return [(index, it, count) for index, it, count in self._returns() if count != it.passed]

    def _returns(self) -> list[tuple[int, HoldLine, int]]:
        """Lists each return with its index and the amount that it takes along on hold. The
        member's unmatched reports count as holds."""
        returns = [(index, it) for index, it in enumerate(self._lines) if it.returned_to]
        if not returns:
            return []
        unmatched = UNMATCHED.get(*self._key) or HoldLogEntry(())
        counts = _returned(self._with(*unmatched.lines))
        return [(*each, count) for each, count in zip(returns, counts, strict=True)]

    def add_return(self, line: HoldLine) -> int:
        """Adds a return as of its time. Returns the amount that it takes along on hold."""
        self._lines = _merged(self._lines, [line])
        index, _, count = [it for it in self._returns() if it[1].at_ms == line.at_ms][-1]
        self.note_passed(index, count)
        return count

    def forget_return(self, sent: HoldLine, most: int | None = None) -> None:
        """Like `forget_releases`, for the last return like `sent`. If its goods bring back at
        `most` some of the holds that it took, the others resume."""
        for index, line in reversed(list(enumerate(self._lines))):
            if replace(line, passed=0) == sent:
                ended = min(-line.change if most is None else most, _total(self._lines[:index]))
                self._replace(index, HoldLine(line.at_ms, -ended))
                return

    def returned_at(self, at_ms: int) -> int:
        """Returns the amount in the returns at `at_ms`."""
        return sum(-it.change for it in self._lines if it.returned_to and it.at_ms == at_ms)

    def passed_at(self, at_ms: int) -> int:
        """Returns the amount on hold in the last return at `at_ms`."""
        lines = (it for it in self._lines[::-1] if it.returned_to and it.at_ms == at_ms)
        return next((it.passed for it in lines), 0)

    def drop_reports(self) -> None:
        """Forgets the member's unmatched reports. What its returns hold for them stays on hold."""
        UNMATCHED.put(*self._key, entry=None)
        for index, line, count in self.stale_returns():
            self.note_passed(index, min(count, line.passed))

    def note_passed(self, index: int, count: int) -> None:
        """Notes that the return at `index` has passed on holds of `count`."""
        self._replace(index, replace(self._lines[index], passed=count))

    def _replace(self, index: int, line: HoldLine) -> None:
        self._save([*self._lines[:index], line, *self._lines[index + 1 :]])

    def cancellations(self) -> list[HoldLine]:
        """Returns the lines with which `held` ignores the provisional holds."""
        return [replace(it, change=0) for it, _ in self.spare()]

    def firm(self) -> int:
        """Returns the amount whose hold is not provisional."""
        return max(self.held() - sum([it for _, it in self.provisional()]), 0)

    def set_firm(self, count: int, loose: int) -> None:
        """Replaces all but the provisional holds of a `loose` amount with one on `count`."""
        lines, room = [], self.held()
        for line in self._lines:
            if line.caused_by is not None and (kept := min(line.change, room)):
                lines.append(replace(line, change=kept))
                room -= kept
        if count or self._lines:
            self._save([HoldLine(0, min(count, loose - _total(lines))), *lines])

    def own(self, stock_at: Callable[[int], int] = lambda _: LOT_MILLIONTHS_MAX) -> int:
        """Returns the most that can be on hold for other reasons than a sender's word. A return or
        write-off may have meant other goods, but only as far as the stock at its time had any."""
        held = own = placed = 0
        for line in self._lines:
            held, added = _total([line], held), max(line.change, 0) * (line.delivered_ms is None)
            # Otherwise, a sender could pile up holds by withdrawing its own again and again.
            placed += 0 if line.is_renewed else added
            own = min(own + added, held, placed)
            if own and line.change < 0:
                own = max(min(own, stock_at(line.at_ms)), 0)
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
        for line in self._lines[::-1]:
            if change < 0 and line.delivered_ms == at_ms:
                self.reduce(line, -change)
                change += line.change
        if change < 0:
            self._withdraw_deferred(at_ms, -change)

    def _add_delivered(self, line: HoldLine, shipped_ms: int, source: str) -> None:
        at_ms = line.delivered_ms or 0
        after_ms = shipped_ms if shipped_ms > at_ms else at_ms - 1
        at = sum(it.at_ms <= after_ms for it in self._lines)  # It precedes its own event's release.
        for index, it in enumerate(self._lines):
            if it.returned_to == source and it.at_ms == shipped_ms and it.passed:
                at = max(at, index + 1)
        # `_cut_from` puts the hold before a return at the same time, but it may go after that.
        placed = [*self._lines[:at], line, *self._lines[at:]]
        if self._cut_from(line) or _excess(placed) > _excess(self._lines):
            limits = (index for index, it in enumerate(self._lines) if it.limit is not None)
            at = max([at, *(it + 1 for it in limits)])
        earlier, later = self._lines[:at], self._lines[at:]
        line = replace(line, at_ms=max([line.at_ms, *(it.at_ms for it in earlier)]))
        if later and replace(later[0], change=line.change) == line:
            # A sender must not fill the log, whose oldest holds could then not be withdrawn.
            line = replace(line, change=line.change + later.pop(0).change)
        self._save([*earlier, line, *later])

    def _withdraw_deferred(self, delivered_ms: int, count: int) -> None:
        """Takes `count` off an intake's hold that has become an unmatched report."""
        if known := UNMATCHED.get(*self._key):
            lines = []
            for line in known.lines:
                part = min(count, line.change) if line.delivered_ms == delivered_ms else 0
                lines.append(replace(line, change=line.change - part))
                count -= part
            UNMATCHED.put(*self._key, entry=HoldLogEntry(tuple(lines)))

    def redeliver(self, shipped: dict[int, int]) -> None:
        """Moves the holds of deliveries ahead of the releases and returns that they turn out to
        precede. `shipped` has the time of shipping for each time of delivery."""
        endings = [it.at_ms for it in self._lines if it.change < 0]
        for line in [it for it in self._lines if it.delivered_ms in shipped]:
            at_ms = line.delivered_ms or 0
            shipped_ms = shipped[at_ms]
            is_behind = any(max(at_ms, shipped_ms) < it <= line.at_ms for it in endings)
            if is_behind and line in self._lines:  # It may have been merged with one that moved.
                self.reduce(line, line.change)
                self.deliver(at_ms, line.change, shipped_ms)

    def insert(self, line: HoldLine) -> None:
        """Adds the member's own report, release or write-off as of its time."""
        self._save(_merged(self._lines, [line]))

    def inherit(self, line: HoldLine) -> int:
        """Adds the hold of goods that come in. It follows every limit, which would cut it off.
        Returns how much of it later releases and write-offs have ended."""
        expected = self.held() + line.change
        if self._cut_from(line):
            self.append(line)
        else:  # Unlike a report, it follows a return at its own time, which may have sent it.
            self._save(sorted([*self._lines, line], key=lambda it: it.at_ms))
        return expected - self.held()

    def _cut_from(self, line: HoldLine) -> int:
        """Returns how much of a hold the limits would cut off."""
        lines = sorted([line, *self._lines], key=lambda it: it.at_ms)
        return max(_excess(lines) - _excess(self._lines), 0)

    def append(self, line: HoldLine) -> None:
        """Adds a line that comes after all the others, whatever its time."""
        self._save([*self._lines, replace(line, at_ms=max(line.at_ms, self.last_ms))])

    def make_room(self, at_ms: int, count: int) -> None:
        """Notes that `count` came in at `at_ms`, so that later holds can cover that much more."""
        lines = [
            it
            if it.limit is None or it.at_ms <= at_ms
            else replace(it, limit=min(it.limit + count, LOT_MILLIONTHS_MAX))
            for it in self._lines
        ]
        if lines != self._lines:
            self._save(lines)

    def raise_limits(self, level_at: Callable[[int], int], loose: int) -> bool:
        """Raises each limit to the unpacked amount at its time, provided that the holds then fit
        the `loose` amount of the present. Returns True if any limit has changed."""
        lines = [
            it if it.limit is None else replace(it, limit=max(it.limit, level_at(it.at_ms)))
            for it in self._lines
        ]
        if is_raised := lines != self._lines and _total(lines) <= loose:
            self._save(lines)
        return is_raised

    def withdraw_release(self, at_ms: int, count: int) -> None:
        """Takes `count` off the releases at `at_ms`, which may include a corrective one. Goods
        that left then look alike, so this begins with the last line, which holds the most."""
        lines = list(self._lines)
        for index, line in reversed(list(enumerate(lines))):
            is_meant = line.at_ms == at_ms and not line.returned_to
            if is_meant and (part := min(count, -line.change)) > 0:
                lines[index], count = replace(line, change=line.change + part), count - part
        if lines != self._lines:
            self._save(lines)

    def forget_releases(self, at_ms: int | None = None) -> None:
        """Keeps the releases and write-offs at `at_ms`, or else all past ones, from ending any hold
        that has yet to arrive."""
        lines = list(self._lines)
        for index, line in enumerate(lines):
            if line.change < 0 and at_ms in {None, line.at_ms} and not line.returned_to:
                ended = min(-line.change, _total(lines[:index]))
                lines[index] = HoldLine(line.at_ms, -ended)
        if lines != self._lines:
            self._save(lines)

    def summarize(self) -> None:
        """Replaces all lines with their total, so that no late event can change what they did."""
        if self._lines:
            self._is_summarized = True
            self._save([HoldLine(self.last_ms, self.held())])

    def _save(self, lines: list[HoldLine]) -> None:
        if len(lines) > HOLD_LINES_MAX:
            old = lines[: len(lines) - HOLD_LINES_MAX + 1]
            lines = [HoldLine(old[-1].at_ms, _total(old)), *lines[len(old) :]]
            self._is_summarized = True
        self._lines = lines
        HOLD_LOG.put(*self._key, entry=HoldLogEntry(tuple(lines), self._is_summarized))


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


def _excess(lines: list[HoldLine]) -> int:
    """Returns how much more would be on hold without the limits."""
    return _total(replace(it, limit=None) for it in lines) - _total(lines)


def _returned(lines: list[HoldLine]) -> Iterator[int]:
    """Yields the amount of holds that each return ends."""
    held = 0
    for line in lines:
        before, held = held, _total([line], held)
        if line.returned_to:
            yield before - held


def _total(lines: Iterable[HoldLine], held: int = 0) -> int:
    for line in lines:
        limit = LOT_MILLIONTHS_MAX if line.limit is None else line.limit
        held = min(max(held + line.change, 0), limit)
    return held
