"""Formats of the store, and the conversions in place that lead from one to the next.

A conversion waits for a version of the rules. Until the members have activated that, the store
stays readable by the previous release, so an operator can go back to it (docs/adr/0048).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from storage import keyspace
from storage.errors import StoreTooNew, StoreTooOld
from storage.protocols import KeyValues


class Conversion(NamedTuple):
    """`batches` are the writes that convert a store. After a crash it is called again, on a store
    that has some of them. It runs once `rules_version` is active."""

    rules_version: int
    batches: Callable[[KeyValues], Iterable[Sequence[tuple[bytes, bytes | None]]]]


CONVERSIONS: Final[dict[int, Conversion]] = {}
"""By the format that they start from, from `keyspace.FORMAT_VERSION` on and without gaps."""


def check_format(found: int) -> None:
    """Raises a `StoreProblem` unless this release reads a store of this format."""
    newest = keyspace.FORMAT_VERSION + len(CONVERSIONS)
    if found > newest:
        cause = f"the store has format {found}, this release reads {newest}"
        raise StoreTooNew("store.too_new", cause)
    if found < keyspace.FORMAT_VERSION:
        raise StoreTooOld("store.too_old", "a development version of Medlock wrote this store")


def convert(pairs: KeyValues, rules_version: int) -> None:
    """Makes the conversions that are due while `rules_version` is active."""
    stored = pairs.get(keyspace.FORMAT)
    assert stored is not None, "an opened store has a format"
    found = stored[0]
    while found in CONVERSIONS and CONVERSIONS[found].rules_version <= rules_version:
        for batch in CONVERSIONS[found].batches(pairs):
            pairs.write_batch(batch)
        found += 1
        # Last, so that a conversion that was interrupted is taken up again.
        pairs.write_batch([(keyspace.FORMAT, bytes([found]))])
