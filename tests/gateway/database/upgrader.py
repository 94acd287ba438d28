"""A subprocess that upgrades a database, and is killed just before the upgrade would commit."""

import signal
import sys
from dataclasses import replace
from pathlib import Path

from gateway.database import Derived, Primary
from gateway.database.engines import open_database

JOBS = Primary("jobs", ("CREATE TABLE job (id {id})",))
WORDS = Derived("words", 1, ("CREATE TABLE word (id {id})",), cursors=("words",))
MIGRATION = "ALTER TABLE job ADD COLUMN priority bigint NOT NULL DEFAULT 7"
CURRENT = (JOBS, WORDS)
NEXT = (replace(JOBS, migrations=(*JOBS.migrations, MIGRATION)), replace(WORDS, version=2))


def main(folder: str, key: str, url: str) -> None:
    database = open_database(Path(folder), bytes.fromhex(key), url or None)
    for each in NEXT:
        database.declare(each)
    database._commit = lambda _: signal.raise_signal(signal.SIGKILL)
    database.ping()


if __name__ == "__main__":
    main(*sys.argv[1:])
