"""Runs new facts at their positions, and then each later step whose inputs have changed.

Afterward, the tables equal the fold of all facts that have run (`supply.view.engine.fold`). Steps
run in the order of their positions, so none runs twice in a batch.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import apsw
from msgspec import msgpack

from supply.view.engine.keys import AFTER_ALL, Counter, Index, encode_key, encode_value
from supply.view.engine.step import Numbered, Rules, Step, TooCostlyError, take_step
from supply.view.engine.tables import (
    Amounts,
    Tables,
    compress,
    read_amounts,
    read_value,
    with_parts,
)

UNLIMITED: Final = 1 << 62
_PARTS_PER_WORK: Final = 20
_CACHED_AMOUNTS_MAX: Final = 200_000


class _Effects(NamedTuple):
    """The keys that a step has read and written, and the position of its fact's next try."""

    reads: frozenset[bytes] = frozenset()
    cells: frozenset[bytes] = frozenset()
    counters: frozenset[bytes] = frozenset()
    rows: frozenset[bytes] = frozenset()
    retry: bytes | None = None


_EFFECTS: Final = msgpack.Decoder(_Effects)


def prepare_writer(database: apsw.Connection) -> None:
    """Adds what a batch needs: an SQL function, and a table for the steps that must run."""

    def add_text(*amounts: Any) -> str:
        return str(sum(map(int, amounts)))

    database.create_scalar_function("add_text", add_text, 2, deterministic=True)
    database.pragma("temp_store", "memory")
    database.execute("CREATE TEMP TABLE due (position PRIMARY KEY) WITHOUT ROWID")


