"""Stores how far each of the gateway's background tasks (block consumers) has read the chain."""

from gateway.database.connection import Rows
from gateway.database.database import Database


def height(rows: Rows, name: str) -> int:
    """Returns the last height that the block consumer `name` has processed, or 0 for a new
    consumer. `rows` is an open database transaction."""
    return rows.value("SELECT height FROM cursor WHERE name = ?", (name,)) or 0


def advance(rows: Rows, name: str, height: int) -> None:
    """Records, in the database transaction `rows`, that the block consumer `name` has processed
    `height`. A height below the recorded one is ignored."""
    rows.run(
        "INSERT INTO cursor (name, height) VALUES (?, ?) ON CONFLICT (name) "
        "DO UPDATE SET height = excluded.height WHERE cursor.height < excluded.height",
        (name, height),
    )


class Cursors:
    """Reads and updates the last processed height of block consumers, each call in its own database
    transaction."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def cursor(self, name: str) -> int:
        with self._database.reading() as rows:
            return height(rows, name)

    def advance(self, name: str, height: int) -> None:
        with self._database.writing() as rows:
            advance(rows, name, height)
