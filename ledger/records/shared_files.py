"""Finds the files that an erasure must spare, because a record that remains attaches them too.

The state has no index from a file to its records, so an erasure looks through the person's records
in steps before it begins.
"""

from collections.abc import Iterator

from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import FILE_KEEPERS, FILE_KEEPERS_MAX, FileKeepersEntry
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import EntryReader, EntryScanner, Overlay


def records_of_person(
    state: EntryScanner, patient: bytes, after: bytes
) -> Iterator[tuple[bytes, RecordEntry]]:
    """Yields (id, current version) for the person's records whose ids are greater than `after`."""
    for owner in sorted(person_of(state, patient).ids):
        if owner < owner_of(after):
            continue
        for key, entry in state.scan(RECORD.prefix + owner, RECORD, RECORD.prefix + after):
            yield key.removeprefix(RECORD.prefix), entry


def note_keeper(state: Overlay, record: bytes, entry: RecordEntry) -> None:
    """Notes that `record`, whose current version is `entry`, needs its files. Another author's
    record keeps no file, because its own erasure could not reach it."""
    for file in entry.files:
        stored = RECORD.get(state, file)
        if file == record or stored is None or stored.organization != entry.organization:
            continue
        known = _keepers_of(state, file)
        if record not in known:
            keepers = (record, *known)[:FILE_KEEPERS_MAX]
            FILE_KEEPERS.put(state, file, entry=FileKeepersEntry(keepers))


def is_kept(state: EntryReader, file: bytes) -> bool:
    """Returns True if a record that was noted for `file` is not erased and still attaches it."""
    for record in _keepers_of(state, file):
        entry = RECORD.get(state, record)
        if entry and file in entry.files and not is_record_erased(state, record):
            return True
    return False


def _keepers_of(state: EntryReader, file: bytes) -> tuple[bytes, ...]:
    entry = FILE_KEEPERS.get(state, file)
    return () if entry is None else entry.records
