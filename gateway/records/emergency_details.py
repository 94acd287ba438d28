"""Identifies the copies of Patients' names, birth dates and sex in the emergency summary.

A copy's ID follows that of its Patient, so every gateway can tell one without decrypting it.
"""

from typing import Final

from client.inbox_flags import is_inbox_flag
from ledger.ids import OWNER_BYTES, are_built_in, new_record_id, organization_owner, owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import EntryReader

_COUNTED_BYTES: Final = 8


def copy_id(record: bytes, author: bytes) -> bytes:
    """Returns the ID that the copy of the Patient `record` has, or would have."""
    return _shifted(record, author, 1)


def can_have_copy(record: bytes, author: bytes) -> bool:
    """Returns whether a copy's ID would lead back to `record`, as it does if a gateway chose it."""
    return _shifted(record, author, 0) == record


def copy_of(state: EntryReader, record: bytes, author: bytes) -> bytes | None:
    """Returns the copy of the Patient `record`, unless it has none or that is erased."""
    copy = copy_id(record, author)
    if original_of(state, copy) != record or is_record_erased(state, copy):
        return None
    return copy


def original_of(
    state: EntryReader, record: bytes, entry: RecordEntry | None = None
) -> bytes | None:
    """Returns the Patient of which `record` is the copy, or None for any other record. Pass its
    current `entry` if that is at hand."""
    entry = entry or RECORD.get(state, record)
    if entry is None or entry.organization is None:
        return None
    if entry.content and not are_built_in((entry.content.category,), owner_of(record)):
        return None
    original = _shifted(record, organization_owner(entry.organization), -1)
    stored = RECORD.get(state, original)
    if stored is None or stored.organization != entry.organization:
        return None
    return original


def is_derived(state: EntryReader, record: bytes, entry: RecordEntry | None = None) -> bool:
    """Returns whether a gateway keeps `record` by itself, as such a copy or as its inbox's Flag."""
    return is_inbox_flag(record) or original_of(state, record, entry) is not None


def _shifted(record: bytes, author: bytes, step: int) -> bytes:
    number = (int.from_bytes(record[-_COUNTED_BYTES:]) + step) % 256**_COUNTED_BYTES
    chosen = record[OWNER_BYTES:-_COUNTED_BYTES] + number.to_bytes(_COUNTED_BYTES)
    return new_record_id(owner_of(record), chosen, author)
