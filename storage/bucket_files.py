"""Bucket files, each of which stores all buckets of the state tree in order.

`storage.buckets` explains their role. A file is written once, sequentially, and then only read:

    8 bytes      magic and version
    buckets      concatenated
    table        the size and CRC-32 of each bucket
    4 bytes      the CRC-32 of the table

`create` makes the name durable, `append` syncs every few megabytes, and `finish` writes the table
and syncs. Only then may the store refer to the file. An earlier crash leaves a file without a
table, which the next `create` removes.
"""

import sys
from array import array
from collections.abc import Sequence
from contextlib import closing
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Final
from zlib import crc32

from storage.errors import StoreDamaged
from storage.protocols import Disk, DiskFile

CYCLE_CHANGES: Final = 1 << 17
"""The work of writing a bucket file is spread over at least this many state changes."""
SYNC_BYTES: Final = 4 << 20
"""A bucket file is synced after this many new bytes, so that no block waits for a long sync."""
_MAGIC: Final = b"MLBUCK\0\1"
"""The signature at the start of a bucket file. Its last byte is the format version."""
_ROW_BYTES: Final = 8
"""The size of one row in the table at the end of a bucket file: a bucket's size and CRC-32."""
_CHECK_BYTES: Final = 4
_PREFIX: Final = "buckets-"
_DIGESTS: Final = "bucket-digests"


class BucketFile:
    """A file of state tree buckets. One thread writes it; any thread may read it concurrently."""

    def __init__(self, file: DiskFile, path: Path, number: int) -> None:
        """Initializes the file object. Callers use `BucketFolder` instead."""
        self.number = number
        self.finished = False
        self._file = file
        self._path = path
        self._ends = array("Q", [len(_MAGIC)])
        self._checks = array("I")
        self._unsynced = 0

    @property
    def written(self) -> int:
        return len(self._checks)

    @property
    def size(self) -> int:
        """The total size of the buckets written so far, in bytes."""
        return self._ends[-1] - len(_MAGIC)

    def read(self, index: int) -> bytes:
        """Returns one bucket. Raises `StoreDamaged` if its checksum is wrong."""
        start, end = self._ends[index], self._ends[index + 1]
        if start == end:
            return b""
        bucket = self._file.read_at(start, end - start)
        if crc32(bucket) != self._checks[index]:
            raise self._damaged()
        return bucket

    def read_run(self, first: int, stop: int) -> list[bytes]:
        """Returns the verified buckets with indexes in `range(first, stop)`, in a single read."""
        ends = self._ends[first : stop + 1]
        before = ends[0]
        raw = self._file.read_at(before, ends[-1] - before)
        run = [raw[start - before : end - before] for start, end in pairwise(ends)]
        if array("I", map(crc32, run)) != self._checks[first:stop]:
            raise self._damaged()
        return run

    def append(self, run: Sequence[bytes]) -> None:
        """Appends the consecutive buckets in `run`. After an `OSError`, none counts as written."""
        raw = b"".join(run)
        self._file.write_at(self._ends[-1], raw)
        self._unsynced += len(raw)
        if self._unsynced >= SYNC_BYTES:
            self._file.sync()
            self._unsynced = 0
        # Other threads read both arrays concurrently. So `_ends` only ever grows, and `_checks`,
        # whose length tells readers what is written, grows last.
        ends = accumulate(map(len, run), initial=self._ends[-1])
        next(ends)  # skip the run's start, which is already the last entry
        self._ends.extend(ends)
        self._checks.extend(map(crc32, run))

    def finish(self) -> None:
        """Completes a bucket file by appending each bucket's size and checksum, and syncs it."""
        rows = array("I")
        for index, check in enumerate(self._checks):
            rows.append(self._ends[index + 1] - self._ends[index])
            rows.append(check)
        table = _big_endian(rows).tobytes()
        self._file.write_at(self._ends[-1], table + crc32(table).to_bytes(_CHECK_BYTES, "big"))
        self._file.sync()
        self.finished = True  # only after the sync: a block's batch may now refer to the file

    def load(self, count: int) -> None:
        """Reads the sizes and checksums of the file's `count` buckets, or raises `StoreDamaged`."""
        table_bytes = count * _ROW_BYTES
        start = self._file.size() - table_bytes - _CHECK_BYTES
        magic = self._file.read_at(0, len(_MAGIC))
        if start < len(_MAGIC) or magic != _MAGIC:
            raise self._damaged()
        table = self._file.read_at(start, table_bytes + _CHECK_BYTES)
        if crc32(table[:table_bytes]) != int.from_bytes(table[table_bytes:], "big"):
            raise self._damaged()
        rows = _big_endian(array("I", table[:table_bytes]))
        end = len(_MAGIC)
        for size in rows[::2]:
            end += size
            self._ends.append(end)
        self._checks = rows[1::2]
        if end != start:
            raise self._damaged()
        self.finished = True

    def begin(self) -> None:
        self._file.write_at(0, _MAGIC)

    def close(self) -> None:
        self._file.close()

    def _damaged(self) -> StoreDamaged:
        return StoreDamaged("store.bucket_file_damaged", f"{self._path} is corrupt")


