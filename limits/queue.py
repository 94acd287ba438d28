"""A queue that serves its producers in turn, so that none can starve the others."""

from collections import deque
from collections.abc import Hashable
from heapq import heappop, heappush
from itertools import count


class _Waiting[Item]:
    __slots__ = ("items", "size")

    def __init__(self) -> None:
        self.items: deque[tuple[Item, int]] = deque()
        self.size = 0


class FairQueue[Owner: Hashable, Item]:
    """A queue that takes turns among producers (owners), and serves each one's items in order.

    The owner served least so far goes next. Each item has a size, in any unit, and one owner's
    queued items may total at most `share`. However much the others add, an owner that had nothing
    queued waits for at most one item from each of them.
    """

    def __init__(self, share: int) -> None:
        self.share = share
        self.size = 0
        self._owners: dict[Owner, _Waiting[Item]] = {}
        self._heap: list[tuple[int, int, Owner, _Waiting[Item]]] = []
        """The owners with queued items, ordered by how much they were served, then by arrival."""
        self._numbers = count()
        self._served = 0
        """The total size served to the producer that was served last. A new producer's count starts
        here."""
        self._count = 0

    def put(self, owner: Owner, item: Item, size: int = 1) -> bool:
        """Queues `item` for `owner`. Returns False, changing nothing, if its `size` would take the
        total of that owner's queued items over the limit per owner."""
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
        """Removes the next item and returns (its owner, item), or None if the queue is empty."""
        while self._heap:
            served, _, owner, own = heappop(self._heap)
            if self._owners.get(owner) is not own:
                continue  # the owner was dropped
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
        """Returns the total size of the items queued by the producer `owner`."""
        own = self._owners.get(owner)
        return 0 if own is None else own.size

    def drop(self, owner: Owner) -> None:
        """Discards all items queued by `owner`."""
        if (own := self._owners.pop(owner, None)) is not None:
            self._count -= len(own.items)
            self.size -= own.size

    def __len__(self) -> int:
        return self._count
