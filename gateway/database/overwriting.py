"""Overwrites deleted data that SQLite leaves behind despite `secure_delete`.

Rebalancing a b-tree leaves copies of moved rows in the unallocated part of their old page, and the
write-ahead log is truncated without being overwritten. No setting prevents either, so this module
wraps two I/O methods of the open log file during SQLite checkpoints (see
https://sqlite.org/c3ref/io_methods.html). It hooks in with ctypes, above the encryption layer,
because it must see decrypted pages. Never wrap the main file's methods: SQLite's encryption
extension recognizes a database by them, and would leave the log unencrypted.
"""

import ctypes
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ctypes import CFUNCTYPE, Structure, c_int, c_int64, c_void_p
from pathlib import Path
from typing import Final

import apsw

PAGE_BYTES: Final = 8_192
PAGES_MAX: Final = (2 << 24) - 1
"""The database's page limit. It keeps the first byte of a page number below 2. Otherwise, wiping
deleted data could mistake a page that starts with a page number for a b-tree page."""
_HEADER_BYTES: Final = {2: 12, 5: 12, 10: 8, 13: 8}
"""The header size of each b-tree page type (https://sqlite.org/fileformat2.html, section 1.6)."""
_HEADER: Final = struct.Struct(">B2xHH")
_ZEROS_BYTES: Final = 1 << 20
_READ: Final = CFUNCTYPE(c_int, c_void_p, c_void_p, c_int, c_int64)
_TRUNCATE: Final = CFUNCTYPE(c_int, c_void_p, c_int64)


class _Methods(Structure):
    """SQLite's `sqlite3_io_methods` struct, version 3."""

    _fields_ = (
        ("version", c_int),
        ("close", c_void_p),
        ("read", _READ),
        ("write", c_void_p),
        ("truncate", _TRUNCATE),
        ("others", c_void_p * 14),
    )


@contextmanager
def overwriting(raw: apsw.Connection) -> Iterator[None]:
    """Makes SQLite checkpoints in the `with` body zero the unused part of each page that they copy
    from the write-ahead log, and zero the log before truncating it. SQLite's locks keep other
    connections out meanwhile. The connection `raw` must already have read from the database."""
    path, log = Path(raw.filename_wal), c_void_p()
    raw.file_control("main", apsw.SQLITE_FCNTL_JOURNAL_POINTER, ctypes.addressof(log))
    slot = c_void_p.from_address(_not_null(log))
    original = _Methods.from_address(_not_null(slot))
    assert original.version == 3, "this SQLite version is not supported"

    def read(file: int, buffer: int, size: int, offset: int) -> int:
        result: int = original.read(file, buffer, size, offset)
        if result == apsw.SQLITE_OK and size == PAGE_BYTES:
            _clear(buffer)
        return result

    def truncate(file: int, size: int) -> int:
        _overwrite(path, size)
        return int(original.truncate(file, size))

    wrapped = _Methods.from_buffer_copy(original)
    wrapped.read, wrapped.truncate = _READ(_for_c(read)), _TRUNCATE(_for_c(truncate))
    slot.value = ctypes.addressof(wrapped)
    try:
        yield
    finally:
        slot.value = ctypes.addressof(original)


def _for_c(method: Callable[..., int]) -> Callable[..., int]:
    def guarded(*arguments: int) -> int:
        try:
            return method(*arguments)
        except BaseException:  # noqa: BLE001 - ctypes would drop it, and might report success
            return apsw.SQLITE_IOERR

    return guarded


def _clear(page: int) -> None:
    """Zeroes the unallocated part of a b-tree page. Skips page 1, which has only the schema."""
    kind, cells, content = _HEADER.unpack(ctypes.string_at(page, _HEADER.size))
    if kind in _HEADER_BYTES:
        start = _HEADER_BYTES[kind] + 2 * cells
        if start < content <= PAGE_BYTES:
            ctypes.memset(page + start, 0, content - start)


def _overwrite(path: Path, start: int) -> None:
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.seek(start)
        # Zero the header first. If it stayed valid, a crash would replay the older half of the log.
        for end in (min(start + 32, size), size):
            while file.tell() < end:
                file.write(bytes(min(_ZEROS_BYTES, end - file.tell())))
            file.flush()
            os.fsync(file.fileno())


def _not_null(pointer: c_void_p) -> int:
    assert pointer.value is not None, "the SQLite file is not open"
    return pointer.value
