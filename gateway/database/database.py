"""Transactions, connection pooling and table creation, shared by both database engines."""

import logging
import secrets
import threading
import time
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from msgspec import DecodeError
from nacl.exceptions import CryptoError

from chain.block import Header
from chain.errors import InvalidMessage
from gateway.database.connection import Connection, Rows
from gateway.database.errors import DAMAGED_ROW_FIX, DatabaseProblem, StatementError
from gateway.database.keys import Keys
from gateway.database.position import SCHEMA, ChainPosition
from gateway.database.schema import CORE, Engine, Schema, migrate, recreate

_LOG: Final = logging.getLogger("medlock.gateway")
IDLE_READERS_MAX: Final = 8
WRITER_POLL_S: Final = 0.1
"""How often a waiting writer checks whether the database has failed."""
FORMAT: Final = 1
"""Increment this only for a change that earlier releases cannot ignore. It prevents a rollback."""
_NO_SERVER: Final = frozenset({"database.unreachable", "database.read_only"})
"""The errors after which only a new connection can find a usable server."""
_COUNT_COMMIT: Final = (
    "INSERT INTO medlock VALUES ('commits', 1) "
    "ON CONFLICT (name) DO UPDATE SET value = medlock.value + 1 RETURNING value"
)


class _Open(threading.local):
    reading: Connection | None = None
    writing: Connection | None = None