class Batch[F: Numbered](Tables[F]):
    """One run of the engine, inside the caller's transaction.

    It raises `TooCostlyError` once it has visited more than `work_max` keys and rows of history, so
    that neither a fact's age nor the size of a container can make it cost more than that.
    """

    def __init__(self, database: apsw.Connection, rules: Rules[F], work_max: int) -> None:
        super().__init__(database, rules)
        self._work_left = work_max
        self._last_position: bytes = database.execute("SELECT max(position) FROM step").get or b""
        """No step after this one has run, so none needs to be woken."""
        self._sums: dict[bytes, tuple[bytes, Amounts]] = {}
        """The amounts that counters had at the position at which they were last read."""
        self._cached_amounts = 0
        self._woken_counters: set[bytes] = set()
        self.added_rows: set[bytes] = set()
        """The keys of the rows that earlier facts have gained."""
        self.removed_rows: set[bytes] = set()

    def run(self, facts: Iterable[F]) -> None:
        for fact in facts:
            self._schedule(self.rules.position(fact), fact.number, None)
        while position := self._cursor.execute("SELECT min(position) FROM due").get:
            self.spend(1)
            self._cursor.execute("DELETE FROM due WHERE position = ?", (position,))
            self._run_step(position)

    # What steps read.

    def spend(self, work: int) -> None:
        self._work_left -= work
        if self._work_left < 0:
            raise TooCostlyError

    def stored_cell(self, key: bytes, position: bytes) -> bytes | None:
        self.spend(1)
        return super().stored_cell(key, position)

    def latest_facts(self, key: Index, before: int) -> Iterator[F]:
        for fact in super().latest_facts(key, before):
            self.spend(1)
            yield fact

    def sums[P](self, key: Counter[P], position: bytes = AFTER_ALL) -> Mapping[P, int]:
        """Goes back from the present totals once, and then forward as the steps advance."""
        encoded = encode_key(key)
        if encoded in self._sums:
            start, amounts = self._sums[encoded]
            self.replay(encoded, amounts, start, position, 1)
            self._sums[encoded] = position, amounts
        else:
            amounts = self.totals(encoded)
            if position <= self._last_position:
                self.replay(encoded, amounts, position, AFTER_ALL, -1)
                self._keep_sums(encoded, position, amounts)
        self.spend(1 + len(amounts) // _PARTS_PER_WORK)
        return with_parts(key, amounts)

    def _keep_sums(self, key: bytes, position: bytes, amounts: Amounts) -> None:
        self._cached_amounts += 1 + len(amounts)
        if self._cached_amounts > _CACHED_AMOUNTS_MAX:
            self._sums.clear()
            self._cached_amounts = 0
        self._sums[key] = position, amounts

    # Running a step.

    def _schedule(self, position: bytes, number: int | None, retry: bytes | None) -> None:
        """Sets what runs at a position. Without a `number` or a `retry`, that is nothing."""
        self._cursor.execute(
            "INSERT INTO step VALUES (?, ?, ?, NULL) "
            "ON CONFLICT DO UPDATE SET retry = excluded.retry",
            (position, number, retry),
        )
        self._cursor.execute("INSERT OR IGNORE INTO due VALUES (?)", (position,))

    def _run_step(self, position: bytes) -> None:
        query = "SELECT number, retry, effects FROM step WHERE position = ?"
        number, retry, effects = self._cursor.execute(query, (position,)).get
        old = _Effects()
        if effects is not None:
            old = read_value(_EFFECTS.decode, effects, is_compressed=True)
        if number is not None:
            fact = self.fact(number)
        elif retry is not None:
            fact = read_value(self.rules.decode, retry, is_compressed=True)
        else:
            self._save(Step(self, position), old)
            self._cursor.execute("DELETE FROM step WHERE position = ?", (position,))
            return
        new = self._save(take_step(self.rules, self, fact, position), old)
        if new != old:
            update = "UPDATE step SET effects = ? WHERE position = ?"
            self._cursor.execute(update, (compress(msgpack.encode(new)), position))

    def _save(self, step: Step[F], old: _Effects) -> _Effects:
        """Replaces the `old` effects of a step with its new ones."""
        position = step.position
        changed = step.changed_cells()
        cells = {encode_key(key): encode_value(value) for key, value in changed.items()}
        rows = {encode_key(key): encode_value(value) for key, value in step.rows.items()}
        counters = {}
        for key, parts in step.changed_counters().items():
            amounts = {encode_value(part).decode(): amount for part, amount in parts.items()}
            counters[encode_key(key)] = amounts
        # A cell's next writer is woken anyway, so it need not be listed as a reader.
        unchanged = step.read_cells.keys() - changed.keys()
        reads = frozenset(map(encode_key, [*unchanged, *step.read_sums]))

        self._save_reads(position, old.reads, reads)
        self._save_cells(position, old.cells, cells)
        self._save_rows(position, old.rows, rows)
        for encoded in sorted(old.counters | counters.keys()):
            self._save_addition(position, encoded, counters.get(encoded, {}), old)
        retry = self._save_retry(step.retry, old.retry)
        return _Effects(reads, frozenset(cells), frozenset(counters), frozenset(rows), retry)

    def _save_reads(self, position: bytes, old: frozenset[bytes], new: frozenset[bytes]) -> None:
        self._delete("reader", old - new, position)
        added = [(key, position) for key in sorted(new - old)]
        self._cursor.executemany("INSERT INTO reader VALUES (?, ?)", added)

    def _save_cells(
        self, position: bytes, old: frozenset[bytes], cells: dict[bytes, bytes]
    ) -> None:
        if position < self._last_position:
            for key in old | cells.keys():
                self._wake_after_cell(key, position, cells.get(key), was_written=key in old)
        self._delete("cell", old - cells.keys(), position)
        written = [(key, position, value) for key, value in cells.items()]
        self._cursor.executemany("INSERT OR REPLACE INTO cell VALUES (?, ?, ?)", written)

    def _wake_after_cell(
        self, key: bytes, position: bytes, value: bytes | None, *, was_written: bool
    ) -> None:
        """Wakes a changed cell's readers up to its next writer, and that writer."""
        if was_written and value == self.stored_cell(key, position + b"\0"):
            return
        query = "SELECT min(position) FROM cell WHERE key = ? AND position > ?"
        writer = self._cursor.execute(query, (key, position)).get
        if writer is not None:
            self._cursor.execute("INSERT OR IGNORE INTO due VALUES (?)", (writer,))
        self._wake_readers(key, position, writer or AFTER_ALL)

    def _wake_readers(self, key: bytes, after: bytes, before: bytes) -> None:
        query = (
            "SELECT position FROM reader WHERE key = ? AND position > ? AND position < ? LIMIT ?"
        )
        readers = self._cursor.execute(query, (key, after, before, self._work_left + 1)).fetchall()
        self.spend(len(readers))
        self._cursor.executemany("INSERT OR IGNORE INTO due VALUES (?)", readers)

    def _save_rows(self, position: bytes, old: frozenset[bytes], rows: dict[bytes, bytes]) -> None:
        self._delete("output", old - rows.keys(), position)
        written = [(key, position, value) for key, value in rows.items()]
        self._cursor.executemany("INSERT OR REPLACE INTO output VALUES (?, ?, ?)", written)
        if self._work_left < UNLIMITED // 2:  # Without a budget, these sets could fill the memory.
            self.added_rows |= rows.keys() - old
            self.removed_rows |= old - rows.keys()

    def _save_addition(self, position: bytes, key: bytes, new: Amounts, effects: _Effects) -> None:
        """Replaces what a step adds to a counter. A change wakes all its later readers."""
        self.spend(1)
        old: Amounts = {}
        if key in effects.counters:
            query = "SELECT parts FROM addition WHERE key = ? AND position = ?"
            old = read_amounts(self._cursor.execute(query, (key, position)).get)
        if old == new:
            return
        if new:
            addition = (key, position, encode_value(new))
            self._cursor.execute("INSERT OR REPLACE INTO addition VALUES (?, ?, ?)", addition)
        else:
            self._delete("addition", [key], position)
        differences = []
        for part in old | new:
            if difference := new.get(part, 0) - old.get(part, 0):
                differences.append((key, part, str(difference)))
        self._cursor.executemany(
            "INSERT INTO total VALUES (?, ?, ?) "
            "ON CONFLICT DO UPDATE SET amount = add_text(amount, excluded.amount)",
            differences,
        )
        if position < self._last_position and key not in self._woken_counters:
            self._woken_counters.add(key)
            self._wake_readers(key, position, AFTER_ALL)

    def _save_retry(self, retry: F | None, old_position: bytes | None) -> bytes | None:
        if retry is not None:
            position = self.rules.position(retry)
            self._schedule(position, None, compress(encode_value(retry)))
            return position
        if old_position is not None:
            self._schedule(old_position, None, None)
        return None

    def _delete(self, table: str, keys: Iterable[bytes], position: bytes) -> None:
        if entries := [(key, position) for key in keys]:
            statement = f"DELETE FROM {table} WHERE key = ? AND position = ?"  # noqa: S608
            self._cursor.executemany(statement, entries)
