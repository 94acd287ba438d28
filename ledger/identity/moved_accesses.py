"""Who read a record before it was moved to the patient whom it is about: the log of accesses is
never rewritten, so these stand under the patient who had it by mistake."""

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
    """Where a record is now, and where it was from `since_ms` on."""

    record: bytes
    now: Target
    before: Target
    since_ms: int


def moved_accesses(state: DecodedState, patient: bytes) -> Iterator[tuple[bytes, AccessEntry]]:
    """Accesses to records of `patient` while another patient had them, by that patient and time.
    They name the records by their present ids."""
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
    """(former id, where it is now) for each move of a record that is the patient's now."""
    for key, _ in state.scan(MOVED.prefix + patient):
        record = key.removeprefix(MOVED.prefix)
        now = target_of(state, record)
        entry = MOVED.get(state, record)
        while entry is not None:
            before = target_of(state, entry.record)
            first = RECORD_VERSION.get(state, entry.record, 1)
            first = first or state.read(RECORD.key(entry.record), RECORD)
            assert now is not None, "what was moved is in the state"
            assert before is not None, "and so is what it was before"
            assert first is not None, "with its first version"
            yield entry.record, _Moved(record, now, before, first.timestamp_ms)
            entry = MOVED.get(state, entry.record)


def _covers(access: bytes, entry: AccessEntry, old: bytes, moved: _Moved) -> bool:
    """True if the access was to the record `old`, by itself or with all of its category."""
    if entry.records:
        return old in entry.records
    content = AccessedContent(moved.before.category, moved.before.author)
    return (
        owner_of(access) == owner_of(old)
        and content in entry.contents
        and moved.since_ms <= logged_ms(access)
    )
