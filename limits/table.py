"""A table whose entries belong to those who made them."""

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

Owner = TypeVar("Owner", bound=Hashable)
Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")


class FairTable(Generic[Owner, Key, Value]):
    """Entries of many owners, at most `entries_max` together.

    Where it is full, whoever has the most entries loses the oldest of theirs. So nobody loses one
    while they have no more than an equal share. Adding takes constant time.
    """

    def __init__(self, entries_max: int) -> None:
        self.entries_max = entries_max
        self._owners: dict[Owner, OrderedDict[Key, Value]] = {}
        self._count = 0
        self._by_size: dict[int, OrderedDict[Owner, None]] = {}
        """Who has how many entries."""
        self._largest = 0

    def put(self, owner: Owner, key: Key, value: Value) -> Value | None:
        """Makes this the newest entry of `owner`, in place of one under the same key.

        Returns the entry that has made room for it, if any.
        """
        own = self._owners.setdefault(owner, OrderedDict())
        if key in own:
            own.move_to_end(key)
            own[key] = value
            return None
        own[key] = value
        self._resized(owner, len(own) - 1, len(own))
        if self._count <= self.entries_max:
            return None
        largest = next(iter(self._by_size[self._largest]))
        # popitem is constant; deleting next(iter(...)) of a dict skips all that was deleted.
        _, evicted = self._owners[largest].popitem(last=False)
        self._resized(largest, self._largest, self._largest - 1)
        return evicted

    def get(self, owner: Owner, key: Key) -> Value | None:
        """The entry, or None."""
        own = self._owners.get(owner)
        return None if own is None else own.get(key)

    def pop(self, owner: Owner, key: Key) -> Value | None:
        """Takes the entry out; None where there is none."""
        own = self._owners.get(owner)
        if own is None or key not in own:
            return None
        value = own.pop(key)
        self._resized(owner, len(own) + 1, len(own))
        return value

    def drop(self, owner: Owner) -> None:
        """Forgets all entries of `owner`."""
        self._resized(owner, len(self._owners.get(owner, ())), 0)

    def owners(self) -> tuple[Owner, ...]:
        """Those who have entries."""
        return tuple(self._owners)

    def entries(self, owner: Owner) -> Iterator[tuple[Key, Value]]:
        """The entries of `owner`, oldest first."""
        return iter(self._owners.get(owner, OrderedDict()).items())

    def __len__(self) -> int:
        return self._count

    def _resized(self, owner: Owner, before: int, now: int) -> None:
        """`owner` had so many entries, and has so many now."""
        self._count += now - before
        if before:
            same_size = self._by_size[before]
            del same_size[owner]
            if not same_size:
                del self._by_size[before]
        if now:
            self._by_size.setdefault(now, OrderedDict())[owner] = None
        else:
            self._owners.pop(owner, None)
        self._largest = max(self._largest, now)
        while self._largest and self._largest not in self._by_size:
            self._largest -= 1
