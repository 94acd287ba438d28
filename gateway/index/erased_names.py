"""Remembers the client-assigned ids of erased records, so that no import brings them back.

A record's ID on the chain ends with a keyed hash of its client-assigned id. Only that hash is
stored, so the table reveals nothing that the chain does not.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from gateway.database import Derived, Rows
from gateway.index.search.tables import CURSORS
from ledger.access import patient_queries
from ledger.access.decision import target_of
from ledger.ids import SUFFIX_BYTES, owner_of
from ledger.records.scopes import is_erased, scope_of
from ledger.schema.care import ERASED_RECORD
from ledger.state import DecodedState

SCHEMA: Final = Derived(
    "erased_names",
    1,
    ("CREATE TABLE erased_names (suffix {bytes} PRIMARY KEY, patient bigint) {clustered}",),
    cursors=CURSORS,
)


def is_erased_record(state: DecodedState, record: bytes) -> bool:
    """Returns whether `record` was erased, alone or with its category or patient. The original that
    is deleted when a record moves to another pseudonym does not count as erased."""
    tombstone = ERASED_RECORD.get(state, record)
    if tombstone and patient_queries.erasure(state, tombstone.erasure) is not None:
        return True
    scope = scope_of(state, owner_of(record))
    if tombstone or not (scope.erased or scope.categories):
        return False
    target = target_of(state, record)
    return target is not None and is_erased(scope, target.category)


def remember(rows: Rows, state: DecodedState, erased: Iterable[bytes]) -> None:
    """Stores the hashed client-assigned ids of the `erased` records, so that they are not reused.
    Also stores whether each one's patient was erased entirely. `rows` is the database transaction
    in which to write."""
    rows.many(
        "INSERT INTO erased_names VALUES (?, ?)"
        " ON CONFLICT (suffix) DO UPDATE SET patient = excluded.patient",
        [(it[-SUFFIX_BYTES:], int(scope_of(state, owner_of(it)).erased)) for it in erased],
    )


def among(rows: Rows, suffixes: Sequence[bytes]) -> dict[bytes, bool]:
    """Looks up which `suffixes` (hashed client-assigned ids) belong to erased records, in the
    database transaction `rows`. Maps each one found to whether its patient was erased entirely."""
    marks = ", ".join("?" * len(suffixes))
    select = f"SELECT suffix, patient FROM erased_names WHERE suffix IN ({marks})"  # noqa: S608
    return {suffix: bool(patient) for suffix, patient in rows.all(select, suffixes)}
