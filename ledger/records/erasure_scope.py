"""Scans the state for the hashes of all attachments that an erasure covers.

The rules use this to write the tombstones, from which nodes learn what to delete.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from chain.codec import Codec
from ledger.ids import OWNER_BYTES, owner_of
from ledger.records.scopes import category_scope, has_erased_key, is_key_erased, scope_of
from ledger.schema.care import ErasureEntry, Walk
from ledger.schema.custodians import KEY_SPLIT, Split
from ledger.schema.record import (
    CATEGORY,
    EPOCH,
    KEY_GRANT,
    NOTE,
    RECORD,
    RECORD_VERSION,
    SOURCE,
    CategoryEntry,
    EpochEntry,
    KeyGrantEntry,
    NoteEntry,
    RecordEntry,
    SourceEntry,
)
from ledger.state import EntryScanner

START: Final = Walk(0, b"")
_HASH_BYTES: Final = 32
_RECORD_BYTES: Final = 32
_EPOCH_BYTES: Final = 4
_Entry = CategoryEntry | EpochEntry | KeyGrantEntry | NoteEntry | RecordEntry | SourceEntry | Split


class Found(NamedTuple):
    """A state entry that an erasure covers, and the `hashes` of its attachments.

    `walk` is a cursor with which `walk_scope` continues after this entry.
    """

    walk: Walk
    entry: _Entry
    hashes: tuple[bytes, ...]

    @property
    def record(self) -> bytes:
        """The id of the record, if the entry is a record version."""
        _, _, key = self.walk.after.partition(b"/")
        return key[:_RECORD_BYTES]

    @property
    def source(self) -> bytes:
        """The id of the source message, if the entry is one."""
        return self.walk.after[-_RECORD_BYTES:]

    @property
    def files(self) -> tuple[bytes, ...]:
        """The files that the entry names, if it is a record version that must be erased."""
        content = self.entry.content if isinstance(self.entry, RecordEntry) else None
        return content.files if content and self.hashes else ()


_Range = tuple[bytes, Codec[Any]]


def walk_scope(
    state: EntryScanner, erasure: bytes, entry: ErasureEntry, walk: Walk
) -> Iterator[Found]:
    """Yields the state entries that an erasure covers, resuming after the cursor `walk`."""
    after = walk.after
    ranges = _ranges(erasure, entry)
    if entry.status in {"erasing", "erased"}:  # The earlier passes only look for records.
        ranges += ((SOURCE.prefix + owner_of(erasure), SOURCE),)
    for place in range(walk.place, len(ranges)):
        prefix, codec = ranges[place]
        for key, found in state.scan(prefix, codec, after):
            is_kept = not _is_covered(
                state, owner_of(erasure), entry, key.removeprefix(prefix), found
            )
            yield Found(Walk(place, key), found, () if is_kept else _hashes_of(key, found))
        after = b""


def _ranges(erasure: bytes, entry: ErasureEntry) -> tuple[_Range, ...]:
    # Unfinished erasures store an index into these tuples (`Walk.place`), so only append to them.
    if entry.records:
        tables = (RECORD, RECORD_VERSION)
        return tuple((table.prefix + record, table) for record in entry.records for table in tables)
    patient = owner_of(erasure)
    keys = patient if entry.category is None else patient + entry.category
    ranges: tuple[_Range, ...] = (
        (CATEGORY.prefix + keys, CATEGORY),
        (EPOCH.prefix + keys, EPOCH),
        (KEY_GRANT.prefix + keys, KEY_GRANT),
        (RECORD.prefix + patient, RECORD),
        (RECORD_VERSION.prefix + patient, RECORD_VERSION),
        (KEY_SPLIT.prefix + keys, KEY_SPLIT),
    )
    if entry.category is None:
        return (*ranges, (NOTE.prefix + patient, NOTE))
    return ranges


def _is_covered(
    state: EntryScanner, patient: bytes, entry: ErasureEntry, suffix: bytes, found: _Entry
) -> bool:
    """Returns True if the erasure `entry` covers `found`. In a category, it spares newer keys and
    their records. For a key, `suffix` is the end of its state key, starting with the author."""
    if isinstance(found, SourceEntry) and entry.records:
        return not set(entry.records).isdisjoint(found.records)
    if (category := entry.category) is None:
        return True
    if isinstance(found, SourceEntry):  # Its unmapped details could belong to any category.
        return found.stored_ms <= category_scope(scope_of(state, patient), category).erased_ms
    if isinstance(found, RecordEntry):
        is_in_category = found.content is not None and found.content.category == category
        is_begun = entry.status != "dividing"
        return is_in_category and (not is_begun or has_erased_key(state, patient, found))
    author, rest = suffix[:OWNER_BYTES], suffix[OWNER_BYTES:]
    epoch = found.epoch if isinstance(found, CategoryEntry) else int.from_bytes(rest[:_EPOCH_BYTES])
    return is_key_erased(state, patient, category, author, epoch)


def _hashes_of(key: bytes, found: _Entry) -> tuple[bytes, ...]:
    match found:
        case RecordEntry(content=content):
            return () if content is None else (content.ciphertext,)
        case KeyGrantEntry():
            shares = tuple(share.sealed for share in found.shares)
            return shares if found.sealed is None else (found.sealed, *shares)
        case SourceEntry():
            return () if found.ciphertext is None else (found.ciphertext,)
        case Split():
            return (found.sealed,)
        case NoteEntry():
            return (key[-_HASH_BYTES:],)
        case _:
            return (found.seals,)
