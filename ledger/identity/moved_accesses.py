"""Finds accesses to a record from before it was moved to the right patient. The access log is never
rewritten, so they remain listed under the wrong patient."""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from ledger.access.decision import Target, target_of
from ledger.ids import logged_ms, owner_of
from ledger.schema.consent import ACCESS, AccessedContent, AccessEntry
from ledger.schema.person import MOVED
from ledger.schema.record import RECORD, RECORD_VERSION
from ledger.state import DecodedState


class _Moved(NamedTuple):
    """A record's current location, and an earlier one that it had from `since_ms` on."""

    record: bytes
    now: Target
    before: Target
    since_ms: int


def moved_accesses(state: DecodedState, patient: bytes) -> Iterator[tuple[bytes, AccessEntry]]:
    """Yields accesses to the patient's records from when they were filed under another patient,
    ordered by that patient and time. The entries use the records' current ids."""
    moved = dict(_moved_to(state, patient))
    for owner in sorted({owner_of(old) for old in moved}):
        for key, raw in state.scan(ACCESS.prefix + owner):
            access, entry = key.removeprefix(ACCESS.prefix), ACCESS.decode(raw)
            seen = [each for old, each in moved.items() if _covers(access, entry, old, each)]
            if seen:
                contents = dict.fromkeys(
                    AccessedContent(each.now.category, each.now.author) for each in seen
                )
                records = tuple(sorted(each.record for each in seen))
                yield access, replace(entry, contents=tuple(contents), records=records)


def _moved_to(state: DecodedState, patient: bytes) -> Iterator[tuple[bytes, _Moved]]:
    """Yields (former id, move) for each move of a record that now belongs to the patient."""
    for key, _ in state.scan(MOVED.prefix + patient):
        record = key.removeprefix(MOVED.prefix)
        now = target_of(state, record)
        entry = MOVED.get(state, record)
        while entry is not None:
            before = target_of(state, entry.record)
            first = RECORD_VERSION.get(state, entry.record, 1)
            first = first or state.read(RECORD.key(entry.record), RECORD)
            assert now is not None, "the moved record is in the state"
            assert before is not None, "the original record is in the state"
            assert first is not None, "the original's first version is in the state"
            yield entry.record, _Moved(record, now, before, first.timestamp_ms)
            entry = MOVED.get(state, entry.record)


def _covers(access: bytes, entry: AccessEntry, old: bytes, moved: _Moved) -> bool:
    """Returns True if the access covered the record `old`, individually or through its category."""
    if entry.records:
        return old in entry.records
    content = AccessedContent(moved.before.category, moved.before.author)
    return (
        owner_of(access) == owner_of(old)
        and content in entry.contents
        and moved.since_ms <= logged_ms(access)
    )
