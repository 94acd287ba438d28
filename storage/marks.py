"""High-water marks: a number that only increases, synced to a small file of its own.

A database that has lost its newest entries opens without error; a separate mark reveals the loss.
Writes alternate between two copies in the file, so a torn write loses only the newest mark, which
nothing has relied on yet.
"""

import struct
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from storage.errors import StoreDamaged, StoreMissing
from storage.protocols import Disk, DiskFile

NOTE_BYTES: Final = 32
_MAGIC: Final = b"MLMARK\0\1"
_SLOT_BYTES: Final = 4_096
"""The size of each of the two copies in a high-water mark file. It is a whole page, so that a torn
write damages only one copy."""
_BODY: Final = struct.Struct(f">8sQ{NOTE_BYTES}s")
_CHECK_BYTES: Final = 32


class Mark(NamedTuple):
    """The value of a high-water mark. `number` is a block height or a vote record's sequence
    number, and `note` is the block's hash, or zeros for a vote record."""

    number: int
    note: bytes


class HighWaterMark:
    """A file that durably stores a number that only increases. Only one thread may write it."""

    def __init__(self, disk: Disk, path: Path) -> None:
        """Opens the file. Raises `StoreMissing` if it is absent, or `StoreDamaged` if corrupt."""
        self.path = path
        try:
            self._file: DiskFile = disk.open(path)
        except FileNotFoundError:
            raise StoreMissing("mark.missing", f"{path} does not exist") from None
        slots = [_decode(self._file.read_at(i * _SLOT_BYTES, _SLOT_BYTES)) for i in range(2)]
        intact = [(mark, i) for i, mark in enumerate(slots) if mark is not None]
        if not intact:
            self._file.close()
            raise StoreDamaged(
                "mark.damaged", f"{path}, which records how much data was synced, is unreadable"
            )
        self._file.sync()
        self._mark, self._slot = max(intact)

    @staticmethod
    def create(disk: Disk, path: Path, mark: Mark) -> HighWaterMark:
        """Durably creates the file. Raises `FileExistsError` if it exists."""
        if disk.exists(path):
            raise FileExistsError(path)
        file = disk.open(path, create=True)
        slot = _encode(mark).ljust(_SLOT_BYTES, b"\0")
        file.write_at(0, slot + slot)
        file.sync()
        file.close()
        disk.sync_directory(path.parent)
        return HighWaterMark(disk, path)

    @property
    def mark(self) -> Mark:
        """The highest block or vote record that this file has durably recorded."""
        return self._mark

    def advance(self, mark: Mark, *, sync: bool = True) -> None:
        """Records the new `mark`, durably if `sync`, unless its number is below the durable one."""
        if mark.number < self._mark.number or mark == self._mark:
            return
        slot = 1 - self._slot  # a torn write must not destroy the current mark
        self._file.write_at(slot * _SLOT_BYTES, _encode(mark))
        if sync:
            self._file.sync()
            self._mark, self._slot = mark, slot

    def close(self) -> None:
        self._file.close()


def _encode(mark: Mark) -> bytes:
    body = _BODY.pack(_MAGIC, mark.number, mark.note)
    return body + sha256(body).digest()


def _decode(raw: bytes) -> Mark | None:
    body = raw[: _BODY.size]
    check = raw[_BODY.size : _BODY.size + _CHECK_BYTES]
    if len(body) < _BODY.size or sha256(body).digest() != check:
        return None
    magic, number, note = _BODY.unpack(body)
    return Mark(number, note) if magic == _MAGIC else None
