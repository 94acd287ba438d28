"""Tracks what one caller may search during a request, and what its results have left out."""

import hmac
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Self, TypeVar

from client.crypto.sealing import Random, seeded
from client.fhir_json import canonical
from gateway.core.errors import Locked, ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.bundles import Entry
from gateway.fhir.outcome import Issue
from gateway.index.record_index_view import View
from gateway.records.permissions import Permissions, Requester
from gateway.records.permitted_periods import GroupKey
from gateway.records.reading import Opened
from gateway.repository.caller import Caller
from gateway.repository.errors import to_problem
from gateway.repository.store import ResourceStore
from ledger.access.decision import EMERGENCY_PURPOSE
from ledger.identity.links import person_of
from ledger.schema.fields import RESEARCH
from ledger.state import StateReader

T = TypeVar("T")
UNSTORED_MAX: Final = 20
"""How many of the inbox's entries a warning names."""
Versions = Sequence[tuple[bytes, int | None]]
"""Pairs of a record ID and a version number, or None for the latest version."""
OTHER_AUTHORS: Final = Issue(
    "incomplete",
    "search.incomplete",
    "this list may lack permitted records that other authors wrote",
    ("http.request",),
    "search by each patient's id, or read their $everything without _since",
    "warning",
)


class OmittedRecords:
    """Collects the reasons why a search result may be incomplete, to report them as warnings.

    It lists the records that could not be read, for example because they are corrupt or their
    author's node is down. It also has these flags:

    - `undecided`: some consents have not been evaluated yet.
    - `unconfirmed`: the node may have missed the revocation of a consent.
    - `unopened`: the patient may have records that this gateway has not indexed.
    - `unfetched`: a poll or a list across patients may lack permitted records of other authors.
    - `withheld`: the caller may not read the records under one of a person's linked pseudonyms.
    - `lacks_emergency`: no open emergency covers such a pseudonym.
    - `changed`: earlier pages of the result are out of date.

    `unstored` has some of the inbox's entries about the patients.
    """

    def __init__(self) -> None:
        self.undecided = False
        self.unconfirmed = False
        self.unopened = False
        self.unfetched = False
        self.withheld = False
        self.lacks_emergency = False
        self.changed = False
        self.unstored: list[bytes] = []
        self._errors: dict[bytes, ReadError] = {}

    def __contains__(self, record: bytes) -> bool:
        return record in self._errors

    def keep_opened(
        self, outcomes: Iterable[tuple[bytes, Opened | ReadError]]
    ) -> dict[bytes, Opened]:
        """Returns the decrypted records among `outcomes`, which are (record ID, read result) pairs.
        Remembers the unavailable, corrupt or oversized ones, to warn about them."""
        opened = {}
        for record, outcome in outcomes:
            self._errors.pop(record, None)
            if isinstance(outcome, Opened):
                opened[record] = outcome
            elif isinstance(outcome, Unavailable | Unreadable | TooLarge):
                self._errors[record] = outcome
        return opened

    def raise_if_unavailable(self) -> None:
        """Raises `Unavailable` if an omitted record is only temporarily unavailable."""
        for error in self._errors.values():
            if isinstance(error, Unavailable):
                raise error

    def raise_if_unopened(self, records: Iterable[bytes]) -> None:
        """Raises the error of any omitted one of `records`, unless it is too large to search."""
        for record in records:
            error = self._errors.get(record)
            if error is not None and not isinstance(error, TooLarge):
                raise error

    def check_empty_list(self) -> None:
        """Like `raise_if_unavailable`, for a list without results. A key that was not granted only
        causes a warning, so that another member's outage does not take this one's lists away."""
        for error in self._errors.values():
            if isinstance(error, Unavailable) and not isinstance(error, Locked):
                raise error

    def warnings(self) -> Iterator[Issue]:
        """Yields one warning for each reason why records were omitted."""
        if self.undecided:
            text = (
                "some patients' records were not searched because their consents are not "
                "evaluated yet"
            )
            fix = "search again; if this persists, read by id and contact the operator"
            yield _incomplete(text, fix, "http.request")
        if self.unconfirmed:
            text = "records that need a consent were not searched because no quorum answered"
            fix = "search again later; if this persists, contact the operator"
            yield _incomplete(text, fix, "http.request")
        if self.unopened:
            text = "no known patient has these details, or some records were not searched"
            fix = "find the Patient first, then search by their id"
            yield _incomplete(text, fix, "http.query")
        if self.unfetched:
            yield OTHER_AUTHORS
        if self.withheld:
            text = "this person has records under a linked id that the reader may not see"
            fix = "ask the patient for access"
            if self.lacks_emergency:
                fix += ", or open an emergency for the id on their card"
            yield _incomplete(text, fix, "http.query")
        if self.changed:
            text = "the results changed while they were read, so these pages may lack a resource"
            fix = "start again from the first page"
            yield _incomplete(text, fix, "http._page")
        if self.unstored:
            text = f"at least {len(self.unstored)} write(s) about this patient were not stored"
            fix = "have a clinician open them in the web app's inbox, or with medlock inbox show"
            entries = tuple(self.unstored)
            yield replace(_incomplete(text, fix, "http.query"), inbox_entries=entries)
        causes = Counter(to_problem(error).issues[0] for error in self._errors.values())
        for cause, count in causes.items():
            text = f"at least {count} record(s) omitted: {cause.text}"
            yield replace(_incomplete(text, cause.fix, "http.request"), members=cause.members)


