"""An encrypted key-value map of opaque bytes, stored in the gateway's database."""

from collections.abc import Callable
from functools import partial
from typing import Final

from gateway.database.database import Database
from gateway.database.schema import Primary

SCHEMA: Final = Primary(
    "items",
    (
        """CREATE TABLE item (number {id}, namespace {text} NOT NULL, tag {bytes} NOT NULL,
            sealed {bytes} NOT NULL, UNIQUE (namespace, tag))""",
    ),
)


def namespaces(database: Database) -> list[str]:
    """Returns the names of the maps that have entries."""
    database.declare(SCHEMA)
    with database.reading() as rows:
        return [namespace for (namespace,) in rows.all("SELECT DISTINCT namespace FROM item")]


class EncryptedMap:
    """An encrypted, thread-safe map in the database. Methods block and raise `DatabaseProblem`.
    Reads skip damaged entries, which stay stored until they are replaced or removed."""

    def __init__(self, database: Database, namespace: str) -> None:
        """Opens the map called `namespace` in `database`. Does not block."""
        database.declare(SCHEMA)
        self._database = database
        self._namespace = namespace

    def get(self, name: bytes) -> bytes | None:
        place = self._row_key(name)
        with self._database.reading() as rows:
            row = rows.one("SELECT tag, sealed FROM item WHERE namespace = ? AND tag = ?", place)
        pair = None if row is None else self._opened(place[1], row[1])
        return None if pair is None else pair[1]

    def items(self) -> list[tuple[bytes, bytes]]:
        """Returns all (key, value) pairs in insertion order."""
        with self._database.reading() as rows:
            query = "SELECT tag, sealed FROM item WHERE namespace = ? ORDER BY number"
            found = rows.all(query, (self._namespace,))
        return [pair for row in found if (pair := self._opened(*row))]

    def values[T](self, parse: Callable[[bytes], T]) -> list[T]:
        """Returns all values that `parse` can decode, in insertion order."""
        parsed = (self._database.decode("item", parse, raw) for _, raw in self.items())
        return [pair for pair in parsed if pair is not None]

    def __len__(self) -> int:
        with self._database.reading() as rows:
            return int(
                rows.value("SELECT count(*) FROM item WHERE namespace = ?", (self._namespace,))
            )

    def put(self, name: bytes, content: bytes) -> None:
        place = self._row_key(name)
        sealed = self._database.keys.seal(len(name).to_bytes(4) + name + content, "item", *place)
        with self._database.writing() as rows:
            rows.run(
                "INSERT INTO item (number, namespace, tag, sealed)"
                " VALUES ((SELECT coalesce(max(number), 0) + 1 FROM item), ?, ?, ?)"
                " ON CONFLICT (namespace, tag) DO UPDATE SET sealed = excluded.sealed",
                (*place, sealed),
            )

    def add(self, name: bytes, content: bytes) -> None:
        """Durably adds an entry under the new key `name`. If this raises, the entry is not kept."""
        with self._database.writing(undo=partial(self.remove, name)):
            self.put(name, content)

    def update(self, name: bytes, content: bytes) -> None:
        """Durably replaces the value of `name`. Does nothing if `name` is not in the map."""
        with self._database.writing():
            if self.get(name) is not None:
                self.put(name, content)

    def remove(self, name: bytes) -> None:
        with self._database.writing() as rows:
            rows.run("DELETE FROM item WHERE namespace = ? AND tag = ?", self._row_key(name))

    def _row_key(self, name: bytes) -> tuple[str, bytes]:
        return self._namespace, self._database.keys.tag("item", self._namespace, name)

    def _opened(self, tag: bytes, sealed: bytes) -> tuple[bytes, bytes] | None:
        plain = self._database.decode("item", bytes, sealed, "item", self._namespace, tag)
        if plain is None:
            return None
        end = 4 + int.from_bytes(plain[:4])
        return plain[4:end], plain[end:]
