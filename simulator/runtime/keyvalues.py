"""Models how LevelDB behaves under crashes and corruption.

LevelDB appends to a single log, so a crash keeps all synced batches and a prefix of the unsynced
ones, each in full. Checksums turn corruption into a read error, never into wrong data.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from random import Random

from simulator.runtime.disk import Faults, Loss
from simulator.runtime.power_loss import Power
from simulator.runtime.processor import handle_bytes
from storage.errors import StoreDamaged
from storage.memory import MemoryKeyValues
from storage.protocols import KeyValueReader

Batch = list[tuple[bytes, bytes | None]]


class Tables:
    """The content of one database, which survives restarts."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults
        self.pairs = MemoryKeyValues()
        self.corrupted: set[bytes] = set()
        self._undo: list[Batch] = []
        """For each unsynced batch, the writes that would undo it."""

    @property
    def unsynced(self) -> int:
        """The number of write batches that are not synced yet, which a power loss could undo."""
        return len(self._undo)

    def write(self, changes: Batch) -> None:
        get = self.pairs.get
        self._undo.append([(key, get(key)) for key, _ in changes])
        self.pairs.write_batch(changes)

    def sync(self) -> None:
        self._undo.clear()

    def lose_power(self, loss: Loss, rng: Random) -> None:
        """Simulates a power loss, which undoes none (`kept`), all (`lost`) or the last few (`torn`)
        of the unsynced write batches, depending on `loss`."""
        if loss == "kept":
            return
        kept = rng.randint(0, len(self._undo)) if loss == "torn" else 0
        while len(self._undo) > kept:
            self.pairs.write_batch(reversed(self._undo.pop()))
        self._undo.clear()

    def copy(self) -> Tables:
        """Returns a copy of this simulated database, like a backup of a stopped node."""
        duplicate = Tables(self.faults)
        duplicate.pairs.write_batch(self.pairs.scan(b"", None))
        return duplicate


class MachineKeyValues:
    """A simulated `storage.protocols.KeyValues` for one node process."""

    def __init__(
        self,
        tables: Tables,
        power: Power,
        written: Callable[[Batch], None] = lambda _: None,
    ) -> None:
        """Opens the database in `tables`. `written` is called with each synced batch.

        As in LevelDB, opening the database makes all earlier unsynced batches durable.
        """
        tables.sync()
        self._tables = tables
        self._power = power
        self._written = written

    def get(self, key: bytes) -> bytes | None:
        if self._tables.corrupted and key in self._tables.corrupted:
            raise _damaged()
        return self._tables.pairs.get(key)

    def scan(
        self, start: bytes, stop: bytes | None, *, backwards: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if any(start <= key and (stop is None or key < stop) for key in self._tables.corrupted):
            raise _damaged()
        return self._tables.pairs.scan(start, stop, backwards=backwards)

    def write_batch(
        self, changes: Iterable[tuple[bytes, bytes | None]], *, sync: bool = True
    ) -> None:
        batch = list(changes)
        self._power.spend("write")
        self._tables.faults.check_write()
        handle_bytes(sum(len(key) + len(value or b"") for key, value in batch))
        self._tables.write(batch)
        if self._tables.corrupted:
            self._tables.corrupted.difference_update([key for key, _ in batch])
        if sync:
            self._power.spend("sync")
            self._tables.faults.check_sync()
            self._tables.sync()
            self._written(batch)

    @contextmanager
    def snapshot(self) -> Iterator[KeyValueReader]:
        with self._tables.pairs.snapshot() as frozen:
            yield frozen

    def close(self) -> None:
        """Does nothing, since there are no resources to release."""


def _damaged() -> StoreDamaged:
    return StoreDamaged("store.damaged", "the simulated database is corrupted")
