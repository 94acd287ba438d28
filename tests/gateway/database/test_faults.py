"""A database that is rejected, damaged, full, removed or killed gives a clear error and loses no
data."""

import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import apsw
import pytest

from gateway.database import Database, DatabaseProblem, sqlite
from gateway.database.cursors import Cursors
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.engines import open_database
from gateway.database.errors import PROBLEMS
from gateway.database.keys import Keys
from gateway.database.overwriting import PAGE_BYTES
from node.operator.logs import RedactingFilter
from tests.support.databases import KEY, new_database, server, url_of
from tests.support.waiting import TIMEOUT_S

KEPT = [(b"kept", bytes(20_000))]


def values(database: Database) -> EncryptedMap:
    return EncryptedMap(database, "values")


def fill(engine: str, folder: Path) -> None:
    with closing(new_database(engine, folder)) as database:
        values(database).put(*KEPT[0])


@contextmanager
def refused(database: Database, code: str) -> Iterator[None]:
    with pytest.raises(DatabaseProblem) as caught:
        yield
    shown = database.status()["problem"]
    assert caught.value.code == shown["code"] == f"database.{code}"
    assert shown["fix"] in caught.value.cause


def test_wrong_key_changes_nothing(engine: str, tmp_path: Path) -> None:
    fill(engine, tmp_path)
    with closing(new_database(engine, tmp_path, bytes(32))) as wrong, refused(wrong, "wrong_key"):
        values(wrong).put(b"kept", b"other")
    with closing(new_database(engine, tmp_path)) as right:
        assert values(right).items() == KEPT


@pytest.mark.parametrize(("step", "code"), [(1, "too_new"), (-1, "too_old")])
def test_leaves_another_format_untouched(engine: str, tmp_path: Path, step: int, code: str) -> None:
    with closing(new_database(engine, tmp_path)) as other:
        values(other).put(*KEPT[0])
        with other.writing() as rows:
            rows.run("UPDATE medlock SET value = value + ? WHERE name = 'format'", (step,))
        with closing(new_database(engine, tmp_path)) as database, refused(database, code):
            values(database).remove(b"kept")
        assert values(other).items() == KEPT


def test_detects_a_flipped_bit_in_any_page(tmp_path: Path) -> None:
    def read_all(database: Database) -> None:
        assert values(database).items() == KEPT
        Cursors(database).advance("any", 1)

    fill("sqlite", tmp_path)
    path = tmp_path / sqlite.DATABASE_FILE
    whole = path.read_bytes()
    for start in range(0, len(whole), PAGE_BYTES):
        changed = bytearray(whole)
        changed[start + 1_000] ^= 1
        path.write_bytes(changed)
        code = "damaged" if start else "wrong_key"
        with closing(new_database("sqlite", tmp_path)) as database, refused(database, code):
            read_all(database)
        assert path.read_bytes() == changed


def test_rejects_a_changed_header_or_truncated_file(tmp_path: Path) -> None:
    fill("sqlite", tmp_path)
    path = tmp_path / sqlite.DATABASE_FILE
    whole = path.read_bytes()
    # The first 16 bytes are a salt, which a raw key does not use.
    changed = [whole[:at] + bytes([whole[at] ^ 16]) + whole[at + 1 :] for at in range(16, 25)]
    for content in (*changed, whole[:100], whole[:PAGE_BYTES], whole[:-100]):
        path.write_bytes(content)
        with closing(new_database("sqlite", tmp_path)) as database, pytest.raises(DatabaseProblem):
            values(database).items()


def test_leaves_tables_of_another_program_untouched(database: Database) -> None:
    with database.writing() as rows:
        rows.run("CREATE TABLE item (price bigint)")
    with refused(database, "foreign"):
        values(database).items()


@pytest.mark.guarantee("P2")
def test_file_opens_only_with_its_own_key(tmp_path: Path) -> None:
    """Uses SQLite directly, because a thief would bypass the gateway's key check."""

    def tables(key: bytes) -> list[object]:
        with closing(apsw.Connection(str(tmp_path / sqlite.DATABASE_FILE))) as raw:
            raw.pragma("cipher", "aegis")
            raw.pragma("key", "raw:" + Keys(key).derive(b"pages").hex())
            return list(raw.execute("SELECT name FROM sqlite_schema"))

    fill("sqlite", tmp_path)
    assert tables(KEY)
    with pytest.raises(apsw.NotADBError):
        tables(bytes(32))


