"""Keeps the latest holds and releases of an unpacked amount in the order of their event times.

A release or a write-off ends only the holds that came before it, whichever is reported first. All
quantities are in millionths of the lot's unit.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from ledger.schema.stock import HOLD_LINES_MAX, HOLD_LOG, HoldLine, HoldLogEntry
from ledger.state import Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX


class HoldLog:
    """The holds on one lot at one location. Each change is saved at once."""

    def __init__(self, state: Overlay, lot: str, location: str) -> None:
        self._key = state, lot, location
        self._lines = list((HOLD_LOG.get(*self._key) or HoldLogEntry(())).lines)

    @property
    def last_ms(self) -> int:
        return self._lines[-1].at_ms if self._lines else 0

    def held(self, *more: HoldLine) -> int:
        """Returns the amount that is on hold, or that would be with `more` lines."""
        return _total(sorted([*self._lines, *more], key=lambda it: it.at_ms))

    def began_after(self, at_ms: int) -> bool:
        """Returns True if nothing was on hold at `at_ms`."""
        return not _total(it for it in self._lines if it.at_ms <= at_ms)

    def insert(self, line: HoldLine) -> None:
        """Adds a line as of its time."""
        self._save(sorted([*self._lines, line], key=lambda it: it.at_ms))

    def append(self, line: HoldLine) -> None:
        """Adds a line that comes after all the others, whatever its time."""
        self.insert(replace(line, at_ms=max(line.at_ms, self.last_ms)))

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

    def forget_releases(self) -> None:
        """Keeps the past releases and write-offs from ending any hold that has yet to arrive."""
        if self._lines:
            self._save(self._lines, kept=1)

    def _save(self, lines: list[HoldLine], kept: int = HOLD_LINES_MAX) -> None:
        if len(lines) >= kept:
            old = lines[: len(lines) - kept + 1]
            lines = [HoldLine(old[-1].at_ms, _total(old)), *lines[len(old) :]]
        self._lines = lines
        HOLD_LOG.put(*self._key, entry=HoldLogEntry(tuple(lines)))


def _total(lines: Iterable[HoldLine]) -> int:
    held = 0
    for line in lines:
        limit = LOT_MILLIONTHS_MAX if line.limit is None else line.limit
        held = min(max(held + line.change, 0), limit)
    return held
