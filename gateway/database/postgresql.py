"""The PostgreSQL engine. The psycopg driver is optional, so import this only when configured."""

import re
import socket
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg.abc import PQGen
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from gateway.database.connection import Connection
from gateway.database.errors import DatabaseProblem, StatementError, TooCostly

_DEFAULTS: Final = {
    "application_name": "medlock",
    "connect_timeout": 3,
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,
    "target_session_attrs": "read-write",
}
"""Connection options that detect a lost server within seconds, and skip the standbys among the
URL's hosts. The URL can override them."""
_SKIPPED_SERVER: Final = re.compile("session is read-only|server is in hot standby mode")
"""How libpq says that it has skipped a server. A failed connection has no SQLSTATE."""
_SESSION: Final = """
    SET client_encoding = UTF8; SET lock_timeout = '10s'; SET tcp_keepalives_idle = 10;
    SET tcp_keepalives_interval = 5; SET jit = off; SET join_collapse_limit = 1;
    SET enable_hashjoin = off; SET enable_mergejoin = off; SET enable_seqscan = off;
    SET enable_bitmapscan = off; SET idle_in_transaction_session_timeout = '60s';
    SELECT set_config('synchronous_commit', 'on', false)
    WHERE current_setting('synchronous_commit') = 'off'
"""
"""PostgreSQL session settings. SQL joins run in the order written, regardless of table statistics,
and a transaction that this client has abandoned releases its locks."""
_BEGIN_WRITING: Final = """
    BEGIN ISOLATION LEVEL READ COMMITTED;
    SELECT pg_advisory_xact_lock(hashtext('medlock'), hashtext(current_schema()))
"""
_BEGIN_READING: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
_TIMEOUT_SLACK_S: Final = 0.1
"""Seconds by which a statement may overrun, which saves setting `statement_timeout` each time."""
_PROBLEMS: Final = {
    "53100": "database.full",
    "55P03": "database.locked",
    "25006": "database.read_only",
    "42501": "database.not_writable",
    "3F000": "database.not_writable",
    "42P01": "database.replaced",
    "25P03": "database.unreachable",
    "XX": "database.damaged",
    "08": "database.unreachable",
    "40": "database.locked",
    "53": "database.unreachable",
    "57": "database.unreachable",
    "58": "database.not_writable",
}
"""Medlock's database error codes, by SQLSTATE or SQLSTATE class (PostgreSQL manual, appendix A)."""


class _TimedConnection(psycopg.Connection[Any]):
    """A psycopg connection that disconnects if a statement takes too long. The server's own
    timeouts do not cover a frozen server, or a commit that waits for replication."""

    response_s: Callable[[], float]

    def wait[T](self, gen: PQGen[T], *arguments: Any, **options: Any) -> T:
        return super().wait(self._timed(gen), *arguments, **options)

    def _timed[T](self, exchange: PQGen[T]) -> PQGen[T]:
        """Runs `exchange`, the driver's generator for one request, and disconnects if it times
        out."""
        started_s = time.monotonic()
        try:
            wanted = next(exchange)
            while True:
                ready = yield wanted
                if time.monotonic() - started_s > self.response_s():
                    # The driver then fails the statement as it does for any lost connection.
                    with suppress(OSError), socket.socket(fileno=socket.dup(self.fileno())) as copy:
                        copy.shutdown(socket.SHUT_RDWR)
                wanted = exchange.send(ready)
        except StopIteration as done:
            result: T = done.value
            return result


class PostgresqlConnection(Connection):
    def __init__(self, url: str, response_s: Callable[[], float]) -> None:
        self._timeout: tuple[float | None, float] = (None, 0.0)
        """The statement deadline last sent to PostgreSQL, and the time at which it was sent."""
        try:
            options: dict[str, Any] = {**_DEFAULTS, **conninfo_to_dict(url)}
            self._raw = _TimedConnection.connect(make_conninfo(**options), autocommit=True)
        except (psycopg.Error, UnicodeError) as error:
            if _SKIPPED_SERVER.search(str(error)):
                raise DatabaseProblem("database.read_only") from None
            raise DatabaseProblem("database.unreachable") from None
        self._raw.response_s = response_s
        try:
            self._execute(_SESSION)
        except BaseException:
            self.close()
            raise
        if self._raw.info.parameter_status("server_encoding") != "UTF8":
            self.close()
            raise DatabaseProblem("database.not_utf8")

    def all(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        self._set_timeout()
        return self._execute(_with_placeholders(sql), arguments).fetchall()

    def run(self, sql: str, arguments: Sequence[Any] = ()) -> int:
        self._set_timeout()
        count = max(self._execute(_with_placeholders(sql), arguments).rowcount, 0)
        self.changed |= count > 0
        return count

    def many(self, sql: str, rows: Iterable[Sequence[Any]]) -> None:
        if not (listed := list(rows)):
            return
        self._set_timeout()
        try:
            with self._raw.cursor() as cursor:
                cursor.executemany(_with_placeholders(sql), listed)
                self.changed |= cursor.rowcount > 0
        except psycopg.Error as error:
            raise self._translated(error) from None

    def begin(self, *, writes: bool) -> None:
        self._timeout = (None, 0.0)
        self._execute(_BEGIN_WRITING if writes else _BEGIN_READING)

    def commit(self) -> None:
        self._execute("COMMIT")

    def rollback(self) -> None:
        self._execute("ROLLBACK")

    def close(self) -> None:
        self._raw.close()

    def _set_timeout(self) -> None:
        self.check_deadline()
        deadline_s, now_s = self.deadline_s, time.monotonic()
        known_s, sent_s = self._timeout
        if deadline_s == known_s and (deadline_s is None or now_s - sent_s < _TIMEOUT_SLACK_S):
            return
        left_ms = 0 if deadline_s is None else max(1, round(1_000 * (deadline_s - now_s)))
        self._timeout = (deadline_s, now_s)
        self._execute(f"SET LOCAL statement_timeout = {left_ms}")

    def _execute(self, sql: str, arguments: Sequence[Any] | None = None) -> psycopg.Cursor[Any]:
        try:
            return self._raw.execute(sql, arguments, prepare=None if arguments else False)
        except psycopg.Error as error:
            raise self._translated(error) from None

    def _translated(self, error: psycopg.Error) -> Exception:
        if isinstance(error, psycopg.errors.QueryCanceled) and self._timeout[0] is not None:
            return TooCostly()
        state = error.sqlstate or ""
        code = _PROBLEMS.get(state) or _PROBLEMS.get(state[:2])
        if code is not None or self._raw.closed:
            return DatabaseProblem(code or "database.unreachable")
        # Only syntax errors (class 42) are certain not to quote data.
        detail = error.diag.message_primary if state.startswith("42") else state
        return StatementError(f"{type(error).__name__}: {detail}")


def _with_placeholders(sql: str) -> str:
    return sql.replace("%", "%%").replace("?", "%s")
