"""Penalty points for misbehaving peers. Points decay, and too many cause a temporary ban."""

from dataclasses import dataclass
from typing import Final

MALFORMED_POINTS: Final = 34
"""The penalty for a malformed frame. Three in quick succession cause a ban."""


@dataclass(slots=True)
class _Record:
    points: float
    at_s: float
    banned_until_s: float | None


class Scores:
    """The penalty points of each member. `now_s` must not decrease between calls."""

    def __init__(self, ban_points: int, ban_s: float, forgiven_points_per_s: float) -> None:
        self._ban_points = ban_points
        self._ban_s = ban_s
        self._forgiven_points_per_s = forgiven_points_per_s
        self._records: dict[str, _Record] = {}

    def add(self, member: str, points: int, now_s: float) -> bool:
        """Adds points and returns whether they ban the peer. A ban resets the points to zero."""
        total = self.score(member, now_s) + points
        banned_until_s = self.banned_until_s(member, now_s)
        banned = total >= self._ban_points
        if banned:
            banned_until_s, total = now_s + self._ban_s, 0.0
        self._records[member] = _Record(total, now_s, banned_until_s)
        return banned

    def score(self, member: str, now_s: float) -> float:
        """Returns the member's current penalty points, which decrease over time."""
        record = self._records.get(member)
        if record is None:
            return 0.0
        return max(0.0, record.points - (now_s - record.at_s) * self._forgiven_points_per_s)

    def banned_until_s(self, member: str, now_s: float) -> float | None:
        """Returns when the member's ban ends, or None if it is not banned."""
        record = self._records.get(member)
        if record is None or record.banned_until_s is None or record.banned_until_s <= now_s:
            return None
        return record.banned_until_s

    def forget(self, member: str) -> None:
        """Removes the record of a member that has left."""
        self._records.pop(member, None)
