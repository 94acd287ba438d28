"""Databases of both engines for tests. Each process starts one PostgreSQL server when needed."""

import atexit
import itertools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import pytest

from gateway.database import Database, Keys
from gateway.database.engines import PostgresqlDatabase, open_database
from gateway.database.schema import Schema
from gateway.database.sqlite import SqliteDatabase, in_memory
from tests.support.programs import require_program
from tests.support.waiting import TIMEOUT_S, until

KEY: Final = b"vault key of".ljust(32, b".")
ENGINES: Final = ("sqlite", pytest.param("postgresql", marks=pytest.mark.long))


class Server:
    """A PostgreSQL server on a Unix socket. It runs as `nobody` if the tests run as root."""

    def __init__(self, primary: Server | None = None) -> None:
        """Starts an empty server, or a hot standby that streams from `primary`."""
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
        initdb = found[-1] if found else require_program("initdb", "postgresql")
        self._programs = Path(initdb).parent
        # Not in TMPDIR, because another user needs access and socket paths must be short.
        self.folder = Path(tempfile.mkdtemp(prefix="medlock-postgresql-", dir="/tmp"))
        self._popen_options: dict[str, Any] = {"cwd": self.folder, "env": {"LC_ALL": "C"}}
        if os.getuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(self.folder, user.pw_uid, user.pw_gid)
            self._popen_options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}
        if primary is None:
            command = [initdb, "-A", "trust", "-E", "UTF8", "--data-checksums"]
        else:
            command = [self._programs / "pg_basebackup", "-h", primary.folder]
            command += ["--write-recovery-conf", "--checkpoint=fast"]
        command += ["-D", "data", "-U", "medlock", "--no-sync"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **self._popen_options)
        self._url = f"postgresql://medlock@/postgres?port=5432&host={self.folder}"
        self._numbers = itertools.count()
        self.start()

    def start(self, *overrides: str) -> None:
        import psycopg  # noqa: PLC0415 - takes a while, and only long tests need it

        settings = ["--listen_addresses=", "--fsync=off", "--autovacuum=off", "-B", "32MB"]
        settings += ["--dynamic_shared_memory_type=mmap", "--max_connections=300"]
        settings += ["--wal_retrieve_retry_interval=100ms", *overrides]
        log = self.folder / "log"
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                [self._programs / "postgres", "-D", "data", "-k", self.folder, *settings],
                stdout=output,
                stderr=output,
                **self._popen_options,
            )

        def connect() -> Any:
            assert self._process.poll() is None, log.read_text()
            with suppress(psycopg.OperationalError):
                return psycopg.connect(self._url, autocommit=True)
            return None

        self.admin = until(connect, f"PostgreSQL (see {log})")

    def crash(self) -> None:
        """Stops the server without a checkpoint."""
        self.admin.close()
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(TIMEOUT_S)

    def wait_for(self, primary: Server) -> None:
        """Waits until this standby has replayed all that `primary` has committed."""
        (position,) = primary.admin.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
        asked = "SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn"
        until(lambda: self.admin.execute(asked, (position,)).fetchone()[0], "the standby")

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspends the server. Its connections stay open, but it does not respond."""
        sessions = self.admin.execute("SELECT pid FROM pg_stat_activity").fetchall()

        def send(number: signal.Signals) -> None:
            for (pid,) in ((self._process.pid,), *sessions):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

        send(signal.SIGSTOP)
        # A wait without a deadline must fail its test instead of hanging with a suspended server.
        rescue = threading.Timer(TIMEOUT_S, send, (signal.SIGCONT,))
        rescue.start()
        try:
            yield
            assert rescue.is_alive(), "a wait for the suspended server did not end"
        finally:
            rescue.cancel()
            send(signal.SIGCONT)

    @contextmanager
    def without_standby(self) -> Iterator[None]:
        """Makes every commit wait for a standby that does not exist. The waiting commits take
        effect on exit."""
        self._require_standby("gone")
        try:
            yield
        finally:
            self._require_standby("")

    def _require_standby(self, name: str) -> None:
        import psycopg  # noqa: PLC0415 - see `start`

        def commit_waits() -> bool:
            with psycopg.connect(self._url, autocommit=True) as session:
                session.pgconn.send_query(b"SELECT pg_logical_emit_message(true, 'test', '')")
                asked = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"

                def outcome() -> str | None:
                    session.pgconn.consume_input()
                    if not session.pgconn.is_busy():
                        return "committed"
                    (event,) = self.admin.execute(asked, (session.info.backend_pid,)).fetchone()
                    return "waits" if event == "SyncRep" else None

                waits = until(outcome) == "waits"
                session.close()
                return waits

        self.admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        self.admin.execute("SELECT pg_reload_conf()")
        until(lambda: commit_waits() == bool(name), "the setting to take effect")

    def remove(self) -> None:
        self.crash()
        shutil.rmtree(self.folder)

    def new_url(self) -> str:
        """Returns the URL of an empty schema, which is much cheaper to create than a database."""
        name = f"test{next(self._numbers)}"
        self.admin.execute(f"CREATE SCHEMA {name}")
        return f"{self._url}&options={quote(f'-csearch_path={name}')}"

    def copy(self, url: str | None) -> str:
        """Returns the URL of a new database. It is empty, or a copy of the one at `url`, which must
        come from this method and have no sessions."""
        name = f"test{next(self._numbers)}"
        template = "template0" if url is None else url.partition("@/")[2].partition("?")[0]
        self.admin.execute(f"CREATE DATABASE {name} TEMPLATE {template}")
        return self._url.replace("@/postgres?", f"@/{name}?")


@cache
def server() -> Server:
    started = Server()
    atexit.register(started.remove)
    return started


@contextmanager
def primary_and_standby() -> Iterator[tuple[Server, Server]]:
    """Starts two servers of the test's own, which it may stop or promote."""
    with ExitStack() as stack:
        primary = Server()
        stack.callback(primary.remove)
        standby = Server(primary)
        stack.callback(standby.remove)
        yield primary, standby


