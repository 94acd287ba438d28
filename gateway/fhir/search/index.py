"""The input and result types of the search index, which is in `gateway.index.search`."""

from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from gateway.fhir.search.entry import Entry
from ledger.ids import OWNER_BYTES

INCLUDED_MAX: Final = 1_000
"""The maximum number of resources that `_include` and `_revinclude` add to one page of results."""

Group: TypeAlias = tuple[bytes, bytes, bytes]
"""Identifies records that share their permissions: (owner, category, author), 16 bytes each."""


@dataclass(frozen=True, slots=True, repr=False)
class SearchItem:
    """A record to index. `entry` is its index entry, or None if the record is not FHIR.

    `id` is the FHIR id if it differs from the record id in hex, as for a Consent built from the
    ledger. `updated_ms` is the block time of this version. `public` means that the owner is an
    organization, and `moved` that a separation copied this version from an older one. `size` is the
    content's length in bytes without padding, and `created_ms` the time of version 1, if known.
    """

    record: bytes
    version: int
    category: bytes
    author: bytes
    updated_ms: int
    entry: Entry | None
    id: str | None = None
    public: bool = False
    moved: bool = False
    size: int | None = None
    created_ms: int | None = None

    @property
    def group(self) -> Group:
        return self.record[:OWNER_BYTES], self.category, self.author


class Position(NamedTuple):
    """Where a search resumes. The previous page ended with record `after`, written at `after_ms`.
    If that record no longer matches, a sorted search skips `offset` matches instead. Versions newer
    than `bound_ms` are ignored unless they were moved, so that pages stay consistent.

    `checksum` detects results that change between pages. It is the sum of the timestamps of all
    matches (only of earlier pages, when listing one patient's records). If there are too many to
    sum, the search instead looks for changes after `stamp`, the latest stamp at the previous page.
    """

    bound_ms: int
    offset: int
    after: bytes
    after_ms: int = 0
    checksum: int = 0
    stamp: int = 0


@dataclass(frozen=True, slots=True)
class SearchResult:
    """One page of records. `total` counts all visible matches, or is None if they were not counted.
    `truncated` means that there were too many included resources to return, and `changed` that the
    pages may lack a match, because of a change since the first page. `partly_indexed` means that
    the result may depend on values of a resource that has too many to index."""

    matches: tuple[bytes, ...]
    total: int | None
    included: tuple[bytes, ...] = ()
    truncated: bool = False
    next: Position | None = None
    changed: bool = False
    partly_indexed: bool = False

    @property
    def at_least(self) -> int:
        """A lower bound on the number of matches: the total if known, or else this page's size."""
        return len(self.matches) if self.total is None else self.total


class Version(NamedTuple):
    """One version of a record in a history listing. Deleting a record also creates a version."""

    record: bytes
    version: int
    type: str
    deleted: bool


class History(NamedTuple):
    """One page of record versions, newest first. `changed` warns that earlier pages may be missing
    a version, because the index has changed since they were returned."""

    versions: tuple[Version, ...]
    next: Position | None
    changed: bool
