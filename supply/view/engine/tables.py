"""The SQLite tables of a view, and how to read them.

Every cell, counter and row is stored with the position of the step that wrote it. The view can
therefore be read as of any position, and a step can be run again.
"""

import zlib
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import batched, groupby, islice
from operator import itemgetter
from typing import Any, Final
from weakref import WeakSet

import apsw
from msgspec import DecodeError, json
from msgspec.structs import astuple

from supply.view.engine.keys import (
    AFTER_ALL,
    Cell,
    Counter,
    Index,
    Key,
    Row,
    encode_key,
    encode_value,
    key_decoder,
    parts_decoder,
    prefix_of,
    value_decoder,
)
from supply.view.engine.step import Numbered, Rules, UnusableViewError

SCHEMA: Final = """
    CREATE TABLE fact (number INTEGER PRIMARY KEY, committed_ms, fact);
    CREATE TABLE parked (number INTEGER PRIMARY KEY, member);
    CREATE INDEX parked_by_member ON parked (member);
    CREATE TABLE entry (key, number, PRIMARY KEY (key, number)) WITHOUT ROWID;
    CREATE TABLE step (position PRIMARY KEY, number, retry, effects) WITHOUT ROWID;
    CREATE TABLE reader (key, position, PRIMARY KEY (key, position)) WITHOUT ROWID;
    CREATE TABLE cell (key, position, value, PRIMARY KEY (key, position)) WITHOUT ROWID;
    CREATE TABLE output (key, position, value, PRIMARY KEY (key, position)) WITHOUT ROWID;
    CREATE TABLE addition (key, position, parts, PRIMARY KEY (key, position)) WITHOUT ROWID;
    CREATE TABLE total (key, part, amount, PRIMARY KEY (key, part)) WITHOUT ROWID;
    CREATE TRIGGER drop_zero AFTER UPDATE ON total WHEN new.amount = '0' BEGIN
        DELETE FROM total WHERE key = new.key AND part = new.part;
    END;
"""
"""`entry` has the indexes, and `reader` what each step has read. A step runs the fact `number`, or
its own `retry`. A total's amount is text, because it can exceed 64 bits."""

Amounts = dict[str, int]
"""A counter's amounts, by the JSON of their parts."""
_AMOUNTS: Final = json.Decoder(Amounts)
_KEYS_PER_QUERY: Final = 500
_COMPRESSED_BYTES_MIN: Final = 800
_UNCOMPRESSED: Final = b"\0"
"""No zlib stream starts with this."""


def compress(encoded: bytes) -> bytes:
    """Compresses a value, unless it is so small that starting zlib would be most of the work."""
    if len(encoded) < _COMPRESSED_BYTES_MIN:
        return _UNCOMPRESSED + encoded
    return zlib.compress(encoded, 1)


def read_value[V](decode: Callable[[bytes], V], stored: bytes, *, is_compressed: bool = False) -> V:
    """Decodes a stored value. SQLite has no checksums, so this is where some damage shows."""
    try:
        if is_compressed and stored[:1] == _UNCOMPRESSED:
            stored = stored[1:]
        elif is_compressed:
            stored = zlib.decompress(stored)
        return decode(stored)
    except (DecodeError, zlib.error, TypeError, UnicodeDecodeError) as error:
        raise UnusableViewError("a stored value cannot be decoded") from error


def read_amounts(stored: bytes) -> Amounts:
    return read_value(_AMOUNTS.decode, stored)


def with_parts[P](key: Counter[P], amounts: Amounts) -> dict[P, int]:
    """Decodes the parts of a counter."""
    if not amounts:
        return {}
    listed = f"[{','.join(amounts)}]".encode()
    parts = read_value(parts_decoder(type(key)).decode, listed)
    return dict(zip(parts, amounts.values(), strict=True))


