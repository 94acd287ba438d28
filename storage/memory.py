"""An in-memory replacement for LevelDB, for the simulator and tests.

Only the key-value layer differs; all storage logic above it is shared.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from threading import Lock

from storage.protocols import KeyValueReader
from storage.store import LedgerStore


class MemoryKeyValues:
    """Implements `KeyValues` with a dict and a sorted key list. Snapshots are copy-on-write."""

    def __init__(self) -> None:
        self._pairs: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._shared = False
        self._lock = Lock()

    def get(self, key: bytes) -> bytes | None:
        return self._pairs.get(key)

    def scan(
        self, start: bytes, stop: bytes | None, *, backwards: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Returns the pairs with start <= key < stop, as of the time of the call."""
        keys, pairs = self._keys, self._pairs
        last = len(keys) if stop is None else bisect_left(keys, stop)
        chosen = keys[bisect_left(keys, start) : last]
        if backwards:
            chosen.reverse()
        return iter([(key, pairs[key]) for key in chosen])

    def write_batch(
        self,
        changes: Iterable[tuple[bytes, bytes | None]],
        *,
        sync: bool = True,  # noqa: ARG002 - nothing to sync
    ) -> None:
        with self._lock:
            if self._shared:
                self._pairs, self._keys = dict(self._pairs), list(self._keys)
                self._shared = False
            for key, value in changes:
                self._change(key, value)

    def _change(self, key: bytes, value: bytes | None) -> None:
        if value is not None:
            if key not in self._pairs:
                insort(self._keys, key)
            self._pairs[key] = bytes(value)
        elif self._pairs.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]

    @contextmanager
    def snapshot(self) -> Iterator[KeyValueReader]:
        frozen = MemoryKeyValues()
        with self._lock:
            self._shared = True
            frozen._pairs, frozen._keys = self._pairs, self._keys
        yield frozen

    def close(self) -> None:
        """Does nothing, as there are no files."""


def memory_store(pairs: MemoryKeyValues | None = None) -> LedgerStore:
    """Opens the store in the in-memory database `pairs`, or creates one if there is none."""
    pairs = MemoryKeyValues() if pairs is None else pairs
    return LedgerStore.open(pairs) if pairs.get(b"m/format") else LedgerStore.create(pairs)