def test_detects_that_sqlite_ignores_the_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite.SqliteDatabase, "_unlock", lambda *_: None)
    with closing(new_database("sqlite", tmp_path)) as database, refused(database, "not_encrypted"):
        values(database).put(*KEPT[0])


def test_full_disk_rejects_writes_until_space_is_freed(database: Database) -> None:
    values(database).put(*KEPT[0])
    with database.writing() as rows:
        if database.engine == "sqlite":
            rows.all("PRAGMA max_page_count = 1")
            make_room = "PRAGMA max_page_count = 1000"
        else:
            rows.run(
                "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql "
                "AS 'BEGIN RAISE disk_full; END'"
            )
            rows.run("CREATE TRIGGER t AFTER INSERT ON item EXECUTE FUNCTION f()")
            make_room = "DROP TRIGGER t ON item"
    with refused(database, "full"):
        values(database).put(b"more", bytes(20_000))
    assert values(database).items() == KEPT
    assert database.problem is not None, "a successful read must not clear the problem"
    with database.writing() as rows:
        rows.run(make_room)
    values(database).put(b"more", bytes(20_000))
    assert database.problem is None


def test_does_not_recreate_a_database_removed_while_running(database: Database) -> None:
    with database.writing() as rows:
        if isinstance(database, sqlite.SqliteDatabase):
            database.path.unlink()
        else:
            rows.run("DROP TABLE medlock, cursor")
    with refused(database, "replaced"):
        Cursors(database).cursor("any")


@pytest.mark.long
@pytest.mark.parametrize("more", [[], [("a",), ("b",)]], ids=["at the commit", "in a statement"])
def test_survives_a_server_crash_during_a_write(more: list[tuple[str]]) -> None:
    def write() -> None:
        with database.writing() as rows:
            values(database).put(b"kept", b"half")
            server().crash()
            rows.many("INSERT INTO cursor VALUES (?, 1)", more)

    with closing(new_database("postgresql")) as database:
        values(database).put(*KEPT[0])
        assert len(values(database)) == 1  # Leaves an idle connection, which the crash breaks.
        try:
            with refused(database, "unreachable"):
                write()
        finally:
            server().start()
        assert values(database).items() == KEPT
        database.probe()
        assert database.problem is None