class Tables[F: Numbered]:
    """Reads a view's tables. A `position` selects the result of all steps before it."""

    def __init__(self, database: apsw.Connection, rules: Rules[F]) -> None:
        self.database = database
        self.rules = rules
        self._cursor = database.cursor()
        """Runs the many statements whose results are read at once, which saves making a cursor."""
        self._cursors = WeakSet[apsw.Cursor]()

    def close(self) -> None:
        """Ends the queries that were not read to their end. One of them would otherwise keep the
        connection on this moment's data."""
        for cursor in list(self._cursors):
            cursor.close(force=True)

    def _stream(self, query: str, values: tuple[bytes, ...]) -> apsw.Cursor:
        cursor = self.database.execute(query, values)
        self._cursors.add(cursor)
        return cursor

    def _for_each(self, query: str, keys: Iterable[bytes]) -> Iterator[Any]:
        """Yields the result of `query` for each key, which it calls `wanted`. One statement answers
        hundreds of them, because starting one costs more than a lookup."""
        for chunk in batched(keys, _KEYS_PER_QUERY, strict=False):
            blanks = ",".join(f"({place}, ?)" for place in range(len(chunk)))
            asked = f"WITH asked (place, wanted) AS (VALUES {blanks})"
            statement = f"{asked} SELECT ({query}) FROM asked ORDER BY place"  # noqa: S608
            yield from [found for (found,) in self.database.execute(statement, chunk)]

    def in_use(self, table: type[Key], names: Iterable[str], *fields: object) -> set[str]:
        """Returns those of `names` that follow `fields` in some key of an index, row or cell."""
        stored_in = "cell"
        if issubclass(table, Index):
            stored_in = "entry"
        elif issubclass(table, Row):
            stored_in = "output"
        prefixes = {name: prefix_of(table, *fields, name) for name in names}
        query = f"SELECT min(key) FROM {stored_in} WHERE key >= wanted"  # noqa: S608
        next_keys = zip(prefixes, self._for_each(query, prefixes.values()), strict=True)
        return {name for name, key in next_keys if key and key.startswith(prefixes[name])}

    # Facts.

    def fact(self, number: int) -> F:
        stored = self.database.execute("SELECT fact FROM fact WHERE number = ?", (number,)).get
        return read_value(self.rules.decode, stored, is_compressed=True)

    def last_number(self) -> int:
        number: int = self.database.execute("SELECT coalesce(max(number), 0) FROM fact").get
        return number

    def first_number_since(self, committed_ms: int) -> int:
        """Returns the number of the first fact that was committed at or after a time."""

        def time_of(number: int) -> int:
            query = "SELECT committed_ms FROM fact WHERE number = ?"
            at_ms: int = self.database.execute(query, (number,)).get
            return at_ms

        return 1 + bisect_left(range(1, self.last_number() + 1), committed_ms, key=time_of)

    def numbers(self, key: Index) -> list[int]:
        """Returns the numbers of the facts under `key`, in commit order."""
        query = "SELECT number FROM entry WHERE key = ? ORDER BY number"
        return [number for (number,) in self.database.execute(query, (encode_key(key),))]

    def numbers_under_any(self, keys: Iterable[Index]) -> set[int]:
        numbers: set[int] = set()
        encoded = map(encode_key, keys)
        while chunk := list(islice(encoded, _KEYS_PER_QUERY)):
            blanks = ",".join("?" * len(chunk))
            query = f"SELECT DISTINCT number FROM entry WHERE key IN ({blanks})"  # noqa: S608
            numbers.update(number for (number,) in self.database.execute(query, chunk))
        return numbers

    def entries[K: Key](self, table: type[K], *fields: object) -> Iterator[tuple[K, int]]:
        """Yields the key and fact number of each entry of an index with these first `fields`."""
        prefix = prefix_of(table, *fields)
        query = "SELECT key, number FROM entry WHERE key >= ? AND key < ? ORDER BY key, number"
        for key, number in self._stream(query, (prefix, prefix + AFTER_ALL)):
            yield read_value(key_decoder(table).decode, key), number

    def latest_facts(self, key: Index, before: int) -> Iterator[F]:
        query = "SELECT max(number) FROM entry WHERE key = ? AND number < ?"
        while before := self.database.execute(query, (encode_key(key), before)).get:
            yield self.fact(before)

    def is_parked(self, number: int) -> bool:
        return bool(self.database.execute("SELECT 1 FROM parked WHERE number = ?", (number,)).get)

    def parked(self) -> dict[int, str]:
        """Returns the member of each parked fact, by its number."""
        return dict(self.database.execute("SELECT number, member FROM parked ORDER BY number"))

    def parked_by(self, member: str) -> list[int]:
        query = "SELECT number FROM parked WHERE member = ? ORDER BY number"
        return [number for (number,) in self.database.execute(query, (member,))]

    def parked_members(self) -> Iterator[str]:
        member = ""
        query = "SELECT min(member) FROM parked WHERE member > ?"
        while member := self.database.execute(query, (member,)).get:
            yield member

    # Cells.

    def cell[V](self, key: Cell[V], position: bytes = AFTER_ALL) -> V | None:
        stored = self.stored_cell(encode_key(key), position)
        if stored is None:
            return None
        value: V = read_value(value_decoder(type(key)).decode, stored)
        return value

    def cells(self, keys: Collection[Cell[Any]]) -> dict[Cell[Any], Any]:
        """Returns the present value of each cell, or None."""
        query = "SELECT value FROM cell WHERE key = wanted ORDER BY position DESC LIMIT 1"
        values = dict.fromkeys(keys)
        for key, stored in zip(keys, self._for_each(query, map(encode_key, keys)), strict=True):
            if stored is not None:
                values[key] = read_value(value_decoder(type(key)).decode, stored)
        return values

    def stored_cell(self, key: bytes, position: bytes) -> bytes | None:
        query = (
            "SELECT value FROM cell WHERE key = ? AND position < ? ORDER BY position DESC LIMIT 1"
        )
        stored: bytes | None = self._cursor.execute(query, (key, position)).get
        return stored

    def versions[V](self, key: Cell[V]) -> Iterator[tuple[bytes, V]]:
        """Yields each value that a cell has had, with the position of the step that wrote it."""
        query = "SELECT position, value FROM cell WHERE key = ? ORDER BY position"
        for position, stored in self._stream(query, (encode_key(key),)):
            yield position, read_value(value_decoder(type(key)).decode, stored)

    # Counters.

    def sums[P](self, key: Counter[P], position: bytes = AFTER_ALL) -> Mapping[P, int]:
        """Returns a counter's amounts. As of an earlier position, some of them can be zero."""
        encoded = encode_key(key)
        amounts = self.totals(encoded)
        if position != AFTER_ALL:
            self.replay(encoded, amounts, position, AFTER_ALL, -1)
        return with_parts(key, amounts)

    def all_sums[C: Counter[Any]](
        self, table: type[C], *fields: object
    ) -> Iterator[tuple[C, Mapping[Any, int]]]:
        """Yields the key and amounts of each counter that `counters` lists."""
        prefix = prefix_of(table, *fields)
        query = "SELECT key, part, amount FROM total WHERE key > ? AND key < ? ORDER BY key, part"
        rows = self._stream(query, (prefix, prefix + AFTER_ALL))
        for encoded, parts in groupby(rows, itemgetter(0)):
            key = read_value(key_decoder(table).decode, encoded)
            yield key, with_parts(key, {part: int(amount) for _, part, amount in parts})

    def totals(self, key: bytes) -> Amounts:
        found = self._cursor.execute("SELECT part, amount FROM total WHERE key = ?", (key,))
        return {part: int(amount) for part, amount in found}

    def replay(self, key: bytes, amounts: Amounts, start: bytes, end: bytes, sign: int) -> None:
        """Applies or, with a negative `sign`, undoes the additions between two positions."""
        query = "SELECT parts FROM addition WHERE key = ? AND position >= ? AND position < ?"
        for (stored,) in self.database.execute(query, (key, start, end)):
            self.spend(1)
            for part, amount in read_amounts(stored).items():
                amounts[part] = amounts.get(part, 0) + sign * amount

    def spend(self, work: int) -> None:
        """Lets a writer count its work. A reader has no budget."""

    def additions[P](
        self, key: Counter[P], start: bytes = b""
    ) -> Iterator[tuple[bytes, dict[P, int]]]:
        """Yields the position of each step that changed a counter, and what it added."""
        query = "SELECT position, parts FROM addition WHERE key = ? AND position >= ? ORDER BY 1"
        for position, stored in self._stream(query, (encode_key(key), start)):
            yield position, with_parts(key, read_amounts(stored))

    def counters[K: Key](self, table: type[K], *fields: object) -> Iterator[K]:
        """Yields the keys with these first `fields` of the counters that are not zero."""
        return self._distinct("total", table, fields)

    # Rows.

    def values[V](self, key: Row[V], start: bytes = b"") -> Iterator[tuple[bytes, V]]:
        """Yields the position of each step from `start` on that emitted a row, and its value."""
        query = "SELECT position, value FROM output WHERE key = ? AND position >= ? ORDER BY 1"
        for position, stored in self._stream(query, (encode_key(key), start)):
            yield position, read_value(value_decoder(type(key)).decode, stored)

    def rows[K: Key](
        self, table: type[K], *fields: object, start: object = None
    ) -> Iterator[tuple[K, Any]]:
        """Yields the key and value of each row with these first `fields`. If `start` is given, the
        next field must be at least that."""
        prefix = prefix_of(table, *fields)
        first = prefix
        if start is not None:
            first = prefix_of(table, *fields, start)
        query = "SELECT key, value FROM output WHERE key >= ? AND key < ? ORDER BY key, position"
        for key, stored in self._stream(query, (first, prefix + AFTER_ALL)):
            row = read_value(key_decoder(table).decode, key)
            yield row, read_value(value_decoder(table).decode, stored)

    def row_keys[K: Key](self, table: type[K], *fields: object) -> Iterator[K]:
        """Yields each key with these first `fields` once, however many steps have emitted it."""
        return self._distinct("output", table, fields)

    def first_fields(self, table: type[Key]) -> Iterator[Any]:
        """Yields each value that the first field has in the rows of a table."""
        prefix = prefix_of(table)
        start = prefix
        query = "SELECT min(key) FROM output WHERE key > ? AND key < ?"
        while key := self.database.execute(query, (start, prefix + AFTER_ALL)).get:
            field = astuple(read_value(key_decoder(table).decode, key))[0]
            yield field
            start = prefix_of(table, field) + AFTER_ALL

    def index_keys[K: Key](self, table: type[K], *fields: object) -> Iterator[K]:
        return self._distinct("entry", table, fields)

    def _distinct[K: Key](
        self, name: str, table: type[K], fields: tuple[object, ...]
    ) -> Iterator[K]:
        prefix = prefix_of(table, *fields)
        query = f"SELECT min(key) FROM {name} WHERE key > ? AND key < ?"  # noqa: S608
        key = prefix
        while key := self.database.execute(query, (key, prefix + AFTER_ALL)).get:
            yield read_value(key_decoder(table).decode, key)


def write_fact[F: Numbered](tables: Tables[F], fact: F) -> None:
    """Stores a fact with its index entries, without running it."""
    stored = compress(encode_value(fact))
    row = (fact.number, fact.committed_ms, stored)
    tables.database.execute("INSERT INTO fact VALUES (?, ?, ?)", row)
    entries = [(encode_key(key), fact.number) for key in tables.rules.indexes(fact)]
    tables.database.executemany("INSERT OR IGNORE INTO entry VALUES (?, ?)", entries)
