"""Divides a scarce resource, such as memory, fairly among the parties that use it."""

from collections.abc import Hashable, Iterable
from functools import lru_cache
from typing import TypeAlias

from limits.usage import Producer, Usage

Path: TypeAlias = tuple[Hashable, ...]
"""Identifies who uses part of a budget: (party,) or (party, user), such as (member, principal)."""


class FairBudget:
    """A fixed `total` of a scarce resource, such as bytes or connections.

    A party may use half of what the others leave. One party alone gets half, two get a third each,
    and some capacity always remains for a newcomer. The users within a party divide its share by
    the same rule, so adding users never takes capacity from other parties.
    """

    def __init__(self, total: int) -> None:
        self.total = total
        self._used: dict[Path, int] = {}
        """The amount used by each party and each of its users. The key `()` has the total."""

    @classmethod
    def among(cls, total: int, owners: Iterable[Hashable]) -> FairBudget:
        """Returns a budget of size `total` that is already partly used. `owners` has one element
        for each unit in use, which is the party that uses it."""
        budget = cls(total)
        for owner in owners:
            budget.take((owner,), 1)
        return budget

    @property
    def used(self) -> int:
        return self._used.get((), 0)

    def used_by(self, path: Path) -> int:
        """Returns how much of the budget `path`, a (party,) or (party, user), is using."""
        return self._used.get(path, 0)

    def usage(self, name: str, filled_by: Producer) -> Usage:
        """Returns the budget's current use, its limit per party and its total, as a row named
        `name` in the node's status. `filled_by` says who can use up this capacity."""
        return Usage(name, filled_by, self.used, self.total // 2, self.total)

    def available(self, path: Path) -> int:
        """Returns how much more the party or user at `path` may take, or a negative number if it is
        over its share. `path` is (party,) or (party, user)."""
        part, used = self.total, self._used.get((), 0)
        for prefix in _prefixes(path)[1:]:
            own = self._used.get(prefix, 0)
            part, used = (part - used + own) // 2, own
        return part - used

    def take(self, path: Path, amount: int) -> None:
        """Counts `amount` as used by `path`, a (party,) or (party, user), even beyond its share."""
        for prefix in _prefixes(path):
            used = self._used.get(prefix, 0) + amount
            if used:
                self._used[prefix] = used
            else:
                self._used.pop(prefix, None)

    def give_back(self, path: Path, amount: int) -> None:
        """Frees `amount` of the budget that `path`, a (party,) or (party, user), had taken."""
        self.take(path, -amount)


@lru_cache(maxsize=4_096)
def _prefixes(path: Path) -> tuple[Path, ...]:
    """Returns all prefixes of the (party, user) tuple `path`, shortest first. Cached because this
    is a hot path."""
    return tuple(path[:depth] for depth in range(len(path) + 1))
