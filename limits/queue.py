"""A queue that serves those who wait in turn."""

from collections import deque
from collections.abc import Hashable
from heapq import heappop, heappush
from itertools import count
from typing import Generic, TypeVar

Owner = TypeVar("Owner", bound=Hashable)
Item = TypeVar("Item")


class _Waiting(Generic[Item]):
    """What waits of one owner, with its sizes."""

    __slots__ = ("items", "size")

    def __init__(self) -> None:
        self.items: deque[tuple[Item, int]] = deque()
        self.size = 0


class FairQueue(Generic[Owner, Item]):
    """Items of many owners: next is whoever has had the least, and the oldest of theirs first.

    Sizes are in whatever unit is scarce; by default each item counts for one. What waits of one
    owner has a size of `share` at most. However much one of them adds, another's next item waits
    for one item of each owner at most.
    """

    def __init__(self, share: int) -> None:
        self.share = share
        self.size = 0
        """Of all that waits."""
        self._owners: dict[Owner, _Waiting[Item]] = {}
        self._heap: list[tuple[int, int, Owner, _Waiting[Item]]] = []
        """A heap, by what each owner has had (see `_served`), and then by who came first."""
        self._numbers = count()
        self._served = 0
        """What whoever was served last had had before. Who comes has had as much as they."""
        self._count = 0

    def put(self, owner: Owner, item: Item, size: int = 1) -> bool:
        """Adds the item; False, and nothing changes, where the share of `owner` has no room."""
        own = self._owners.get(owner)
        if size + (own.size if own is not None else 0) > self.share:
            return False
        if own is None:
            own = self._owners[owner] = _Waiting()
            heappush(self._heap, (self._served, next(self._numbers), owner, own))
        own.items.append((item, size))
        own.size += size
        self.size += size
        self._count += 1
        return True

    def take(self) -> tuple[Owner, Item] | None:
        """The next item and whose it is; None where nothing waits."""
        while self._heap:
            served, _, owner, own = heappop(self._heap)
            if self._owners.get(owner) is not own:
                continue  # it was dropped
            item, size = own.items.popleft()
            self._served = served
            own.size -= size
            self.size -= size
            self._count -= 1
            if own.items:
                heappush(self._heap, (served + size, next(self._numbers), owner, own))
            else:
                del self._owners[owner]
            return owner, item
        return None

    def waiting(self, owner: Owner) -> int:
        """The size of what waits of `owner`."""
        own = self._owners.get(owner)
        return 0 if own is None else own.size

    def drop(self, owner: Owner) -> None:
        """Forgets what waits of `owner`."""
        if (own := self._owners.pop(owner, None)) is not None:
            self._count -= len(own.items)
            self.size -= own.size

    def __len__(self) -> int:
        return self._count
