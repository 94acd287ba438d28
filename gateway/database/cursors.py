"""How far each block consumer is. A cursor can move in the transaction of the rows it covers."""

from gateway.database.database import Rows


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
