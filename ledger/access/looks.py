"""The one rule for what counts as one look at a person's records.

Opening a chart logs several entries: one for each category, author and linked ID, and more for
repeated reads. A look is all that one reader reads about one person for one purpose, until they
pause for five minutes.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ledger.identity.links import person_of
from ledger.ids import logged_ms, owner_of
from ledger.schema.consent import ACCESS, AccessEntry
from ledger.schema.table import time_bytes
from ledger.state import StateReader, decoded

PAUSE_MS: Final = 5 * 60_000
EXAMINED_MAX: Final = 256
"""How many earlier entries of each ID are searched. In a denser log, a look may count twice."""


def earlier_in_look(
    state: StateReader, access: bytes, entry: AccessEntry, from_ms: int = 0
) -> Iterator[tuple[bytes, AccessEntry]]:
    """Yields (id, entry) for recent entries of the look that `access` continues, and nothing if it
    begins one. Entries before `from_ms` are ignored, so a look counts in each period it touches."""
    view = decoded(state)
    first = entry.deferred and entry.deferred.repeats
    if first and logged_ms(first) >= from_ms and (repeated := ACCESS.get(view, first)):
        yield first, repeated
    start = time_bytes(max(logged_ms(access) - PAUSE_MS, from_ms))
    for patient in person_of(view, owner_of(access)).ids:
        prefix = ACCESS.prefix + patient
        for key, _ in islice(view.scan(prefix, prefix + start), EXAMINED_MAX):
            other = key.removeprefix(ACCESS.prefix)
            if (logged_ms(other), other) >= (logged_ms(access), access):
                break
            earlier = view.read(key, ACCESS)
            assert earlier is not None, "a scanned access is missing from the state"
            is_near = abs(_read_ms(access, entry) - _read_ms(other, earlier)) < PAUSE_MS
            if is_near and _reading(earlier) == _reading(entry):
                yield other, earlier


def _reading(entry: AccessEntry) -> tuple[object, ...]:
    """Returns who read and why. Merely finding a person differs from reading their records."""
    return entry.actor, entry.user, entry.purpose, entry.basis in {"discovery", "lookup"}


def _read_ms(access: bytes, entry: AccessEntry) -> int:
    return logged_ms(access) if entry.deferred is None else entry.deferred.accessed_ms
