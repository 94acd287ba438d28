"""A view of the record index, restricted to what one requester may see."""

from collections.abc import Iterable, Sequence
from functools import partial

from gateway.database import Rows
from gateway.fhir.index.index import Index, IndexedRecord
from gateway.fhir.index.search import Search
from gateway.fhir.index.statements import ReaderFilter
from gateway.fhir.model.search.index import History, Position, SearchResult
from gateway.fhir.model.search.query import Query
from gateway.records.permissions import Permissions
from gateway.records.visibility import RowFilter
from ledger import queries
from ledger.access.decision import author_of
from ledger.identity.persons import same_person
from ledger.ids import owner_of
from ledger.state import DecodedState


class View:
    """Searches a snapshot of the record index with one requester's permissions. Use it from one
    thread. Methods raise `TooCostly` after the search time limit."""

    def __init__(
        self,
        index: Index,
        rows: Rows,
        row_filter: RowFilter,
        state: DecodedState,
        permissions: Permissions,
    ) -> None:
        self.permissions = permissions
        self.state = state
        self.row_filter = row_filter
        self._index = index
        self._rows = rows
        self._known: dict[bytes, IndexedRecord] = {}

    def find(
        self, query: Query, position: Position | None = None, *, patients: bool = True
    ) -> SearchResult:
        """Returns a page of visible `query` results, starting at the pagination cursor `position`.
        If `patients` is false, only records owned by organizations are searched."""
        return self._search(patients=patients).find(query, position)

    def history(
        self,
        types: Iterable[str],
        since_ms: int | None,
        count: int,
        position: Position | None = None,
        *,
        patients: bool = True,
    ) -> History:
        """Returns a page of the visible FHIR version history of the resource types `types`."""
        return self._search(patients=patients).history(types, since_ms, count, position)

    def owners(self, query: Query, limit: int) -> set[bytes]:
        """Returns up to `limit` owners of the visible records that match `query`."""
        return self._search().owners(query, limit)

    def is_organization(self, owner: bytes) -> bool:
        """Returns whether `owner` is an organization, whose records are not about a patient."""
        return queries.organization_of_owner(self.state, owner) is not None

    def everything(
        self, owner: bytes, since_ms: int | None, types: Sequence[str]
    ) -> tuple[bytes, ...]:
        """Returns the visible records in the FHIR compartment of the patient `owner`."""
        records = self._search().compartment(owner, since_ms, types)
        # Prefetch the entries, because callers look up the type of each record next.
        self._known |= self._index.known(self._rows, records)
        return records

    def missing(self, owner: bytes) -> tuple[bytes, ...]:
        """Returns the visible records of `owner` whose current version is not indexed.

        Raises `Unknown`, or `Denied` if there are records but none is visible to the requester.
        """
        current = {plan.record: plan.entry.version for plan in self.permissions.plans_of(owner)}
        known = self._index.known(self._rows, list(current))
        return tuple(
            record
            for record, version in current.items()
            if record not in known or known[record].version != version
        )

    def visible_type(self, record: bytes) -> str | None:
        """Returns a record's type, or None unless its current version is indexed and visible."""
        entry = queries.record(self.state, record)
        known = self._known.get(record) or self._index.known(self._rows, [record]).get(record)
        if entry is None or known is None or not known.searchable or known.version != entry.version:
            return None
        author = author_of(record, entry)
        seen = self.permissions.sees(owner_of(record), known.category, author, record)
        return known.type if seen else None

    def _search(self, *, patients: bool = True) -> Search:
        visible = ReaderFilter(
            self.row_filter.condition, partial(same_person, self.state), patients
        )
        return Search(self._index, self._rows, visible)
