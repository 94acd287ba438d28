"""After a purge, no byte of a deleted row remains in SQLite's files."""

import re
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from gateway.database import DatabaseProblem, Keys, Primary, overwriting, sqlite
from gateway.database.sqlite import SqliteDatabase
from tests.support.databases import KEY, leave_unencrypted

NAMES = Primary(
    "names",
    ("CREATE TABLE name (id {id}, value {text})", "CREATE INDEX name_value ON name (value)"),
)


def opened(folder: Path) -> closing[SqliteDatabase]:
    database = SqliteDatabase(folder / "gateway.db", Keys(KEY))
    database.declare(NAMES)
    return closing(database)


def traces_after_erasing(folder: Path) -> set[int]:
    """Writes enough rows to rebalance pages, deletes half, and returns those still on disk."""
    rng = Random(1)
    ids = rng.sample(range(10**6), 12_000)
    with opened(folder) as database:
        with database.writing() as rows:
            sizes = rng.choices((20, 90, 300, 20_000), (100, 100, 100, 1), k=len(ids))
            names = [(n, f"<{n:06}>" + "." * size) for n, size in zip(ids, sizes, strict=True)]
            rows.many("INSERT INTO name VALUES (?, ?)", names)
        with database.writing() as rows:
            rows.many("DELETE FROM name WHERE id = ?", [(each,) for each in ids[::2]])
        database.purge()
        with database.writing() as rows:
            rows.many("INSERT INTO name VALUES (?, ?)", [(n, f"<{n:06}!") for n in ids[:4_000:2]])
        raw = b"".join(each.read_bytes() for each in folder.iterdir())
    with opened(folder) as database, database.reading() as rows:
        assert rows.value("PRAGMA integrity_check") == "ok"
        assert rows.all("SELECT * FROM name WHERE value LIKE '%.' ORDER BY id") == sorted(
            names[1::2]
        )
        raw += rows.raw.serialize("main")  # All pages, decrypted.
    found = {int(each) for each in re.findall(rb"<(\d{6})>", raw)}
    assert found >= set(ids[1::2])
    return found & set(ids[::2])


@pytest.mark.guarantee("P60")
@pytest.mark.parametrize("encrypted", [True, False])
def test_deleting_thousands_of_rows_leaves_no_trace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encrypted: bool
) -> None:
    if not encrypted:
        leave_unencrypted(monkeypatch)
    assert traces_after_erasing(tmp_path) == set()


def test_secure_delete_alone_leaves_traces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overwriting, "_clear", lambda *_: None)
    assert traces_after_erasing(tmp_path)


@pytest.mark.parametrize("step", [SqliteDatabase.purge, SqliteDatabase.close])
def test_log_is_overwritten_before_its_blocks_are_freed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step
) -> None:
    log, synced = tmp_path / "gateway.db-wal", []
    monkeypatch.setattr(overwriting.os, "fsync", lambda _: synced.append(log.read_bytes()))
    with opened(tmp_path) as database:
        with database.writing() as rows:
            rows.run("INSERT INTO name VALUES (1, 'Anna')")
        before = log.read_bytes()
        assert b"Anna" not in before
        step(database)
        assert synced == [bytes(32) + before[32:], bytes(len(before))]


def test_purge_fails_while_a_reader_still_sees_the_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite, "PURGE_WAIT_MS", 1)
    with opened(tmp_path) as database:
        with database.writing() as rows:
            rows.run("INSERT INTO name VALUES (1, 'Anna')")
        with database.reading() as older:
            assert older.value("SELECT count(*) FROM name") == 1
            with database.writing() as rows:
                rows.run("DELETE FROM name")
            with pytest.raises(DatabaseProblem, match=r"database\.locked"):
                database.purge()
            assert older.value("SELECT value FROM name") == "Anna"
        database.purge()