class Database(ABC):
    """A thread-safe database. Transactions block, may raise `DatabaseProblem`, and must not span an
    `await`.

    It connects on first use and reconnects after errors, so a node can start without its database.
    """

    engine: Engine

    def __init__(self, keys: Keys) -> None:
        self.keys = keys
        self.problem: DatabaseProblem | None = None
        """The most recent database error, or None once the database has recovered."""
        self.damaged_tables: frozenset[str] = frozenset()
        """The tables in which `decode` has found a damaged row."""
        self.is_stopping = False
        """A flag that is set when the node begins to stop, so that waits for the database server
        end early."""
        self.position: ChainPosition | None = None
        self._is_write_failing = False
        self._undos: list[Callable[[], None]] = []
        """The functions that undo database writes that reported an error but may have taken
        effect."""
        self._schemas: dict[str, Schema] = {CORE.name: CORE}
        self._prepared = 0
        self._instance: int | None = None
        self._commits = 0
        """The number of transactions known to have changed the database."""
        self._open = _Open()
        self._write_lock = threading.RLock()
        self._pool_lock = threading.Lock()
        self._idle: dict[bool, list[Connection]] = {False: [], True: []}
        self._closed = False
        self._is_connecting = False

    def declare(self, schema: Schema) -> None:
        """Registers tables to create or upgrade before the next transaction. Does not block."""
        known = self._schemas.setdefault(schema.name, schema)
        assert known == schema, "two different schemas have the same name"

    def follow(self, header_at: Callable[[int], Header | None], tip: Callable[[], Header]) -> None:
        """Ties the database to the node's chain. From now on, database transactions check that
        its rows were derived from that chain, and each write also records the chain's tip.
        Declare all derived schemas before the next transaction, because it drops any others."""
        self.declare(SCHEMA)
        self.position = ChainPosition(header_at, tip)

    @contextmanager
    def reading(self, limit_s: float | None = None) -> Iterator[Rows]:
        """Opens a read snapshot, or joins this thread's open transaction. Statements raise
        `TooCostly` after `limit_s` seconds."""
        if (joined := self._open.writing or self._open.reading) is not None:
            with _limited(joined, limit_s):
                yield joined
            return
        self._prepare()
        with self._transaction(writes=False) as connection, _limited(connection, limit_s):
            self._open.reading = connection
            try:
                yield connection
            finally:
                self._open.reading = None

    @contextmanager
    def writing(self, undo: Callable[[], None] | None = None) -> Iterator[Rows]:
        """Opens a write transaction that commits durably on exit and rolls back on an exception.
        Writers run one at a time. A nested call joins the outer transaction.

        A commit that raises an error may still have taken effect. If that would do harm, pass an
        idempotent `undo`, which runs at the start of the next write transaction after such an
        error.
        """
        if self._open.writing is not None:
            assert undo is None, "only the outermost transaction can be undone"
            yield self._open.writing
            return
        self._prepare()
        with self._sole_writer():
            with self._transaction(writes=True) as connection:
                self._open.writing = connection
                try:
                    for registered_undo in self._undos:
                        registered_undo()
                    yield connection
                finally:
                    self._open.writing = None
                if undo is not None:
                    self._undos.append(undo)
            self._undos.clear()

    @contextmanager
    def _sole_writer(self) -> Iterator[None]:
        """Takes the write lock. While the database is failing, it raises `DatabaseProblem` instead
        of waiting, because each queued writer would wait for its own timeout in turn."""
        while not self._write_lock.acquire(timeout=WRITER_POLL_S):
            if (problem := self.problem) is not None:
                raise DatabaseProblem(problem.code)
        try:
            yield
        finally:
            self._write_lock.release()

    def decode[T](
        self, table: str, parse: Callable[[Any], T], stored: Any, *context: bytes | str
    ) -> T | None:
        """Parses a value from `table`, after decrypting it if it was sealed with a `context`.

        If the value is damaged, reports that and returns None. The caller continues without the
        row, or raises `DamagedRow` if that would make its answer wrong.
        """
        try:
            return parse(self.keys.open(stored, *context) if context else stored)
        except CryptoError, InvalidMessage, DecodeError, TypeError, ValueError, zlib.error:
            if table not in self.damaged_tables:
                self.damaged_tables |= {table}
                _LOG.error("cannot decode a row of the table %s: %s", table, DAMAGED_ROW_FIX)
            return None

    @abstractmethod
    def purge(self) -> None:
        """Wipes deleted rows from the disk, if possible. Call it outside a database transaction."""

    def is_unreachable(self) -> bool:
        """Returns whether the last attempt to reach a writable database server failed."""
        problem = self.problem
        return problem is not None and problem.code in _NO_SERVER

    def probe(self) -> None:
        """Writes a test row to find out whether the database has recovered from an error."""
        with self.writing() as rows:
            rows.run(_COUNT_COMMIT)

    def ping(self) -> None:
        """Runs an empty read to find out whether the database server still responds."""
        with self.reading():
            pass

    def explain_problem(self) -> tuple[str, str] | None:
        """Returns (cause, fix) for the current database error, or None if all is well. No I/O."""
        if (problem := self.problem) is None:
            return None
        return f"{problem.description} ({problem.code})", problem.fix

    def status(self) -> dict[str, Any]:
        """Returns the database engine and current error for `medlock status`. Does not block."""
        problem = self.problem
        shown = problem and {"code": problem.code, "cause": problem.description, "fix": problem.fix}
        return {"engine": self.engine, "problem": shown}

    def close(self) -> None:
        """Disconnects after the current write transaction. Open reads may still finish."""
        with self._write_lock:
            self._closed = True
            self._disconnect()

    @abstractmethod
    def _connect(self, *, writes: bool) -> Connection:
        """Opens a new database connection, for write transactions if `writes` is true."""

    def _fail_if_unreachable(self) -> None:
        if (problem := self.problem) is not None and problem.code in _NO_SERVER:
            raise DatabaseProblem(problem.code)

    def _prepare(self) -> None:
        if self._is_connecting:
            # Connecting can take seconds, so only one thread waits for it.
            self._fail_if_unreachable()
        if self._prepared < len(self._schemas):
            self._prepare_tables()
        if self.position is not None and not self.position.is_verified:
            with self._transaction(writes=False) as rows:
                self.position.verify(rows)

    def _prepare_tables(self) -> None:
        with self._sole_writer(), self._reporting_problems(writes=True):
            schemas = tuple(self._schemas.values())
            try:
                with self._transaction(writes=True) as rows:
                    instance = self._upgrade(rows, schemas)
            except StatementError as error:
                raise DatabaseProblem("database.foreign") from error
            self._instance, self._prepared = instance, len(schemas)

    def _upgrade(self, rows: Rows, schemas: Sequence[Schema]) -> int:
        """Creates or upgrades the tables of `schemas` in the database transaction `rows`. Returns
        the random number that identifies this database."""
        rows.run("CREATE TABLE IF NOT EXISTS medlock (name text PRIMARY KEY, value bigint)")
        stored = rows.all("SELECT name, value FROM medlock")
        found: dict[str, int] = {row[0]: row[1] for row in stored}
        new = {"key check": self.keys.number("key check"), "instance": secrets.randbits(63)}
        if found and found.get("key check") != new["key check"]:
            raise DatabaseProblem("database.wrong_key")
        new["format"] = FORMAT
        if found and (version := found.get("format", 0)) != FORMAT:
            raise DatabaseProblem("database.too_new" if version > FORMAT else "database.too_old")
        migrate(rows, self.engine, schemas, found)
        recreate(rows, self.engine, schemas, drop_others=self.position is not None)
        rows.many("INSERT INTO medlock VALUES (?, ?) ON CONFLICT DO NOTHING", new.items())
        return (new | found)["instance"]

    @contextmanager
    def _transaction(self, *, writes: bool) -> Iterator[Connection]:
        with self._reporting_problems(writes=writes):
            connection = self._begin(writes=writes)
            connection.changed = False
            try:
                yield connection
                self._commit(connection)
            except BaseException:
                with _closed_on_error(connection):
                    connection.rollback()
                self._release(connection, writes=writes)
                raise
            self._succeeded(changed=connection.changed)
            self._release(connection, writes=writes)

    def _commit(self, connection: Connection) -> None:
        if connection.changed and self.position is not None:
            self.position.advance(connection)
        # The counting statement also fails if an earlier statement did. Without it, PostgreSQL
        # would silently turn the COMMIT into a rollback.
        commits = connection.value(_COUNT_COMMIT) if connection.changed else None
        connection.commit()
        if commits is not None:
            self._commits = commits

    def _begin(self, *, writes: bool) -> Connection:
        with self._pool_lock:
            if self._closed:
                raise DatabaseProblem("database.closed")
            idle = self._idle[writes].pop() if self._idle[writes] else None
        if idle is not None:
            try:
                with _closed_on_error(idle):
                    idle.begin(writes=writes)
            except DatabaseProblem as problem:
                # A restarted server has dropped the idle connections but accepts new ones.
                if problem.code != "database.unreachable" or self.is_stopping:
                    raise
            else:
                return idle
        if self.is_stopping:
            self._fail_if_unreachable()
        self._is_connecting = True
        try:
            connection = self._connect(writes=writes)
        finally:
            self._is_connecting = False
        with _closed_on_error(connection):
            commits = self._commits  # Read first, so that the snapshot includes these commits.
            connection.begin(writes=writes)
            # Consumers keep their position in memory, so they would skip blocks if the database
            # were swapped for another one or for an older copy.
            query = "SELECT value FROM medlock WHERE name = ?"
            if self._instance is not None and (
                connection.value(query, ("instance",)) != self._instance
                or (connection.value(query, ("commits",)) or 0) < commits
            ):
                raise DatabaseProblem("database.replaced")
        return connection

    def _release(self, connection: Connection, *, writes: bool) -> None:
        with self._pool_lock:
            if not self._closed and len(self._idle[writes]) < IDLE_READERS_MAX:
                self._idle[writes].append(connection)
                return
        connection.close()

    def _disconnect(self) -> None:
        with self._pool_lock:
            idle, self._idle = self._idle, {False: [], True: []}
        for connection in (*idle[False], *idle[True]):
            connection.close()

    @contextmanager
    def _reporting_problems(self, *, writes: bool) -> Iterator[None]:
        """Saves a `DatabaseProblem` from the `with` body for the node status, logs it unless it
        repeats the last one, and raises it again. `writes` is true for a write transaction."""
        try:
            yield
        except DatabaseProblem as problem:
            known = self.problem
            self._is_write_failing |= writes
            if not self._closed and (known is None or known.code != problem.code):
                _LOG.error("%s: %s: %s", problem.code, problem.description, problem.fix)
                self.problem = DatabaseProblem(problem.code)
            if problem.code in _NO_SERVER:
                # Each idle connection could cost another timeout, or lead to a standby again.
                self._disconnect()
            raise

    def _succeeded(self, *, changed: bool) -> None:
        """Clears the recorded error after a successful transaction. A write error is cleared only
        if the transaction `changed` rows, because a server that is full or waiting for replication
        still serves reads. Corruption errors are never cleared."""
        problem = self.problem
        if problem is None or problem.code == "database.damaged":
            return
        if changed or not self._is_write_failing:
            self.problem, self._is_write_failing = None, False
            _LOG.info("the gateway's database has recovered")


@contextmanager
def _closed_on_error(connection: Connection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        connection.close()
        raise


@contextmanager
def _limited(connection: Connection, limit_s: float | None) -> Iterator[None]:
    outer_s = connection.deadline_s
    if limit_s is not None:
        own_s = time.monotonic() + limit_s
        connection.deadline_s = own_s if outer_s is None else min(own_s, outer_s)
    try:
        yield
    finally:
        connection.deadline_s = outer_s
