"""How far each block consumer is. A cursor can move in the transaction of the rows it covers."""

from gateway.database.database import Database, Rows


def height(rows: Rows, name: str) -> int:
    """The height up to which `name` is done; 0 for a new one."""
    return rows.value("SELECT height FROM cursor WHERE name = ?", (name,)) or 0


def advance(rows: Rows, name: str, height: int) -> None:
    """`name` is done up to `height`. A height below the current one has no effect."""
    rows.run(
        "INSERT INTO cursor VALUES (?, ?) ON CONFLICT (name) "
        "DO UPDATE SET height = excluded.height WHERE cursor.height < excluded.height",
        (name, height),
    )


def rewind(rows: Rows, name: str) -> None:
    """`name` starts again at the first block."""
    rows.run("DELETE FROM cursor WHERE name = ?", (name,))


class Cursors:
    """The same, each call in a transaction of its own."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def cursor(self, name: str) -> int:
        with self._database.reading() as rows:
            return height(rows, name)

    def advance(self, name: str, height: int) -> None:
        with self._database.writing() as rows:
            advance(rows, name, height)

    def rewind(self, name: str) -> None:
        with self._database.writing() as rows:
            rewind(rows, name)
