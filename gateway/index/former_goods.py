"""Remembers what the earlier versions of drugs and devices stated, for recalls.

A reference stands for everything that its target has been since the use was written. The rows
come from the versions on the chain, so a rebuild restores them, and an erasure removes them. A row
without an entry says that the goods cannot be known.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from gateway.database import Rows
from gateway.database.errors import DamagedRow
from gateway.fhir.search.entry import ENTRY, Entry
from gateway.index.search.index import Index
from gateway.index.search.tables import records_of
from ledger import queries
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.record import RECORD
from ledger.state import DecodedState

EVERY_VERSION: Final = 0
NO_GOODS: Final = Entry("Medication", "", {}, {}, {}, {}, {}, {}, {}, (), ())
_DELETE: Final = "DELETE FROM former_goods WHERE record = ? AND version = ?"


class Former(NamedTuple):
    """What `record` stated until `version`. `entry` is None if that is erased or unreadable."""

    record: bytes
    version: int
    entry: Entry | None


class FormerGoods:
    """The table `former_goods` of `member`. Methods run in the caller's database transaction."""

    def __init__(self, index: Index, member: str) -> None:
        self._index = index
        self._member = member

    def all(self, rows: Rows) -> Iterator[Former]:
        """Yields what the current versions no longer state, and what cannot be known."""
        for record, version, stored in rows.all(
            "SELECT record, version, entry FROM former_goods f WHERE entry IS NULL OR EXISTS"
            " (SELECT 1 FROM former_goods g WHERE g.record = f.record AND g.version > f.version)"
        ):
            yield Former(record, version, stored and self._index.unpack(stored))

    def last_version(self, rows: Rows, record: bytes) -> int:
        """Returns the version of `record` that was added last, or 0."""
        return rows.value("SELECT max(version) FROM former_goods WHERE record = ?", (record,)) or 0

    def add(self, rows: Rows, former: Former) -> None:
        """Adds the next version of a record. It replaces the one before if that says the same."""
        record, version, entry = former
        select = "SELECT entry FROM former_goods WHERE record = ? AND version = ?"
        stored = rows.value(select, (record, version - 1))
        with suppress(DamagedRow):  # The row stays, so a recall reports the damage.
            if stored and self._index.unpack(stored) == entry:
                rows.run(_DELETE, (record, version - 1))
        rows.run(
            "INSERT INTO former_goods VALUES (?, ?, ?)"
            " ON CONFLICT (record, version) DO UPDATE SET entry = excluded.entry",
            (record, version, entry and self._index.pack(ENTRY.encode(entry))),
        )

    def add_unknown(self, rows: Rows, state: DecodedState, entry: Entry) -> None:
        """Marks the drugs and devices that `entry` refers to, if their goods cannot be known."""
        for name, _ in entry.used:
            target = bytes.fromhex(name)
            if is_record_erased(state, target) or self._is_foreign(state, target):
                self.add(rows, Former(target, EVERY_VERSION, None))

    def forget(self, rows: Rows, state: DecodedState, owner: bytes, record: bytes | None) -> None:
        """Drops what is erased of `record` or, if that is None, of any record of `owner`."""
        select = "SELECT record, version FROM former_goods WHERE record BETWEEN ? AND ?"
        for key in rows.all(select, records_of(record or owner)):
            if is_record_erased(state, key[0]):
                rows.run(_DELETE, key)
            elif is_record_erased(state, key[0], queries.record_version(state, *key)):
                self.add(rows, Former(key[0], key[1], None))
        records = [target for target, _ in RECORD.scan(state, record or owner)]
        keys = [self._index.keys.target(target.hex()) for target in records]
        try:
            for user, entry in self._index.with_terms(rows, keys):
                if not is_record_erased(state, user):
                    self.add_unknown(rows, state, entry)
        except DamagedRow:  # An erasure must not fail. Any of its records may have been used.
            for target in records:
                if is_record_erased(state, target):
                    self.add(rows, Former(target, EVERY_VERSION, None))

    def _is_foreign(self, state: DecodedState, target: bytes) -> bool:
        """Returns whether another author wrote `target` about a patient. The index does not follow
        that record, and its author does not know of this use."""
        stored = queries.record(state, target)
        if stored is None or stored.organization == self._member:
            return False
        return queries.organization_of_owner(state, owner_of(target)) is None


def only_goods(entry: Entry) -> Entry:
    """Returns the part of a drug's or device's entry that a recall needs."""
    tokens = {"identifier": entry.tokens.get("identifier", ())}
    cut = ("lot",) if "lot" in entry.cut else ()
    targets = tuple(name for name, _ in entry.used)
    return Entry(
        entry.type, "", tokens, {}, {}, {}, {}, {}, {}, (), cut, targets, entry.goods, entry.used
    )
