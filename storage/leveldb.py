"""Implements `KeyValues` with LevelDB, configured so that corruption is detected.

Without `paranoid_checks`, a flipped bit in the log silently drops keys. Without checksums on reads,
a corrupt table returns wrong values. With `create_if_missing`, losing the CURRENT file deletes the
tables. So both checks are enabled, and only `create` creates a database.
"""

import errno
import fcntl
import os
import shutil
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate, takewhile
from pathlib import Path
from threading import Lock
from typing import Any, BinaryIO, Final, Literal, Self

import plyvel

from storage.errors import StoreBusy, StoreDamaged, StoreExists, StoreMissing

Compression = Literal["snappy"] | None
"""LevelDB's compression setting. It is off by default, as hashes and ciphertext do not shrink."""

WRITE_BUFFER_BYTES: Final = 32 << 20
"""The size of LevelDB's write buffer, of which up to two are in memory at a time."""
BLOCK_CACHE_BYTES: Final = 16 << 20
TABLE_BYTES: Final = 8 << 20
OPEN_TABLES_MAX: Final = 256
_COPIED_BYTES_MAX: Final = 128 << 20
_BLOOM_BITS: Final = 10
_FLOCK: Final = struct.Struct("hhqqi4x")
_OPEN_HERE: Final[set[Path]] = set()
"""The database directories that this process has open. A second attempt to open one must not reach
LevelDB, because closing any descriptor of its lock file would release the lock."""
_OPENING: Final = Lock()
_FAILURES: Final = (plyvel.CorruptionError, plyvel.IOError)
_KNOWN_ERRNOS: Final = (
    errno.ENOSPC,
    errno.EDQUOT,
    errno.EFBIG,
    errno.EMFILE,
    errno.ENFILE,
    errno.EROFS,
    errno.EACCES,
)


class LevelKeyValues:
    """An open LevelDB database. Its operations release the GIL."""

    def __init__(self, path: Path, database: Any, original: Path | None = None) -> None:
        """If `path` only mirrors the database in `original`, errors name the original's files."""
        self.path = path
        self._database = database
        self._translate = partial(_translate, path, original or path)
        self._reader = _Reader(database, self._translate)
        self.get = self._reader.get
        self.scan = self._reader.scan
        self._writing = Lock()
        self._log = self._open_log()

    @staticmethod
    def create(
        path: Path,
        compression: Compression = None,
        cache_bytes: int = BLOCK_CACHE_BYTES,
        write_buffer_bytes: int = WRITE_BUFFER_BYTES,
    ) -> LevelKeyValues:
        """Creates a database. Raises `StoreExists` if `path` is not empty."""
        if path.exists() and any(path.iterdir()):
            raise StoreExists("store.exists", f"{path} is not empty")
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        database = _open(path, compression, cache_bytes, write_buffer_bytes, create=True)
        return LevelKeyValues(path, database)

    @staticmethod
    def open(
        path: Path,
        compression: Compression = None,
        cache_bytes: int = BLOCK_CACHE_BYTES,
        write_buffer_bytes: int = WRITE_BUFFER_BYTES,
    ) -> LevelKeyValues:
        """Opens a database. Raises `StoreMissing`, `StoreBusy` or `StoreDamaged`."""
        if not path.is_dir() or not any(path.iterdir()):
            raise StoreMissing("store.missing", f"there is no database in {path}", file=path.name)
        if not (path / "CURRENT").exists():
            raise StoreDamaged("store.current_lost", f"{path}/CURRENT is missing", file=path.name)
        database = _open(path, compression, cache_bytes, write_buffer_bytes)
        return LevelKeyValues(path, database)

    @staticmethod
    def open_unchanged(path: Path, scratch: Path) -> LevelKeyValues:
        """Opens the database in `path` without changing it. Its files are linked or copied into the
        empty directory `scratch`, where LevelDB then writes. Raises the same errors as `open`."""
        if not (path / "CURRENT").exists():
            return LevelKeyValues.open(path)  # This raises the usual error for a missing database.
        listings = [path / "CURRENT", *path.glob("MANIFEST-*")]
        listed_ns = max(listing.stat().st_mtime_ns for listing in listings)
        tables = sorted(
            path.glob("*.ldb"), key=lambda table: (len(table.name), table), reverse=True
        )
        # LevelDB reuses the names of tables that it had not listed yet when it stopped.
        recent = takewhile(lambda stat: stat.st_mtime_ns >= listed_ns, map(Path.stat, tables))
        # After `cp -r`, every table may look recent. Beyond the limit, LevelDB can at worst
        # overwrite an unlisted table, which it would delete at the next start anyway.
        totals = accumulate(stat.st_size for stat in recent)
        unlisted = tables[: sum(total <= _COPIED_BYTES_MAX for total in totals)]
        for file in (*listings, *unlisted):
            shutil.copyfile(file, scratch / file.name)
        for file in (*tables[len(unlisted) :], *path.glob("*.log")):
            (scratch / file.name).symlink_to(file.absolute())
        database = _open(scratch, None, BLOCK_CACHE_BYTES, WRITE_BUFFER_BYTES, original=path)
        return LevelKeyValues(scratch, database, path)

    def write_batch(
        self, changes: Iterable[tuple[bytes, bytes | None]], *, sync: bool = True
    ) -> None:
        """Applies all changes atomically. Raises `OSError` if the write fails."""
        batch = self._database.write_batch(sync=sync)
        put = batch.put
        for key, value in changes:
            if value is None:
                batch.delete(key)
            else:
                put(key, value)
        try:
            with self._writing:
                batch.write()
                self._sync_full_log()
        except _FAILURES as error:
            raise self._translate(error) from error

    def _sync_full_log(self) -> None:
        """Syncs LevelDB's log file if it is full. LevelDB starts the next file without syncing the
        old one, so a power loss could keep later batches and lose earlier ones. To detect a full
        file, this method writes an empty batch. If the file does not grow, LevelDB has moved on to
        the next one."""
        size = os.fstat(self._log.fileno()).st_size
        self._database.write_batch().write()
        if os.fstat(self._log.fileno()).st_size == size:
            with self._log as full:
                self._log = self._open_log()
                os.fdatasync(full)

    def _open_log(self) -> BinaryIO:
        return max(self.path.glob("[0-9]*.log"), key=lambda path: int(path.stem)).open("rb")

    def snapshot(self) -> _Reader:
        """Returns a consistent snapshot, as a context manager that releases it."""
        return _Reader(self._database.snapshot(), self._translate)

    def close(self) -> None:
        """Closes the database and releases its lock."""
        self._database.close()
        self._log.close()
        with _OPENING:
            _OPEN_HERE.discard(self.path.resolve())


