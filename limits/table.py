"""A size-limited table that, when full, evicts from the party with the most entries."""

from collections import OrderedDict
from collections.abc import Hashable, Iterator


class FairTable[Owner: Hashable, Key: Hashable, Value]:
    """A table of at most `entries_max` entries, each of which belongs to an owner: the party that
    added it.

    When it is full, the owner with the most entries loses its oldest, so an owner that has no more
    than an equal share of the table never loses one. Insertion takes constant time.
    """

    def __init__(self, entries_max: int) -> None:
        self.entries_max = entries_max
        self._owners: dict[Owner, OrderedDict[Key, Value]] = {}
        self._count = 0
        self._by_size: dict[int, OrderedDict[Owner, None]] = {}
        """The parties with entries in the table, grouped by how many they have."""
        self._largest = 0

    def put(self, owner: Owner, key: Key, value: Value) -> Value | None:
        """Inserts or replaces an entry as the newest of the party `owner`. Returns the evicted
        value, if any."""
        own = self._owners.setdefault(owner, OrderedDict())
        if key in own:
            own.move_to_end(key)
            own[key] = value
            return None
        own[key] = value
        self._resized(owner, len(own) - 1, len(own))
        return self.evict() if self._count > self.entries_max else None

    def evict(self) -> Value:
        """Removes and returns the oldest value of the owner with the most. There must be one."""
        largest = next(iter(self._by_size[self._largest]))
        # `popitem` is O(1), whereas `next(iter(...))` on a plain dict scans past deleted entries.
        _, evicted = self._owners[largest].popitem(last=False)
        self._resized(largest, self._largest, self._largest - 1)
        return evicted

    def get(self, owner: Owner, key: Key) -> Value | None:
        own = self._owners.get(owner)
        return None if own is None else own.get(key)

    def pop(self, owner: Owner, key: Key) -> Value | None:
        """Removes and returns an entry's value, or returns None if there is no such entry."""
        own = self._owners.get(owner)
        if own is None or key not in own:
            return None
        value = own.pop(key)
        self._resized(owner, len(own) + 1, len(own))
        return value

    def drop(self, owner: Owner) -> None:
        """Removes all entries of `owner`."""
        self._resized(owner, len(self._owners.get(owner, ())), 0)

    def owners(self) -> tuple[Owner, ...]:
        return tuple(self._owners)

    def entries(self, owner: Owner) -> Iterator[tuple[Key, Value]]:
        """Returns the entries of `owner`, oldest first."""
        return iter(self._owners.get(owner, OrderedDict()).items())

    def __len__(self) -> int:
        return self._count

    def _resized(self, owner: Owner, before: int, now: int) -> None:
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