def url_of_all(*servers: Server) -> str:
    """Returns a URL that lists `servers` in this order."""
    hosts = ",".join(str(listed.folder) for listed in servers)
    return f"postgresql://medlock@/postgres?port=5432&host={hosts}"


def url_of(engine: str, folder: Path) -> str | None:
    """Returns the database setting for the gateway in `folder`, stable until that is deleted."""
    if engine == "sqlite":
        return None
    note = folder / "url"
    if not note.exists():
        folder.mkdir(parents=True, exist_ok=True)
        note.write_text(server().new_url())
    return note.read_text()


def detach(engine: str, folder: Path) -> None:
    """Gives a new or copied `folder` a database of its own, as it has with SQLite."""
    if engine != "sqlite":
        note = folder / "url"
        folder.mkdir(parents=True, exist_ok=True)
        note.write_text(server().copy(note.read_text() if note.exists() else None))


def new_database(engine: str = "sqlite", folder: Path | None = None, key: bytes = KEY) -> Database:
    """Opens the database of `folder`, or an empty one (in memory for SQLite) if that is None. The
    caller must close it."""
    if folder is not None:
        return open_database(folder, key, url_of(engine, folder))
    if engine == "sqlite":
        return in_memory(Keys(key))
    return PostgresqlDatabase(server().new_url(), Keys(key))


def create_tables(database: Database) -> None:
    """Gives a new SQLite database the tables declared so far, by copying a file that has them.
    Creating them would take a third of the time of a typical test with a gateway."""
    if isinstance(database, SqliteDatabase):
        content = _empty_file(tuple(database._schemas.values()), SqliteDatabase._unlock)
        database.path.touch(mode=0o600)
        database.path.write_bytes(content)


@cache
def _empty_file(schemas: tuple[Schema, ...], _encryption: object) -> bytes:
    """Returns a SQLite file with empty tables. `leave_unencrypted` changes the second argument."""
    with tempfile.TemporaryDirectory() as folder:
        with closing(SqliteDatabase(Path(folder, "empty"), Keys(KEY))) as database:
            for schema in schemas:
                database.declare(schema)
            database.ping()
        return database.path.read_bytes()


def all_rows(database: Database) -> dict[str, list[tuple[Any, ...]]]:
    asked = "SELECT tablename FROM pg_tables WHERE schemaname = current_schema()"
    if database.engine == "sqlite":
        asked = "SELECT name FROM sqlite_schema WHERE type = 'table'"
    with database.reading() as rows:
        return {name: rows.all(f'SELECT * FROM "{name}"') for (name,) in rows.all(asked)}


def leave_unencrypted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disables SQLite's encryption, so that a test can search its files."""
    monkeypatch.setattr(SqliteDatabase, "_unlock", lambda *_: None)
    monkeypatch.setattr(SqliteDatabase, "_check_encrypted", lambda _: None)
