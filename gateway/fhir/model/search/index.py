"""What goes into the search index and what comes out of it. `gateway.fhir.index` keeps it."""

from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from ledger.ids import OWNER_BYTES

INCLUDED_MAX: Final = 1_000
"""Included resources on one page."""

Group: TypeAlias = tuple[bytes, bytes, bytes]
"""The unit of a decision: owner, category and author, 16 bytes each."""


@dataclass(frozen=True, slots=True, repr=False)
class SearchItem:
    """One record to be found: `record` begins with its owner. `entry` is an encoded `Entry`, or
    None for a record that is not a FHIR resource.

    `id` is its FHIR id where that is not the record in hex, as for what the ledger itself keeps.
    `updated_ms` is the time of the block with this version. `public`: the owner is an organization.
    """

    record: bytes
    version: int
    category: bytes
    author: bytes
    updated_ms: int
    entry: bytes | None
    id: str | None = None
    public: bool = False

    @property
    def group(self) -> Group:
        """Owner, category and author."""
        return self.record[:OWNER_BYTES], self.category, self.author


class Position(NamedTuple):
    """Where the next page begins: after the version of the record `after` that was written at
    `after_ms`. It was match number `offset`, which counts in a sorted search if it is gone.

    Only versions up to `bound_ms` are counted, so that pages are consistent.
    """

    bound_ms: int
    offset: int
    after: bytes
    after_ms: int = 0


@dataclass(frozen=True, slots=True)
class SearchResult:
    """One page of records. `total` counts every visible match, and is None if they were not
    counted; `truncated`: there were more included resources than `INCLUDED_MAX`."""

    matches: tuple[bytes, ...]
    total: int | None
    included: tuple[bytes, ...] = ()
    truncated: bool = False
    next: Position | None = None

    @property
    def at_least(self) -> int:
        """The total, or without one the matches on this page."""
        return len(self.matches) if self.total is None else self.total


class Version(NamedTuple):
    """One version of a record, which may be its deletion."""

    record: bytes
    version: int
    type: str
    deleted: bool


class History(NamedTuple):
    """One page of versions, the newest first."""

    versions: tuple[Version, ...]
    next: Position | None