class _Reader:
    """Reads from a database or snapshot, always verifying checksums."""

    def __init__(self, source: Any, translate: Callable[[Exception], Exception]) -> None:
        self._translate = translate
        self._get = source.get
        self._iterator = source.iterator
        self._close = source.close

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes | None = self._get(key, verify_checksums=True)
        except _FAILURES as error:
            raise self._translate(error) from error
        return value

    def scan(
        self, start: bytes, stop: bytes | None, *, backwards: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        try:
            with self._iterator(
                start=start, stop=stop, reverse=backwards, verify_checksums=True
            ) as pairs:
                yield from pairs
        except _FAILURES as error:
            raise self._translate(error) from error


def _open(
    path: Path,
    compression: Compression,
    cache_bytes: int,
    write_buffer_bytes: int,
    *,
    create: bool = False,
    original: Path | None = None,
) -> Any:
    with _OPENING:
        if path.resolve() in _OPEN_HERE:
            raise _busy(path, "this process")
        try:
            database = plyvel.DB(
                str(path),
                create_if_missing=create,
                error_if_exists=create,
                paranoid_checks=True,
                compression=compression,
                write_buffer_size=write_buffer_bytes,
                lru_cache_size=cache_bytes,
                max_file_size=TABLE_BYTES,
                max_open_files=OPEN_TABLES_MAX,
                bloom_filter_bits=_BLOOM_BITS,
            )
        except plyvel.Error as error:
            if "IO error: lock " in str(error):
                holder = _lock_holder(path / "LOCK")
                raise _busy(path, f"process {holder}" if holder else "another process") from error
            raise _translate(path, original or path, error) from error
        _OPEN_HERE.add(path.resolve())
        return database


def _busy(path: Path, holder: str) -> StoreBusy:
    return StoreBusy("store.busy", f"{path} is in use by {holder}")


def _lock_holder(lock: Path) -> int | None:
    """Returns the PID of the process that has LevelDB's lock, or None if it is unknown."""
    try:
        with lock.open("rb+") as file:
            query = _FLOCK.pack(fcntl.F_WRLCK, 0, 0, 0, 0)
            kind, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(file, fcntl.F_GETLK, query))
    except OSError, struct.error:
        return None
    return int(pid) if kind != fcntl.F_UNLCK and pid > 0 else None


def _translate(path: Path, original: Path, error: Exception) -> StoreDamaged | OSError:
    """Converts an error of the database in `path`, which is or mirrors the one in `original`."""
    text = error.args[0].decode(errors="replace") if error.args else ""
    if isinstance(error, plyvel.IOError) and "No such file" not in text:
        filename, _, reason = text.removeprefix("IO error: ").rpartition(": ")
        # LevelDB maps its tables into memory, and reports a read past the end of one as EINVAL.
        if filename.endswith(".ldb") and reason == os.strerror(errno.EINVAL):
            table = original / Path(filename).name
            file = f"{original.name}/{table.name}"
            return StoreDamaged("store.damaged", f"{table} is truncated", file=file)
        number = next((known for known in _KNOWN_ERRNOS if os.strerror(known) == reason), errno.EIO)
        return OSError(number, reason or os.strerror(number), filename or None)
    cause = f"LevelDB cannot read {original}: {text.replace(str(path), str(original))}"
    return StoreDamaged("store.damaged", cause, file=original.name)
