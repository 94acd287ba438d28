"""The guarantees that both database engines give to their callers."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from gateway.database import Database, Primary, TooCostly, cursors
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.errors import StatementError
from gateway.database.sqlite import in_memory

THINGS = Primary(
    "things",
    ("CREATE TABLE thing (a {text}, b {bytes}, c bigint, PRIMARY KEY(a) {include:c}){clustered}",),
)
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"


def height(database: Database) -> int:
    with database.reading() as rows:
        return cursors.height(rows, "test")


def count_on(database: Database) -> None:
    with database.writing() as rows:
        cursors.advance(rows, "test", height(database) + 1)


def test_values_round_trip_and_text_sorts_bytewise(database: Database) -> None:
    database.declare(THINGS)
    things = [("B%s?", b"\0", -(2**63)), ("a", b"", 2**63 - 1), ("ä", None, 0)]
    with database.writing() as rows:
        rows.many("INSERT INTO thing VALUES (?, ?, ?)", reversed(things))
        rows.many("INSERT INTO thing VALUES (?, ?, ?)", [])
        assert rows.all("SELECT * FROM thing WHERE a LIKE '%' ORDER BY a") == things
        assert rows.run("DELETE FROM thing WHERE c >= ?", (0,)) == 2


def test_error_rolls_back_nested_writes_and_quotes_no_data(database: Database) -> None:
    def write() -> None:
        with database.writing() as rows:
            count_on(database)
            rows.many("INSERT INTO thing (a) VALUES (?)", [("Anna",), ("Anna",)])

    database.declare(THINGS)
    with pytest.raises(StatementError) as refused:
        write()
    assert "Anna" not in str(refused.value)
    assert (height(database), database.problem) == (0, None)


def test_writers_are_serialized_while_a_reader_keeps_its_snapshot(database: Database) -> None:
    with database.reading(), ThreadPoolExecutor(4) as threads:
        assert height(database) == 0
        list(threads.map(count_on, [database] * 20))
        assert height(database) == 0
    assert height(database) == 20


def test_threads_share_an_in_memory_database() -> None:
    with closing(in_memory()) as database, ThreadPoolExecutor(4) as threads:
        list(threads.map(count_on, [database] * 20))
        assert height(database) == 20


def test_endless_query_is_interrupted(database: Database) -> None:
    with pytest.raises(TooCostly), database.reading(limit_s=0.05) as rows:
        rows.all(ENDLESS)
    assert (height(database), database.problem) == (0, None)


def test_cursor_never_moves_backward(database: Database) -> None:
    with database.writing() as rows:
        cursors.advance(rows, "test", 5)
        cursors.advance(rows, "test", 4)
    assert height(database) == 5


def test_map_keeps_latest_values_in_insertion_order(database: Database) -> None:
    ours, other = EncryptedMap(database, "ours"), EncryptedMap(database, "other")
    for name, content in ((b"z", b"1"), (b"a", b""), (b"m", b"3"), (b"z", b"4")):
        ours.put(name, content)
    other.put(b"m", b"5")
    ours.remove(b"m")
    assert ours.items() == [(b"z", b"4"), (b"a", b"")]
    assert (len(ours), ours.get(b"m"), other.get(b"m")) == (2, None, b"5")


@pytest.mark.parametrize("length", [0, 30, 1_000])
def test_rejects_a_moved_or_truncated_sealed_value(database: Database, length: int) -> None:
    names = EncryptedMap(database, "names")
    names.put(b"first", b"Anna")
    names.put(b"second", b"Bert")
    with database.writing() as rows:
        sealed = rows.value("SELECT sealed FROM item WHERE number = 1")
        assert b"Anna" not in sealed
        rows.run("UPDATE item SET sealed = ?", (sealed[:length],))
    assert (names.get(b"second"), database.damaged_tables) == (None, {"item"})
