"""Remembers which records were replaced lately, for the requests that were running meanwhile."""

import threading
from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

REMEMBERED_MAX: Final = 1 << 16


class Replacements:
    """The latest records of which the index has hidden or refused a version, because the chain has
    a newer one. Nothing else takes a fetched record that still exists out of the index. A record is
    noted before its change to the index commits. Thread-safe."""

    def __init__(self, size: int = REMEMBERED_MAX) -> None:
        self.count = 0
        """How many records have been noted so far."""
        self._latest: deque[bytes] = deque(maxlen=size)
        self._lock = threading.Lock()

    def note(self, records: Iterable[bytes]) -> None:
        with self._lock:
            for record in records:
                self._latest.appendleft(record)
                self.count += 1

    def since(self, count: int) -> set[bytes] | None:
        """Returns the records that were noted after the first `count`, or None if some of them are
        forgotten."""
        with self._lock:
            wanted = self.count - count
            if wanted > len(self._latest):
                return None
            return set(islice(self._latest, wanted))
