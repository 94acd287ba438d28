"""Copies the inbox's entries between its tables and the form in which replicas share them."""

from collections.abc import Callable
from typing import Final

import msgspec

from gateway.database import Database, Rows
from gateway.database.encrypted_map import EncryptedMap

KIND: Final = "inbox"


class _Content(msgspec.Struct, frozen=True, array_like=True):
    kept_ms: int
    is_searchable: int
    has_patient: int
    plain: bytes


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    """An entry's rows. `marks` has the term and block time of each mark, and `names` the keyed
    hashes by which it is found."""

    format: str
    code: str
    status: str
    label: bytes
    marks: list[tuple[bytes, int]]
    names: list[bytes]
    content: _Content | None


class SharedEntries:
    """The inbox as a `Holder`.

    `next_number()` numbers new content. `adopted(entry, was_erased)` is called for each entry from
    the chain, and `close(entry)` for each that another replica has closed.
    """

    def __init__(
        self,
        database: Database,
        labels: EncryptedMap,
        next_number: Callable[[], int],
        adopted: Callable[[bytes, bool], None],
        close: Callable[[bytes], None],
    ) -> None:
        self._database = database
        self._labels = labels
        self._next_number = next_number
        self._adopted = adopted
        self._close = close

    def names(self) -> list[bytes]:
        with self._database.reading() as rows:
            found = rows.all("SELECT message FROM inbox_entry")
        return [entry for (entry,) in found]

    def get(self, name: bytes) -> bytes | None:
        with self._database.reading() as rows:
            select = "SELECT format, code, content FROM inbox_entry WHERE message = ?"
            row = rows.one(select, (name,))
            if row is None:
                return None
            format_name, code, status = row
            marks = rows.all("SELECT term, time_ms FROM rejected_goods WHERE message = ?", (name,))
            names = rows.all("SELECT name FROM inbox_name WHERE message = ?", (name,))
            entry = _Entry(
                format_name,
                code,
                status,
                self._labels.get(name) or b"0  ",
                marks=[(term, time_ms) for term, time_ms in marks],
                names=[tag for (tag,) in names],
                content=self._content(rows, name),
            )
        return msgspec.msgpack.encode(entry)

    def _content(self, rows: Rows, name: bytes) -> _Content | None:
        row = rows.one(
            "SELECT kept_ms, is_searchable, has_patient, sealed FROM inbox_content"
            " WHERE message = ?",
            (name,),
        )
        if row is None:
            return None
        kept_ms, is_searchable, has_patient, sealed = row
        plain = self._database.decode("inbox_content", bytes, sealed, "inbox", name)
        return None if plain is None else _Content(kept_ms, is_searchable, has_patient, plain)

    def adopt(self, name: bytes, value: bytes | None) -> None:
        if value is None:
            self._close(name)
            return
        entry = msgspec.msgpack.decode(value, type=_Entry)
        with self._database.writing() as rows:
            before = rows.value("SELECT content FROM inbox_entry WHERE message = ?", (name,))
            for table in ("inbox_entry", "inbox_content", "inbox_name"):
                rows.run(f"DELETE FROM {table} WHERE message = ?", (name,))  # noqa: S608
            self._insert(rows, name, entry)
            self._adopted(name, before == "erased")

    def _insert(self, rows: Rows, name: bytes, entry: _Entry) -> None:
        self._labels.put(name, entry.label)
        rows.run(
            "INSERT INTO inbox_entry (message, format, code, content) VALUES (?, ?, ?, ?)",
            (name, entry.format, entry.code, entry.status),
        )
        rows.many(
            "INSERT INTO rejected_goods (term, message, time_ms) VALUES (?, ?, ?)"
            " ON CONFLICT DO NOTHING",
            [(term, name, time_ms) for term, time_ms in entry.marks],
        )
        insert = "INSERT INTO inbox_name (name, message) VALUES (?, ?)"
        rows.many(insert, [(tag, name) for tag in entry.names])
        if (content := entry.content) is not None:
            sealed = self._database.keys.seal(content.plain, "inbox", name)
            rows.run(
                "INSERT INTO inbox_content (number, message, kept_ms, size, is_searchable,"
                " has_patient, sealed) VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    *(self._next_number(), name, content.kept_ms, len(sealed)),
                    *(content.is_searchable, content.has_patient, sealed),
                ),
            )
