"""LevelDB as crashes leave it: a synced batch is there, of the unsynced ones some first part is.

LevelDB writes one log from front to back, so what survives is a prefix of the batches, each whole.
Rot is noticed at the read (checksums are on), never returned. `Tables` outlives the process.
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
    """One database of a machine."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults
        self.pairs = MemoryKeyValues()
        self.corrupted: set[bytes] = set()
        self._undo: list[Batch] = []
        """How to take back each unsynced batch."""

    @property
    def unsynced(self) -> int:
        """Batches that a loss of power may take."""
        return len(self._undo)

    def write(self, changes: Batch) -> None:
        """Unsynced."""
        get = self.pairs.get
        self._undo.append([(key, get(key)) for key, _ in changes])
        self.pairs.write_batch(changes)

    def sync(self) -> None:
        """Everything is durable."""
        self._undo.clear()

    def lose_power(self, loss: Loss, rng: Random) -> None:
        """Becomes what a restart finds."""
        if loss == "kept":
            return
        kept = rng.randint(0, len(self._undo)) if loss == "torn" else 0
        while len(self._undo) > kept:
            self.pairs.write_batch(reversed(self._undo.pop()))
        self._undo.clear()

    def copy(self) -> "Tables":
        """A backup, as it would be taken of a stopped node."""
        duplicate = Tables(self.faults)
        duplicate.pairs.write_batch(self.pairs.scan(b"", None))
        return duplicate


class MachineKeyValues:
    """`storage.protocols.KeyValues` for one life of a process."""

    def __init__(
        self,
        tables: Tables,
        power: Power,
        written: Callable[[Batch], None] = lambda _: None,
    ) -> None:
        """Opens the database: LevelDB then rewrites its log into a table and syncs that, so what an
        earlier process left unsynced and no crash has taken is durable. `written` is told of every
        batch once it is."""
        tables.sync()
        self._tables = tables
        self._power = power
        self._written = written

    def get(self, key: bytes) -> bytes | None:
        """The value; `StoreDamaged` where it has rotted."""
        if self._tables.corrupted and key in self._tables.corrupted:
            raise _damaged()
        return self._tables.pairs.get(key)

    def scan(
        self, start: bytes, stop: bytes | None, *, backwards: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Pairs with start <= key < stop, in order."""
        if any(start <= key and (stop is None or key < stop) for key in self._tables.corrupted):
            raise _damaged()
        return self._tables.pairs.scan(start, stop, backwards=backwards)

    def write_batch(
        self, changes: Iterable[tuple[bytes, bytes | None]], *, sync: bool = True
    ) -> None:
        """All changes or none."""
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
        """The pairs as they are now."""
        with self._tables.pairs.snapshot() as frozen:
            yield frozen

    def close(self) -> None:
        """Nothing to release."""


def _damaged() -> StoreDamaged:
    return StoreDamaged("store.damaged", "the simulated database has rotted")
