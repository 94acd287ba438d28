"""Store format versions and the in-place conversions between them.

Each conversion runs only once the members have activated a given rules version. Until then, the
previous software version can still read the store, so an operator can roll back (docs/adr/0048).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from storage import keyspace
from storage.errors import StoreTooNew, StoreTooOld
from storage.protocols import KeyValues


class Conversion(NamedTuple):
    """An upgrade of the store's format that runs when `rules_version` is active. `batches` yields
    the writes, and must handle a partly converted store because a crash restarts the upgrade."""

    rules_version: int
    batches: Callable[[KeyValues], Iterable[Sequence[tuple[bytes, bytes | None]]]]


CONVERSIONS: Final[dict[int, Conversion]] = {}
"""The store format conversions, by the format that each starts from."""


def check_format(found: int) -> None:
    """Raises `StoreTooNew` or `StoreTooOld` unless this software can read format `found`."""
    newest = keyspace.FORMAT_VERSION + len(CONVERSIONS)
    if found > newest:
        cause = f"the store has format {found}, but this software reads only up to {newest}"
        raise StoreTooNew("store.too_new", cause)
    if found < keyspace.FORMAT_VERSION:
        cause = f"the store has format {found}, which this software no longer reads"
        raise StoreTooOld("store.too_old", cause)


def convert(pairs: KeyValues, rules_version: int) -> None:
    """Upgrades the database `pairs` to the newest store format that `rules_version` allows."""
    stored = pairs.get(keyspace.FORMAT)
    assert stored is not None, "the store's format version is missing"
    found = stored[0]
    while found in CONVERSIONS and CONVERSIONS[found].rules_version <= rules_version:
        for batch in CONVERSIONS[found].batches(pairs):
            pairs.write_batch(batch)
        found += 1
        # Write the format last, so that an interrupted conversion is resumed.
        pairs.write_batch([(keyspace.FORMAT, bytes([found]))])
