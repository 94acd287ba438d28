"""An amount that several parties use at the same time."""

from collections.abc import Hashable, Iterable
from functools import lru_cache
from typing import TypeAlias

from limits.usage import Producer, Usage

Path: TypeAlias = tuple[Hashable, ...]
"""A party, and who of it: for example a member, and one of its people."""


class FairBudget:
    """Bytes, places, or whatever else is scarce, `total` of it.

    A party can have half of what the others leave. So one alone gets half, two get a third each,
    and there is always room for the next. Those who belong to a party divide its part by the same
    rule: however many they are, the other parties keep theirs.
    """

    def __init__(self, total: int) -> None:
        self.total = total
        self._used: dict[Path, int] = {}
        """By each beginning of a path; all of it under the empty one."""

    @classmethod
    def among(cls, total: int, owners: Iterable[Hashable]) -> "FairBudget":
        """One of which each of `owners` has as many as it is named times."""
        budget = cls(total)
        for owner in owners:
            budget.take((owner,), 1)
        return budget

    @property
    def used(self) -> int:
        """What all have together."""
        return self._used.get((), 0)

    def used_by(self, path: Path) -> int:
        """What a party has, or who of it."""
        return self._used.get(path, 0)

    def usage(self, name: str, filled_by: Producer) -> Usage:
        """How much of it is in use."""
        return Usage(name, filled_by, self.used, self.total // 2, self.total)

    def available(self, path: Path) -> int:
        """How much more `path` can have now; may be negative."""
        part, used = self.total, self._used.get((), 0)
        for prefix in _prefixes(path)[1:]:
            own = self._used.get(prefix, 0)
            part, used = (part - used + own) // 2, own
        return part - used

    def take(self, path: Path, amount: int) -> None:
        """`path` has so much more. The caller has asked for the `available`, or must have it anyway."""
        for prefix in _prefixes(path):
            used = self._used.get(prefix, 0) + amount
            if used:
                self._used[prefix] = used
            else:
                self._used.pop(prefix, None)

    def give_back(self, path: Path, amount: int) -> None:
        """And so much less."""
        self.take(path, -amount)


@lru_cache(maxsize=4_096)
def _prefixes(path: Path) -> tuple[Path, ...]:
    """All of them, the empty one first; kept, for some budgets are asked thousands of times a
    second."""
    return tuple(path[:depth] for depth in range(len(path) + 1))