@dataclass(frozen=True, slots=True)
class Context:
    """One caller's access to `store`. It is the part of a `Repository` that its steps work with."""

    store: ResourceStore
    caller: Caller
    read_unlogged: Callable[[Versions], Awaitable[Sequence[Opened | ReadError]]] | None = None
    """The capability to compare a write with stored records without logging an access. It is only
    for a protocol whose responses cannot reveal their content."""
    token: bytes | None = None
    """During a write that depends on a lookup, the fencing token from before that lookup."""
    logged_groups: frozenset[GroupKey] | None = None
    omitted: OmittedRecords = field(default_factory=OmittedRecords)
    is_urgent: bool = False
    """True if this request's searches decide a conditional write. They get their own queue, so that
    they do not wait behind the caller's ordinary searches."""

    @property
    def requester(self) -> Requester:
        return self.caller.requester

    @property
    def searchable(self) -> frozenset[GroupKey] | None:
        """The records that may be searched, grouped by patient, category and author. A person may
        search none until an access is logged. For a service, None means all that it may read."""
        return self.logged_groups if self.caller.is_service else self.logged_groups or frozenset()

    async def read_stored(self, versions: Versions) -> Sequence[Opened | ReadError]:
        """Decrypts the stored `versions` that a write depends on. Without `read_unlogged`, this is
        authorized and logged like any other read."""
        if self.read_unlogged is not None:
            return await self.read_unlogged(versions)
        return await self.store.reader.versions(self.requester, versions)

    def reserving(self, reserve: Callable[[int], None]) -> Self:
        """Returns a copy of this context whose reads first pass their size to `reserve`."""
        requester = replace(self.requester, reserve=reserve)
        return replace(self, caller=replace(self.caller, requester=requester))

    def fresh(self) -> Self:
        """Returns a copy of this context that has not yet noted any unreadable records (`omitted`),
        so that one batch entry's warnings do not appear in another's."""
        return replace(self, omitted=OmittedRecords())

    async def in_thread(self, work: Callable[[], T]) -> T:
        return await self.store.chain.in_thread(work)

    async def in_search_thread(self, work: Callable[[], T]) -> T:
        """Runs a search in a worker thread. Each caller may use only a few threads at a time."""
        executor, caller = self.store.search_executor, self.requester.principal
        if self.is_urgent:
            return await executor.run(b"conditions " + caller, work, share=1)

        def if_wanted() -> T:
            self.requester.reserve(0)  # The caller may have left while the search waited its turn.
            return work()

        return await executor.run(caller, if_wanted)

    async def pseudonyms(self, patients: Collection[bytes]) -> tuple[bytes, ...]:
        """Returns all pseudonyms of the people in `patients`, as `linked` does. A rebuild of the
        index adds those people first."""
        await self.store.record_index.coverage.include(patients)

        def fetch() -> tuple[bytes, ...]:
            with self.store.reader.permissions_for(self.requester) as permissions:
                return self.linked(permissions, patients)

        return await self.in_thread(fetch) if patients else ()

    def linked(self, permissions: Permissions, patients: Iterable[bytes]) -> tuple[bytes, ...]:
        """Returns `patients` and the pseudonyms that are merged or joined with them. If records
        under a linked pseudonym are withheld, the response gets a warning. Blocking."""
        found: list[bytes] = []
        for patient in patients:
            ids = person_of(permissions.state, patient).ids
            if any(map(permissions.may_ask_about, ids)):
                for withheld in filter(permissions.withholds_linked, ids):
                    self.omitted.withheld = True
                    self.omitted.lacks_emergency |= not permissions.has_emergency(withheld)
                found += ids
            else:  # Even a warning would tell an app something about another person.
                found.append(patient)
        return tuple(dict.fromkeys(found))

    async def logged(self, patients: Collection[bytes]) -> Self:
        """Logs an access to the records of `patients`, and returns a context that can search them.
        Records whose access cannot be logged stay hidden and cause a warning in the response."""
        if not patients:
            return self
        ids = await self.pseudonyms(patients)
        if not self.is_urgent and await self.store.inbox.has_entries():
            await self.in_thread(partial(self._note_unstored, ids))
        groups, failed = await self.store.reader.log_search(
            self.requester, sorted(ids), self.store.record_index.inventory.covering
        )
        self.omitted.keep_opened(failed.items())
        if self.searchable is None and not failed:
            return self
        return replace(self, logged_groups=groups)

    def _note_unstored(self, patients: Iterable[bytes]) -> None:
        """Warns of the inbox's entries about those `patients` whose records the caller may see."""
        inbox, names = self.store.inbox, set[str]()
        with self.store.reader.permissions_for(self.requester) as permissions:
            for patient in patients:
                with suppress(ReadError):
                    if permissions.sees_any(patient):
                        names |= inbox.names.of_patient(patient)
        self.omitted.unstored = inbox.naming(names, UNSTORED_MAX)

    async def confirm_consents(self) -> None:
        """Checks that this node is up to date, before a search that logs no access. Logging one
        would make the ledger check the current consents. Without that check, a node that is behind
        could miss a revocation, so the search then omits all records that need a consent."""
        # Break-glass access must work without a quorum.
        if self.requester.purpose != EMERGENCY_PURPOSE and not self.omitted.unconfirmed:
            self.omitted.unconfirmed = not await self.store.chain.is_current()

    def missing(self, owner: bytes) -> tuple[bytes, ...]:
        """Returns the IDs of the records of `owner` that the caller may read and whose current
        version is not indexed. Raises `Unknown` if `owner` does not exist, `Erased` if they were
        erased, and `Denied` if the caller may read none of their records. Blocking."""
        with self.store.reader.permissions_for(self.requester) as permissions:
            return self.store.record_index.inventory.missing(permissions, owner)

    @contextmanager
    def view(self, *, logged_only: bool = True) -> Iterator[View]:
        """Opens the part of the record index that the caller may search. With `logged_only`, it is
        limited to `searchable`, the records for which this request has logged an access, unless
        that is None (only for a service). If the index does not reflect all consents yet, the
        response will include a warning. Blocking."""
        only = self.searchable if logged_only else None
        with self.store.record_index.view(self.requester, only) as view:
            self.omitted.undecided |= view.row_filter.incomplete
            # Research and apps need a consent even for this organization's own records.
            needs_consent = self.requester.purpose == RESEARCH or self.requester.is_app
            own = b"" if needs_consent else self.store.chain.owner
            yield view.written_by(own, with_public=True) if self.omitted.unconfirmed else view

    def random_for(self, entry: Entry, owner: bytes = b"") -> Random:
        """Returns the random number generator for the ids of what the bundle `entry` creates for
        the patient or organization `owner`. With an idempotency key, a retried request gets the
        same ids, so the ledger rejects the duplicates."""
        key = self.caller.idempotency_key
        if key is None:
            return self.store.chain.random
        position = None if entry.identity else entry.index
        parts = (self.requester.principal.hex(), key, position, owner.hex())
        named = ascii(parts).encode() + canonical(entry.identity or entry.resource)
        return seeded(hmac.digest(self.store.vault.derive_for_ids(b"repeats"), named, "sha256"))

    def may_read(self, record: bytes) -> bool:
        """Returns whether the caller is permitted to read the existing `record`. Blocking."""
        with self.store.reader.permissions_for(self.requester) as permissions:
            if permissions.hides(record):
                return False
            decision = permissions.decision(record)
        return decision is None or decision.permit

    def permissions(self, state: StateReader) -> Permissions:
        chain = self.store.chain
        return Permissions(state, self.requester, chain.member, chain.next_block_ms())

    def warnings(self) -> Iterator[Issue]:
        """Yields warnings that a list of results may be incomplete. Break-glass access always gets
        one, because warning only when records are hidden would reveal that they exist."""
        if self.requester.purpose == EMERGENCY_PURPOSE:
            text = "only part of the record was searched, so there may be more than these results"
            fix = "ask the patient, a relative or the patient's hospital"
            yield Issue("incomplete", "search.emergency", text, ("http.request",), fix, "warning")
        yield from self.omitted.warnings()


def _incomplete(text: str, fix: str, place: str) -> Issue:
    return Issue("incomplete", "search.incomplete", text, (place,), fix, "warning")
