"""SQLite, with every page encrypted and authenticated by SQLite3 Multiple Ciphers."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import apsw

from gateway.database.database import Connection, Database
from gateway.database.errors import DatabaseProblem, StatementError, TooCostly
from gateway.database.keys import Keys

DATABASE_FILE: Final = "gateway.db"
LOCK_WAIT_MS: Final = 2_000
WRITER_CACHE_KIB: Final = 32_768
READER_CACHE_KIB: Final = 8_192
_STEPS: Final = 100_000
"""Instructions between two looks at the deadline, each of which needs the interpreter's lock."""
_PROBLEMS: Final[dict[type[Exception], str]] = {
    apsw.NotADBError: "database.wrong_key",
    apsw.CorruptError: "database.damaged",
    apsw.FullError: "database.full",
    apsw.IOError: "database.not_writable",
    apsw.CantOpenError: "database.not_writable",
    apsw.ReadOnlyError: "database.not_writable",
    apsw.PermissionsError: "database.not_writable",
    apsw.BusyError: "database.locked",
    apsw.ProtocolError: "database.locked",
}


def _translated(error: Exception) -> Exception:
    if isinstance(error, apsw.InterruptError):
        return TooCostly()
    if isinstance(error, OSError):
        return DatabaseProblem("database.not_writable")
    code = _PROBLEMS.get(type(error))
    # SQLite's messages name tables and columns, never arguments.
    return StatementError(str(error)) if code is None else DatabaseProblem(code)


class _Connection(Connection):
    def __init__(self, raw: apsw.Connection) -> None:
        self.raw = raw
        raw.set_progress_handler(self.is_late, _STEPS)

    def all(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        self.check_deadline()
        try:
            return self.raw.execute(sql, arguments).fetchall()
        except apsw.Error as error:
            raise _translated(error) from None

    def run(self, sql: str, arguments: Sequence[Any] = ()) -> int:
        before = self.raw.total_changes()
        self.all(sql, arguments)
        count = self.raw.total_changes() - before
        self.changed |= count > 0
        return count

    def many(self, sql: str, rows: Iterable[Sequence[Any]]) -> None:
        before = self.raw.total_changes()
        try:
            self.raw.executemany(sql, rows)
        except apsw.Error as error:
            raise _translated(error) from None
        self.changed |= self.raw.total_changes() > before

    def begin(self, *, writes: bool) -> None:
        self.all("BEGIN IMMEDIATE" if writes else "BEGIN")

    def commit(self) -> None:
        self.all("COMMIT")

    def rollback(self) -> None:
        if self.raw.in_transaction:
            self.all("ROLLBACK")

    def close(self) -> None:
        self.raw.close()


class SqliteDatabase(Database):
    """A file with its write-ahead log beside it."""

    engine = "sqlite"

    def __init__(self, path: Path, keys: Keys) -> None:
        """The file and its folder are created at first use."""
        super().__init__(keys)
        self.path = path

    def purge(self) -> None:
        """Moves the log into the database and empties it."""
        self._prepare()
        with self._write_lock, self._watched():
            connection = self._connect(writes=True)
            try:
                if connection.value("PRAGMA wal_checkpoint(TRUNCATE)"):
                    raise DatabaseProblem("database.locked")
            finally:
                connection.close()

    def _connect(self, *, writes: bool) -> _Connection:
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not self.path.exists():
                self.path.touch(mode=0o600)
            raw = apsw.Connection(str(self.path))
            raw.set_busy_timeout(LOCK_WAIT_MS)
            self._unlock(raw)
            raw.pragma("journal_mode", "WAL")
            raw.pragma("synchronous", "FULL")
            raw.pragma("secure_delete", "ON")
            raw.pragma("temp_store", "MEMORY")
            raw.pragma("cache_size", -(WRITER_CACHE_KIB if writes else READER_CACHE_KIB))
            raw.pragma("query_only", int(not writes))
        except (apsw.Error, OSError) as error:
            raise _translated(error) from None
        return _Connection(raw)

    def _unlock(self, raw: apsw.Connection) -> None:
        raw.pragma("cipher", "chacha20")
        if raw.pragma("key", "raw:" + self.keys.derive(b"pages").hex()) != "ok":
            raise DatabaseProblem("database.not_encrypted")


class _MemoryDatabase(Database):
    """Has a single connection, so readers take turns with the writer."""

    engine = "sqlite"

    def purge(self) -> None:
        """Nothing is on disk."""

    def _connect(self, *, writes: bool) -> Connection:
        assert writes, "there is only the writer's connection"
        return _Connection(apsw.Connection(":memory:"))

    @contextmanager
    def _transaction(self, *, writes: bool) -> Iterator[Connection]:
        assert not (writes and self._open.reading), "one connection cannot write within a read"
        with self._write_lock, super()._transaction(writes=True) as connection:
            yield connection


def in_memory(keys: Keys | None = None) -> Database:
    """An empty database that lasts until it is closed; with random keys unless `keys` are given."""
    return _MemoryDatabase(keys or Keys(os.urandom(32)))
