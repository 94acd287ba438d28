"""A view of the record index, restricted to what one requester may see."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from copy import copy
from functools import cached_property
from typing import Final

from gateway.core.errors import Denied, Erased, TooLarge, Unknown
from gateway.database import Rows
from gateway.fhir.identity import to_owner
from gateway.fhir.search.index import History, Position, SearchResult
from gateway.fhir.search.query import Query
from gateway.index.coverage import Coverage, Stage
from gateway.index.reach import reach
from gateway.index.search.index import Index, IndexedRecord
from gateway.index.search.search import Compartment, Search
from gateway.index.search.statements import ReaderFilter, exists, one_of
from gateway.index.visibility import RowFilter, group_numbers
from gateway.records.permissions import Permissions, ReadPlan
from gateway.records.permitted_periods import GroupKey
from ledger import queries
from ledger.access.decision import EMERGENCY_PURPOSE, author_of
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES, owner_of

DETAILS_COPY: Final = "details$copy"
"""The name under which the code `true` is indexed for the copy of a Patient's details."""


class View:
    """Searches a snapshot of the record index with one requester's permissions. Use it from one
    thread. Methods raise `TooCostly` after the search time limit, and `NotIndexed` if a rebuild
    has not reached all that they could find.

    If `only` lists (owner, category, author) tuples, patients' records must match one of them.
    Records that organizations own are not affected.
    """

    def __init__(
        self,
        index: Index,
        rows: Rows,
        row_filter: RowFilter,
        permissions: Permissions,
        coverage: Coverage,
        tip_ms: int,
        only: Collection[GroupKey] | None = None,
    ) -> None:
        self.author: bytes | None = None
        self.with_public = False
        self.permissions = permissions
        self.state = permissions.state
        self._coverage = coverage
        self.row_filter = row_filter
        self._tip_ms = tip_ms
        self._index = index
        self._rows = rows
        self._only = permissions.searchable(only)

    def written_by(self, author: bytes | None, *, with_public: bool = False) -> View:
        """Returns a copy of this view that finds only the records that `author` wrote (None:
        anyone). With `with_public`, it also finds the records that belong to organizations, not
        patients."""
        view = copy(self)
        view.author, view.with_public = author, with_public
        return view

    def find(self, query: Query, position: Position | None = None) -> SearchResult:
        """Runs the FHIR search `query` on visible records. Returns the page at `position`."""
        self._require(query)
        found = self._search().find(query, position)
        if query.includes:
            self._require_targets((*found.matches, *found.included))
        return found

    def history(
        self,
        types: Collection[str],
        since_ms: int | None,
        count: int,
        position: Position | None = None,
    ) -> History:
        """Returns up to `count` visible versions of resources of `types`, newest first, for FHIR's
        `_history`. `since_ms` leaves out the versions written before that time. `position` says
        where the previous page ended."""
        self._coverage.require_stage(Stage.RECORDS)
        return self._search().history(types, since_ms, count, position)

    def owners(self, query: Query, limit: int, *, reported: bool = True) -> set[bytes]:
        """Returns up to `limit` owners of the visible records that match `query`. Records that
        patients wrote about themselves count only if `reported` is true."""
        self._require(query)
        return self._search().owners(query, limit, reported=reported)

    def referrers(self, fhir_id: str, author: bytes, limit: int) -> list[bytes]:
        """Returns up to `limit` visible records of `author` that refer to the record `fhir_id`.
        Given an owner's ID in hex, returns those with unindexed references to its records."""
        self._coverage.require_stage(Stage.RECORDS)
        found = self._rows.all(
            "SELECT r.record FROM terms t JOIN resource r ON r.id = t.id"  # noqa: S608
            f" WHERE t.key = ? AND r.author = ? AND {self._condition('t')} LIMIT ?",
            (self._index.keys.target(fhir_id), author, limit),
        )
        return [record for (record,) in found]

    def everything(
        self, owner: bytes, since_ms: int | None, types: Sequence[str]
    ) -> tuple[bytes, ...]:
        """Returns the IDs of the patient `owner`'s visible records for FHIR's `$everything`: those
        updated since `since_ms` whose resource type is in `types` (any, if it is empty)."""
        return self.compartment(Compartment((owner,), since_ms, types), 1 << 61).matches

    def compartment(
        self, wanted: Compartment, count: int, position: Position | None = None
    ) -> SearchResult:
        """Returns up to `count` visible records about one person (a FHIR compartment), after the
        page that ended at `position`. `wanted` has their pseudonyms and the search filters."""
        self._coverage.require(wanted.owners)
        return self._search().compartment(wanted, count, position)

    def visible_type(self, record: bytes) -> str | None:
        """Returns a record's type, or None unless a search can find it. Like a search, this accepts
        the version that the index keeps until it has the next one."""
        self._coverage.require([owner_of(record)])
        entry = queries.record(self.state, record)
        known = self._index.known(self._rows, [record]).get(record)
        if entry is None or entry.content is None or known is None or not known.searchable:
            return None
        group = GroupKey(owner_of(record), known.category, author_of(record, entry))
        if entry.content.category != known.category or not self._is_listed(group):
            return None
        return known.type if self.permissions.sees(*group, record) else None

    def lacks_any(self, records: Sequence[bytes]) -> bool:
        """Returns whether the requester may read one of `records` of which this view has no
        version. One that is indexed, but is not a FHIR resource, does not count."""
        indexed = self._index.known(self._rows, records)
        for record in records:
            with suppress(Denied, Erased, Unknown, TooLarge):  # The request was told of these.
                for plan in self.permissions.plans_of(owner_of(record), [record]):
                    if not self._has(plan, indexed.get(record)):
                        return True
        return False

    def _has(self, plan: ReadPlan, known: IndexedRecord | None) -> bool:
        if known is None or (known.version != plan.entry.version and not known.searchable):
            return False
        return self._is_listed(GroupKey(owner_of(plan.record), known.category, plan.author))

    def _is_listed(self, group: GroupKey) -> bool:
        return self._only is None or group in self._only or self._is_public(group)

    def _require(self, query: Query) -> None:
        """Checks that the index has every record that could decide the matches of `query`."""
        if not self._coverage.may_have_gaps:
            return
        self._coverage.require_stage(Stage.PATIENTS)
        if self._only is None:
            self._coverage.require(reach(query, self._search().owners))
        else:
            self._coverage.require(group.owner for group in self._only)

    def _require_targets(self, records: Sequence[bytes]) -> None:
        """Checks that the index has every record that `records` refer to."""
        if not self._coverage.may_have_gaps or self._only is not None:
            return
        owners: set[bytes | None] = set()
        for known in self._index.known(self._rows, records).values():
            for references in self._index.entry(self._rows, known.id).references.values():
                owners.update(to_owner(name) for _, name in references)
        self._coverage.require(filter(None, owners))

    def _is_public(self, group: GroupKey) -> bool:
        return queries.organization_of_owner(self.state, group.owner) is not None

    def _search(self) -> Search:
        def ids_of(owner: bytes) -> tuple[bytes, ...]:
            return person_of(self.state, owner).ids

        visible = ReaderFilter(self._condition, ids_of, self.author, self.with_public)
        return Search(self._index, self._rows, visible, self._tip_ms)

    def _condition(self, table: str) -> str:
        permitted = self.row_filter.condition(table)
        if self._omitted_copies is not None:
            copies = exists("terms dc", f"dc.id = {table}.id AND {self._omitted_copies}")
            permitted = f"({permitted}) AND NOT {copies}"
        if self._only is None:
            return permitted
        own = exists("resource own", f"own.id = {table}.id AND (own.public = 1 OR {self._listed})")
        return f"({permitted}) AND {own}"

    @cached_property
    def _omitted_copies(self) -> str | None:
        """Returns an SQL condition for the terms `dc` of the copies of Patients' details that the
        requester must not find, or None if the index has no copy."""
        key = self._index.keys.value("Patient", DETAILS_COPY, "true")
        if not self._index.has_term(self._rows, key):
            return None
        if self.permissions.purpose != EMERGENCY_PURPOSE:
            return f"dc.key = {key:d}"
        permitted = self._rows.all(
            "SELECT r.id, r.record FROM terms t JOIN resource r ON r.id = t.id"  # noqa: S608
            f" WHERE t.key = ? AND {self.row_filter.condition('t')}",
            (key,),
        )
        omitted = [number for number, record in permitted if self.permissions.omits(record)]
        return f"dc.key = {key:d} AND {one_of('dc.id', omitted)}" if omitted else None

    @cached_property
    def _listed(self) -> str:
        """Returns an SQL condition that limits a search to the (owner, category, author) tuples
        that this view was created with. The query must give the searched table the alias `own`."""
        numbers = one_of("og.id + 0", group_numbers(self._rows, self._only or ()))
        same = "og.category = own.category AND og.author = own.author"
        owner = f"og.owner = substr(own.record, 1, {OWNER_BYTES})"
        return exists("grp og", f"{owner} AND {same} AND {numbers}")
