"""Transactions, connections and the creation of tables: what both engines share."""

import logging
import secrets
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from gateway.database.errors import DatabaseProblem, StatementError, TooCostly
from gateway.database.keys import Keys
from gateway.database.schema import Engine, Schema

_LOG: Final = logging.getLogger("medlock.gateway")
IDLE_READERS_MAX: Final = 8
_CORE: Final = Schema(
    "core", 1, ("CREATE TABLE cursor (name {text} PRIMARY KEY, height bigint NOT NULL)",)
)
_COUNT_COMMIT: Final = (
    "INSERT INTO medlock VALUES ('commits', 1) "
    "ON CONFLICT (name) DO UPDATE SET value = medlock.value + 1 RETURNING value"
)


class Rows(ABC):
    """Runs statements in one transaction. `?` stands for an argument, and for nothing else: an
    integer of 64 bits, text without NUL, bytes or None."""

    @abstractmethod
    def all(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """All rows of the result."""

    @abstractmethod
    def run(self, sql: str, arguments: Sequence[Any] = ()) -> int:
        """Runs a statement without a result; returns how many rows it changed."""

    @abstractmethod
    def many(self, sql: str, rows: Iterable[Sequence[Any]]) -> None:
        """Runs a statement once for each of `rows`."""

    def one(self, sql: str, arguments: Sequence[Any] = ()) -> tuple[Any, ...] | None:
        """The row of a result that has at most one."""
        return next(iter(self.all(sql, arguments)), None)

    def value(self, sql: str, arguments: Sequence[Any] = ()) -> Any:
        """The first column of `one`; None without a row."""
        row = self.one(sql, arguments)
        return None if row is None else row[0]


class Connection(Rows):
    """What an engine provides. One thread at a time."""

    deadline_s: float | None = None
    """When statements are stopped, by `time.monotonic`."""
    changed = False
    """Whether the transaction has changed a row."""

    @abstractmethod
    def begin(self, *, writes: bool) -> None:
        """Starts a transaction; one that `writes` excludes all others that do."""

    @abstractmethod
    def commit(self) -> None:
        """Ends the transaction durably."""

    @abstractmethod
    def rollback(self) -> None:
        """Undoes the transaction, if there is one."""

    @abstractmethod
    def close(self) -> None:
        """Disconnects, which undoes an open transaction."""

    def check_deadline(self) -> None:
        """Raises `TooCostly` after the deadline."""
        if self.is_late():
            raise TooCostly

    def is_late(self) -> bool:
        """True after the deadline."""
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s


class _Open(threading.local):
    """The transactions that a thread has open."""

    reading: Connection | None = None
    writing: Connection | None = None


class Database(ABC):
    """Any number of threads. Transactions block, raise `DatabaseProblem`, and must not span an
    `await`.

    Connects at first use and again after a problem, so a node starts without its database and
    recovers by itself.
    """

    engine: Engine

    def __init__(self, keys: Keys) -> None:
        self.keys = keys
        self.problem: DatabaseProblem | None = None
        """The last problem, until something has succeeded that shows it to be over."""
        self._schemas = {_CORE.name: _CORE}
        self._prepared = 0
        self._instance: int | None = None
        self._commits = 0
        """How many transactions are known to have changed the database."""
        self._open = _Open()
        self._write_lock = threading.RLock()
        self._pool_lock = threading.Lock()
        self._idle: dict[bool, list[Connection]] = {False: [], True: []}
        self._closed = False
        self._is_connecting = False

    def declare(self, schema: Schema) -> None:
        """Has the tables created or checked before the next transaction. Does not block."""
        known = self._schemas.setdefault(schema.name, schema)
        assert known == schema, "each schema has a name of its own"

    @contextmanager
    def reading(self, limit_s: float | None = None) -> Iterator[Rows]:
        """One snapshot, or the transaction that this thread has open. Statements raise `TooCostly`
        once `limit_s` seconds have passed."""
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
    def writing(self) -> Iterator[Rows]:
        """One transaction, durable at exit and undone by an exception; one at a time. Within
        another `writing` of this thread, it is a part of that one."""
        if self._open.writing is not None:
            yield self._open.writing
            return
        self._prepare()
        with self._write_lock, self._transaction(writes=True) as connection:
            self._open.writing = connection
            try:
                yield connection
            finally:
                self._open.writing = None

    @abstractmethod
    def purge(self) -> None:
        """Removes what is left of deleted rows, as far as the engine can. Call it outside
        transactions."""

    def is_unreachable(self) -> bool:
        """True if the last attempt to use the server failed."""
        problem = self.problem
        return problem is not None and problem.code == "database.unreachable"

    def probe(self) -> None:
        """Writes a row, to find out whether a problem is over."""
        with self.writing() as rows:
            rows.run(_COUNT_COMMIT)

    def status(self) -> dict[str, Any]:
        """For `status`. Does not block."""
        problem = self.problem
        shown = problem and {"code": problem.code, "cause": problem.description, "fix": problem.fix}
        return {"engine": self.engine, "problem": shown}

    def close(self) -> None:
        """Waits for the writer. Readers' connections are closed when they are done."""
        with self._write_lock:
            self._closed = True
            self._disconnect()

    @abstractmethod
    def _connect(self, *, writes: bool) -> Connection:
        """A new connection."""

    def _prepare(self) -> None:
        if self._is_connecting and self.is_unreachable():
            # An attempt may take seconds: one thread waits for it, not all.
            raise DatabaseProblem("database.unreachable")
        if self._prepared == len(self._schemas):
            return
        with self._write_lock, self._watched():
            schemas = tuple(self._schemas.values())
            try:
                with self._transaction(writes=True) as rows:
                    instance = self._create(rows, schemas)
            except StatementError as error:
                raise DatabaseProblem("database.foreign") from error
            self._instance, self._prepared = instance, len(schemas)

    def _create(self, rows: Rows, schemas: Sequence[Schema]) -> int:
        """Creates the tables that are missing; returns the random number of this database."""
        rows.run("CREATE TABLE IF NOT EXISTS medlock (name text PRIMARY KEY, value bigint)")
        stored = rows.all("SELECT name, value FROM medlock")
        found: dict[str, int] = {row[0]: row[1] for row in stored}
        new = {"key check": self.keys.number("key check"), "instance": secrets.randbits(63)}
        if found and found.get("key check") != new["key check"]:
            raise DatabaseProblem("database.wrong_key")
        for schema in schemas:
            version = found.get(schema.name, schema.version)
            if version != schema.version:
                is_later = version > schema.version
                raise DatabaseProblem("database.too_new" if is_later else "database.too_old")
        for schema in schemas:
            if schema.name not in found:
                new[schema.name] = schema.version
                for statement in schema.statements_for(self.engine):
                    rows.run(statement)
        rows.many("INSERT INTO medlock VALUES (?, ?) ON CONFLICT DO NOTHING", new.items())
        return (new | found)["instance"]

    @contextmanager
    def _transaction(self, *, writes: bool) -> Iterator[Connection]:
        with self._watched():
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
        # Counting also raises after a failed statement, where PostgreSQL would answer the COMMIT
        # with a rollback and without an error.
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
                # A server that was restarted has dropped the idle connections, and takes new ones.
                if problem.code != "database.unreachable":
                    raise
            else:
                return idle
        self._is_connecting = True
        try:
            connection = self._connect(writes=writes)
        finally:
            self._is_connecting = False
        with _closed_on_error(connection):
            commits = self._commits  # Before the snapshot begins, which then has them all.
            connection.begin(writes=writes)
            # The consumers know how far they are: they would leave a gap in another database, or
            # in an older copy of this one.
            asked = "SELECT value FROM medlock WHERE name = ?"
            if self._instance is not None and (
                connection.value(asked, ("instance",)) != self._instance
                or (connection.value(asked, ("commits",)) or 0) < commits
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
    def _watched(self) -> Iterator[None]:
        """Keeps a problem for `status`, and logs it once."""
        try:
            yield
        except DatabaseProblem as problem:
            known = self.problem
            if not self._closed and (known is None or known.code != problem.code):
                _LOG.error("%s: %s", problem.code, problem.cause)
                self.problem = DatabaseProblem(problem.code)
            raise

    def _succeeded(self, *, changed: bool) -> None:
        """A damaged page stays damaged while others are read, and a full disk can still be read."""
        problem = self.problem
        if problem is None or problem.code == "database.damaged":
            return
        if changed or problem.code not in ("database.full", "database.not_writable"):
            self.problem = None
            _LOG.info("the gateway's database works again")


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
