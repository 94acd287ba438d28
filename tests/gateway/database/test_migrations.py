"""Upgrades of a database's tables that are interrupted, rolled back or not allowed."""

import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from gateway.database import Primary, cursors
from tests.gateway.database.upgrader import CURRENT, NEXT
from tests.support.databases import KEY, new_database, url_of
from tests.support.waiting import TIMEOUT_S


def test_killed_upgrade_changes_nothing_and_runs_again(engine: str, tmp_path: Path) -> None:
    def contents(schemas, *statements: str) -> tuple[object, ...]:
        with closing(new_database(engine, tmp_path)) as database:
            for each in schemas:
                database.declare(each)
            with database.writing() as rows:
                for each in statements:
                    rows.run(each)
                tables = (rows.all(f"SELECT * FROM {each}") for each in ("job", "word"))
                return *tables, cursors.height(rows, "words")

    values = ("job VALUES (1)", "word VALUES (2)", "cursor VALUES ('words', 3)")
    contents(CURRENT, *(f"INSERT INTO {each}" for each in values))
    arguments = (tmp_path, KEY.hex(), url_of(engine, tmp_path) or "")
    killed = subprocess.run(
        [sys.executable, "-m", "tests.gateway.database.upgrader", *arguments],
        cwd=Path(__file__).parents[3],
        timeout=TIMEOUT_S,
        check=False,
    )
    assert killed.returncode == -signal.SIGKILL
    assert contents(()) == contents(CURRENT) == ([(1,)], [(2,)], 3)
    assert contents(NEXT) == contents(CURRENT) == contents(NEXT) == ([(1, 7)], [], 0)


@pytest.mark.parametrize(
    "statement",
    [
        "DROP TABLE job",
        "UPDATE job SET id = 1",
        "ALTER TABLE job RENAME COLUMN id TO number",
        "ALTER TABLE job ADD COLUMN priority bigint NOT NULL",
        "CREATE UNIQUE INDEX job_id ON job (id)",
        "CREATE TABLE other (id {id}); DROP TABLE job",
    ],
)
def test_migration_may_only_add(statement: str) -> None:
    with pytest.raises(AssertionError, match="may only add"):
        Primary("jobs", (statement,))
