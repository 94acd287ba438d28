"""Values by name, sealed in the database. Must not know what the values are."""

from typing import Final

from gateway.database.database import Database
from gateway.database.schema import Schema

SCHEMA: Final = Schema(
    "items",
    1,
    (
        """CREATE TABLE item (number {id}, shelf {text} NOT NULL, tag {bytes} NOT NULL,
            sealed {bytes} NOT NULL, UNIQUE (shelf, tag))""",
    ),
)


class EncryptedMap:
    """Any number of threads. Every method blocks and raises `DatabaseProblem`."""

    def __init__(self, database: Database, namespace: str) -> None:
        """`shelf` tells this map from the others in `database`. Does not block."""
        database.declare(SCHEMA)
        self._database = database
        self._namespace = namespace

    def get(self, name: bytes) -> bytes | None:
        """The value of `name`."""
        place = self._place(name)
        with self._database.reading() as rows:
            row = rows.one("SELECT tag, sealed FROM item WHERE shelf = ? AND tag = ?", place)
            return None if row is None else self._opened(place[1], row[1])[1]

    def items(self) -> list[tuple[bytes, bytes]]:
        """All names with their values, in the order in which the names were first written."""
        with self._database.reading() as rows:
            asked = "SELECT tag, sealed FROM item WHERE shelf = ? ORDER BY number"
            return [self._opened(*row) for row in rows.all(asked, (self._namespace,))]

    def __len__(self) -> int:
        with self._database.reading() as rows:
            return int(rows.value("SELECT count(*) FROM item WHERE shelf = ?", (self._namespace,)))

    def put(self, name: bytes, content: bytes) -> None:
        """Sets the value of `name`, durable at return."""
        place = self._place(name)
        sealed = self._database.keys.seal(len(name).to_bytes(4) + name + content, "item", *place)
        with self._database.writing() as rows:
            rows.run(
                "INSERT INTO item VALUES ((SELECT coalesce(max(number), 0) + 1 FROM item), ?, ?, ?)"
                " ON CONFLICT (shelf, tag) DO UPDATE SET sealed = excluded.sealed",
                (*place, sealed),
            )

    def update(self, name: bytes, content: bytes) -> None:
        """As `put`, but does not bring back a name that has been removed."""
        with self._database.writing():
            if self.get(name) is not None:
                self.put(name, content)

    def remove(self, name: bytes) -> None:
        """Removes `name`, durable at return."""
        with self._database.writing() as rows:
            rows.run("DELETE FROM item WHERE shelf = ? AND tag = ?", self._place(name))

    def _place(self, name: bytes) -> tuple[str, bytes]:
        return self._namespace, self._database.keys.tag("item", self._namespace, name)

    def _opened(self, tag: bytes, sealed: bytes) -> tuple[bytes, bytes]:
        plain = self._database.keys.open(sealed, "item", self._namespace, tag)
        end = 4 + int.from_bytes(plain[:4])
        return plain[4:end], plain[end:]