@pytest.mark.long
@pytest.mark.parametrize("url", ["u:canary@127.0.0.1:1/x", "u:canary%zz@h/x", "h/x?canary=1"])
def test_errors_never_show_the_password(
    tmp_path: Path, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    database = open_database(tmp_path, KEY, f"postgresql://{url}")
    with pytest.raises(DatabaseProblem, match="unreachable") as caught:
        database.probe()
    shown = f"{traceback.format_exception(caught.value)} {database.status()} {caplog.text}"
    assert "canary" not in shown


@pytest.mark.parametrize("code", PROBLEMS)
def test_log_shows_the_cause_and_fix_despite_redaction(
    tmp_path: Path, code: str, caplog: pytest.LogCaptureFixture
) -> None:
    problem = DatabaseProblem(code)
    with (
        closing(open_database(tmp_path, KEY, None)) as database,
        pytest.raises(DatabaseProblem),
        database._reporting_problems(writes=False),
    ):
        raise problem
    (record,) = caplog.records
    RedactingFilter().filter(record)
    assert record.getMessage() == f"{code}: {problem.cause}"


@pytest.mark.parametrize("code", ["unreachable", "read_only"])
def test_only_one_thread_waits_for_an_unresponsive_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    waiting, timed_out = threading.Event(), threading.Event()

    def connect(*, writes: bool) -> None:
        waiting.set()
        assert timed_out.wait(TIMEOUT_S)
        raise DatabaseProblem(f"database.{code}")

    database = open_database(tmp_path, KEY, "postgresql://")
    database.problem = DatabaseProblem(f"database.{code}")
    monkeypatch.setattr(database, "_connect", connect)
    with ThreadPoolExecutor(1) as thread:
        first = thread.submit(database.probe)
        assert waiting.wait(TIMEOUT_S)
        with refused(database, code):
            database.probe()
        timed_out.set()
    assert isinstance(first.exception(), DatabaseProblem)


def writer(engine: str, folder: Path, file_bytes_max: str = "") -> subprocess.Popen[bytes]:
    arguments = [folder, KEY, url_of(engine, folder) or "", file_bytes_max]
    return subprocess.Popen(
        [sys.executable, "-um", "tests.gateway.database.writer", *arguments],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


def written(engine: str, folder: Path) -> int:
    """Returns the number of stored transactions, after checking that each is complete."""
    with closing(new_database(engine, folder)) as database:
        stored = values(database)
        with database.writing():
            count = Cursors(database).cursor("values")
            assert stored.items() == [(b"%d" % (n + 1), bytes(20_000)) for n in range(count)]
    return count


@pytest.mark.long
def test_kill_loses_no_acknowledged_write(engine: str, tmp_path: Path) -> None:
    for turn in range(6):
        with writer(engine, tmp_path) as process:
            assert process.stdout is not None
            first = process.stdout.readline()
            time.sleep(0.007 * turn)  # Only varies the point at which the process is killed.
            process.kill()
            acknowledged = int((first + process.stdout.read()).split()[-1])
        assert written(engine, tmp_path) in {acknowledged, acknowledged + 1}


@pytest.mark.long
def test_loses_nothing_if_the_file_cannot_grow_during_a_checkpoint(tmp_path: Path) -> None:
    with writer("sqlite", tmp_path, "500000") as process:
        output, errors = process.communicate(timeout=TIMEOUT_S)
    assert errors.split()[-1] in {b"database.not_writable", b"database.full"}
    assert written("sqlite", tmp_path) == int(output.split()[-1])


def test_rejects_a_database_rolled_back_while_running(engine: str, tmp_path: Path) -> None:
    """Simulates failover to a lagging replica, which might be missing a revocation."""
    with closing(new_database(engine, tmp_path)) as database:
        values(database).put(*KEPT[0])
        with database.reading() as rows:
            earlier = rows.all("SELECT value, name FROM medlock")
        values(database).put(*KEPT[0])
        with closing(database._connect(writes=True)) as connection:
            connection.many("UPDATE medlock SET value = ? WHERE name = ?", earlier)
        database._disconnect()
        for use in (database.probe, values(database).items):
            with refused(database, "replaced"):
                use()
    with closing(new_database(engine, tmp_path)) as restarted:
        assert values(restarted).items() == KEPT


def test_overlapping_readers_do_not_let_the_log_grow_without_bound(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "LOG_PAGES", 4)
    with closing(new_database("sqlite", tmp_path)) as database, ExitStack() as reading:
        checkpoint = sqlite._FileConnection.checkpoint

        def outlasting_the_reader(connection: sqlite._FileConnection, mode: str) -> bool:
            if mode != "PASSIVE":
                reading.close()
            return checkpoint(connection, mode)

        monkeypatch.setattr(sqlite._FileConnection, "checkpoint", outlasting_the_reader)
        for _ in range(40):
            values(database).put(*KEPT[0])
            reading.close()
            reading.enter_context(database.reading()).all("SELECT * FROM medlock")
        assert (tmp_path / f"{sqlite.DATABASE_FILE}-wal").stat().st_size < 80 * PAGE_BYTES


@pytest.mark.parametrize("existing", [None, "chacha20"])
def test_a_file_keeps_its_cipher_and_a_new_one_gets_aegis(tmp_path: Path, existing) -> None:
    def opened(cipher: str) -> apsw.Connection:
        raw = apsw.Connection(str(tmp_path / sqlite.DATABASE_FILE))
        raw.pragma("page_size", PAGE_BYTES)
        raw.pragma("cipher", cipher)
        raw.pragma("key", "raw:" + Keys(KEY).derive(b"pages").hex())
        return raw

    if existing:
        with closing(opened(existing)) as raw:
            raw.execute("CREATE TABLE earlier (value)")
    fill("sqlite", tmp_path)
    with closing(opened(existing or "aegis")) as raw:
        assert raw.execute("SELECT count(*) FROM medlock").get
