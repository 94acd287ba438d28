"""The files that store attachment content: append-only packs, and one file per large attachment.

Content is kept out of LevelDB, which retains deleted values in its tables. Here it can be erased by
overwriting it in place.
"""

import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

from chain.codec import Value
from chain.ownership import is_hash_of
from storage.protocols import Disk, DiskFile

PACK_BYTES_MAX: Final = 256 << 20
LARGE_BYTES_MIN: Final = 256 << 10
"""Attachments of at least this size get their own file."""
CHUNK_BYTES: Final = 1 << 20
UNSYNCED_BYTES_MAX: Final = 8 << 20
"""The maximum number of bytes that an erasure overwrites between syncs, because a long sync delays
votes."""
OWN_FILE: Final = 0
"""The pack file number that marks an attachment as stored in a file of its own."""
OWN_OBJECT: Final = 0xFFFF_FFFF
"""The pack file number that marks an attachment as stored in the object store."""
_MAGIC: Final = b"MLA\1"
_HEAD: Final = struct.Struct(">4s32sQ")
_HEAD_BYTES: Final = _HEAD.size + 4
_LOCATION: Final = struct.Struct(">IQQ32s")


class Location(Value, frozen=True):
    """The location of an attachment: at `offset` in a shared pack, or in its own file or object."""

    pack: int
    offset: int
    size: int
    hash: bytes

    def encode(self) -> bytes:
        return _LOCATION.pack(self.pack, self.offset, self.size, self.hash)

    @staticmethod
    def decode(raw: bytes) -> Location:
        return Location(*_LOCATION.unpack(raw))


class PackFiles:
    """Reads, appends and overwrites attachment content in a node's pack files and large files.
    Only one thread may write. Readers open their own file handles."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self._disk = disk
        self._packs = directory / "packs"
        self.large = directory / "large"
        self.incoming = directory / "incoming"
        self._current: DiskFile | None = None
        self.number = 0
        self.end = 0

    def create(self) -> None:
        """Durably creates the directories for attachment files."""
        for path in (self._packs, self.large, self.incoming):
            self._disk.make_directory(path)
        self._disk.sync_directory(self._packs.parent)

    def numbers(self) -> list[int]:
        """Returns the numbers of the existing pack files, in ascending order."""
        names = self._disk.names(self._packs)
        return [int(name.removesuffix(".pack")) for name in names if name.endswith(".pack")]

    def size(self, number: int) -> int:
        file = self._disk.open(self._pack(number))
        try:
            return file.size()
        finally:
            file.close()

    def append_to(self, number: int) -> None:
        """Selects the pack file to which attachments are appended, durably creating it if
        necessary."""
        self.close()
        new = not self._disk.exists(self._pack(number))
        self._current = self._disk.open(self._pack(number), create=True)
        if new:
            self._disk.sync_directory(self._packs)
        self.number, self.end = number, self._current.size()

    def append(self, items: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
        """Appends (hash, content) pairs in one unsynced write. Returns their locations by hash,
        already encoded as the attachment store's database stores them."""
        assert self._current is not None
        parts: list[bytes] = []
        locations = {}
        number, end = self.number, self.end
        for digest, raw in items:
            size = len(raw)
            head = _HEAD.pack(_MAGIC, digest, size)
            parts += (head, crc32(head).to_bytes(4, "big"), raw)
            end += _HEAD_BYTES
            locations[digest] = _LOCATION.pack(number, end, size, digest)
            end += size
        self._current.write_at(self.end, b"".join(parts))
        self.end = end
        return locations

    def sync(self) -> None:
        assert self._current is not None
        self._current.sync()

    def repair_tail(self, number: int, start: int) -> list[Location]:
        """Returns the locations of the intact attachments in pack file `number` from byte `start`
        on, and truncates the file at the first corrupt one."""
        file = self._disk.open(self._pack(number))
        try:
            locations, end = [], start
            while (location := _record_at(file, number, end)) is not None:
                locations.append(location)
                end = location.offset + location.size
            if file.size() != end:
                file.truncate(end)
            file.sync()
        finally:
            file.close()
        return locations

    def path(self, location: Location) -> Path:
        """Returns the path of the file that contains the attachment stored at `location`."""
        return (
            self.large / location.hash.hex()
            if location.pack == OWN_FILE
            else self._pack(location.pack)
        )

    def read(self, location: Location, start: int, size: int) -> bytes:
        """Reads up to `size` bytes of an attachment from offset `start`, without verifying its
        hash. Returns no bytes if its file is missing."""
        start = min(start, location.size)
        try:
            file = self._disk.open(self.path(location))
        except FileNotFoundError:
            return b""
        try:
            return file.read_at(location.offset + start, min(size, location.size - start))
        finally:
            file.close()

    def overwrite(self, locations: list[Location]) -> None:
        """Durably zeroes the attachments at `locations`, and removes single-attachment files.

        This is idempotent, so it can be repeated after a crash.
        """
        by_file: dict[Path, list[Location]] = {}
        for location in locations:
            by_file.setdefault(self.path(location), []).append(location)
        for path, here in by_file.items():
            self._overwrite_in(path, here)
            if here[0].pack == OWN_FILE:
                self._disk.remove(path)
        if any(location.pack == OWN_FILE for location in locations):
            self._disk.sync_directory(self.large)

    def set_aside(self, location: Location, path: Path) -> Path:
        """Durably renames the file of the large attachment at `location` to the temporary `path`,
        so that it can be zeroed later. Returns `path`."""
        with suppress(FileNotFoundError):
            self._disk.replace(self.path(location), path)
        self._disk.sync_directory(self.incoming)
        return path

    def wipe(self, path: Path) -> None:
        """Overwrites a whole file with zeros and removes it."""
        self._overwrite_in(path, [Location(OWN_FILE, 0, sys.maxsize, b"")])
        self._disk.remove(path)

    def _overwrite_in(self, path: Path, locations: list[Location]) -> None:
        try:
            file = self._disk.open(path)
        except FileNotFoundError:
            return
        unsynced = 0
        try:
            for location in locations:
                end = min(location.offset + location.size, file.size())
                for start in range(location.offset, end, CHUNK_BYTES):
                    if unsynced >= UNSYNCED_BYTES_MAX:
                        file.sync()
                        unsynced = 0
                    zeros = bytes(min(CHUNK_BYTES, end - start))
                    file.write_at(start, zeros)
                    unsynced += len(zeros)
            file.sync()
        finally:
            file.close()

    def remove_pack(self, number: int) -> None:
        """Deletes a pack file. All of its attachments must already have been removed."""
        self._disk.remove(self._pack(number))

    def close(self) -> None:
        if self._current is not None:
            self._current.close()
            self._current = None

    def _pack(self, number: int) -> Path:
        return self._packs / f"{number:08}.pack"


def _record_at(file: DiskFile, number: int, start: int) -> Location | None:
    head = file.read_at(start, _HEAD_BYTES)
    if len(head) < _HEAD_BYTES or crc32(head[:-4]).to_bytes(4, "big") != head[-4:]:
        return None
    magic, digest, size = _HEAD.unpack(head[:-4])
    if magic != _MAGIC or start + _HEAD_BYTES + size > file.size():
        return None
    raw = file.read_at(start + _HEAD_BYTES, size)
    if not is_hash_of(digest, raw):
        return None
    return Location(number, start + _HEAD_BYTES, size, digest)