class BucketFolder:
    """The directory of bucket files. It is LevelDB's directory, so that the files are copied and
    deleted together with their database."""

    def __init__(self, disk: Disk, directory: Path, *, cycle_changes: int = CYCLE_CHANGES) -> None:
        """Manages the bucket files in `directory`. A new one is written a little with each block,
        and that work is spread over at least `cycle_changes` state changes."""
        self.cycle_changes = cycle_changes
        self._disk = disk
        self._directory = directory

    def create(self, named: int) -> BucketFile:
        """Creates the next bucket file. `named` is the number of the file in use (0 for none).
        Deletes all other bucket files, which are obsolete or were left by crashes."""
        self._disk.make_directory(self._directory)
        keep = self._path(named).name
        for name in self._disk.names(self._directory):
            if name.startswith(_PREFIX) and name != keep:
                self._disk.remove(self._directory / name)
        path = self._path(named + 1)
        made = BucketFile(self._disk.open(path, create=True), path, named + 1)
        made.begin()
        # `finish` syncs only the content, so the directory entry must be made durable here.
        self._disk.sync_directory(self._directory)
        return made

    def open(self, number: int, count: int) -> BucketFile:
        """Opens a finished file of `count` buckets. Raises `StoreDamaged` if missing or corrupt."""
        path = self._path(number)
        try:
            file = self._disk.open(path)
        except FileNotFoundError:
            raise StoreDamaged(
                "store.bucket_file_lost", f"the state's bucket file {path} is missing"
            ) from None
        found = BucketFile(file, path, number)
        try:
            found.load(count)
        except BaseException:
            found.close()
            raise
        return found

    def save_digests(self, raw: bytes) -> None:
        """Saves `raw`, the hashes of all buckets. No sync is needed, as startup verifies them."""
        self._disk.remove(self._directory / _DIGESTS)
        with closing(self._disk.open(self._directory / _DIGESTS, create=True)) as file:
            file.write_at(0, raw)

    def saved_digests(self) -> bytes:
        """Returns the bucket hashes that `save_digests` wrote, unverified, or empty bytes if there
        are none."""
        if not self._disk.exists(self._directory / _DIGESTS):
            return b""
        with closing(self._disk.open(self._directory / _DIGESTS)) as file:
            return file.read_at(0, file.size())

    def _path(self, number: int) -> Path:
        return self._directory / f"{_PREFIX}{number:06}"


def _big_endian(rows: "array[int]") -> "array[int]":
    """Converts an array of integers between native and big-endian byte order, in place."""
    if sys.byteorder == "little":
        rows.byteswap()
    return rows
