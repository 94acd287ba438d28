"""Identifies the Flag by which a hospital tells others that its inbox has an entry about a patient.

The Flag is in the emergency summary. Its ID is derived, so readers can tell it without a key, and
its odd versions are active. `patient/entries.js` does the same in the browser.
"""

from collections.abc import Iterator
from typing import Final

from ledger.ids import RANDOM_BYTES, SUFFIX_BYTES, new_record_id
from ledger.schema.record import RecordEntry

_FLAG_MARK: Final = b"inboxflag"
FLAG_SUFFIXES: Final = tuple(_FLAG_MARK + bytes([number]) for number in range(0, 32, 2))
"""How the ID of an author's Flag for a patient ends. One that is erased gives way to the next. They
are two apart, because the ID after a record's stands for the copy of a Patient's details."""


def flag_ids(patient: bytes, author: bytes) -> Iterator[bytes]:
    """Yields the IDs that the Flag of `author` for `patient` takes, in order."""
    for suffix in FLAG_SUFFIXES:
        yield new_record_id(patient, suffix.rjust(RANDOM_BYTES, b"\0"), author)


def is_inbox_flag(record: bytes) -> bool:
    return record[-SUFFIX_BYTES:-1] == _FLAG_MARK


def is_raised(flag: RecordEntry) -> bool:
    """Returns whether this version of a Flag says that a message awaits a check."""
    return flag.version % 2 == 1 and not flag.retracted
