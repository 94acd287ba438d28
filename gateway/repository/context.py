"""Tracks what one caller may search during a request."""

import hmac
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final, Self

from chain.exact_json import canonical
from client.crypto.sealing import Random, seeded
from gateway.core.errors import ReadError
from gateway.fhir.bundles import Entry
from gateway.fhir.outcome import Issue
from gateway.index.inbox import NAMED_MAX
from gateway.index.record_index_view import View
from gateway.records.decrypting import Opened
from gateway.records.inbox_flags import flagging_members
from gateway.records.permissions import Permissions, Requester
from gateway.records.permitted_periods import GroupKey
from gateway.repository.caller import Caller
from gateway.repository.errors import unsettled
from gateway.repository.omitted import OmittedRecords
from gateway.repository.other_patients import other_patients, unidentified_senders
from gateway.repository.store import ResourceStore
from gateway.repository.watch import Watch
from ledger.access.decision import EMERGENCY_PURPOSE
from ledger.identity.links import person_of
from ledger.schema.fields import RESEARCH
from ledger.state import StateReader

ATTEMPTS_MAX: Final = 3
"""The maximum number of times that a request is tried when consents or records change while it
runs."""
Versions = Sequence[tuple[bytes, int | None]]
"""Pairs of a record ID and a version number, or None for the latest version."""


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
    watch: Watch = field(default_factory=Watch)
    is_urgent: bool = False
    """True if this request's searches decide a conditional write. They get their own queue, so that
    they do not wait behind the caller's ordinary searches."""

    def __post_init__(self) -> None:
        if self.watch.since is None:
            self.watch.since = self.store.record_index.replacements.count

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
        return replace(self, omitted=OmittedRecords(), watch=Watch())

    async def settled[A](self, attempt: Callable[[], Awaitable[A | None]]) -> A:
        """Returns the answer of `attempt`, which fetches, searches and reads records.

        It starts over if `attempt` returns None, because a consent or a match changed under it, and
        in the end raises `Unavailable`. It also starts over if an update overtook the attempt, and
        in the end returns the answer with a warning.
        """
        changes = updates = 0
        while changes < ATTEMPTS_MAX:
            self.omitted.overtaken = False
            self.watch.since = self.store.record_index.replacements.count
            answer = await attempt()
            if answer is None:
                changes += 1
                continue
            updates += 1
            if not self.omitted.overtaken or updates == ATTEMPTS_MAX:
                return answer
        raise unsettled()

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        return await self.store.chain.in_thread(work)

    async def in_search_thread[T](self, work: Callable[[], T]) -> T:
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
            with self.store.reader.decider.permissions_for(self.requester) as permissions:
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
        self.watch.add(found)
        return tuple(dict.fromkeys(found))

    async def logged(self, patients: Collection[bytes]) -> Self:
        """Logs an access to the records of `patients`, and returns a context that can search them.
        Records whose access cannot be logged stay hidden and cause a warning in the response."""
        if not patients:
            return self
        await self.store.record_index.coverage.include(patients)
        has_entries = not self.is_urgent and await self.store.inbox.has_entries()
        if not self.is_urgent:
            await self.store.unidentified.wait()
        unidentified = self.store.unidentified.patients()

        def linked_and_checked() -> tuple[bytes, ...]:
            with self.store.reader.decider.permissions_for(self.requester) as permissions:
                ids = self.linked(permissions, patients)
                if not self.is_urgent:
                    self._note_flags(permissions, ids)
                    self._note_other_patients(permissions, ids, unidentified)
                if has_entries:
                    self._note_unstored(permissions, ids)
            return ids

        ids = await self.in_thread(linked_and_checked)
        groups, failed = await self.store.reader.log_search(
            self.requester, sorted(ids), self.store.record_index.inventory.covering
        )
        self.omitted.keep_opened(failed.items())
        if self.searchable is None and not failed:
            return self
        return replace(self, logged_groups=groups)

    def _note_flags(self, permissions: Permissions, patients: Iterable[bytes]) -> None:
        """Warns of the other members who have a message about one of `patients` in their inbox."""
        for patient in patients:
            self.omitted.flagging |= flagging_members(permissions, patient)
        self.omitted.flagging.discard(self.store.chain.member)

    def _note_other_patients(
        self, permissions: Permissions, patients: Collection[bytes], unidentified: Iterable[bytes]
    ) -> None:
        """Warns if one of `patients` may have another member's chart under an ID of its own."""
        if self.requester.purpose == EMERGENCY_PURPOSE:
            # A transfer covers only ordinary treatment, for which this reader can read too.
            treating = replace(self.requester, purpose="TREAT")
            chain = self.store.chain
            permissions = Permissions(
                permissions.state, treating, chain.member, chain.next_block_ms()
            )
        persons, omitted = self.store.persons, self.omitted
        omitted.other_patients |= other_patients(self.store.record_index, permissions, patients)
        omitted.unidentified |= unidentified_senders(persons, permissions, patients, unidentified)

    def _note_unstored(self, permissions: Permissions, patients: Iterable[bytes]) -> None:
        """Warns of the inbox's entries about those `patients` whose records the caller may see."""
        inbox, names = self.store.inbox, set[str]()
        for patient in patients:
            with suppress(ReadError):
                if permissions.sees_any(patient):
                    names |= inbox.names.of_patient(patient)
        self.omitted.unstored = inbox.naming(names, NAMED_MAX)
        self.omitted.lost = inbox.about_anyone() if names else []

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
        self.watch.add([owner])
        with self.store.reader.decider.permissions_for(self.requester) as permissions:
            return self.store.record_index.inventory.missing(permissions, owner)

    @contextmanager
    def view(self, *, logged_only: bool = True) -> Iterator[View]:
        """Opens the part of the record index that the caller may search. With `logged_only`, it is
        limited to `searchable`, the records for which this request has logged an access, unless
        that is None (only for a service). The response will include a warning if the index does not
        reflect all consents yet, or if an update has overtaken the request. Blocking."""
        only = self.searchable if logged_only else None
        with self.store.record_index.view(self.requester, only) as view:
            self.omitted.undecided |= view.row_filter.incomplete
            # Research and apps need a consent even for this organization's own records.
            needs_consent = self.requester.purpose == RESEARCH or self.requester.is_app
            own = b"" if needs_consent else self.store.chain.owner
            yield view.written_by(own, with_public=True) if self.omitted.unconfirmed else view
            # This comes last, because a search can add the patients whom it finds to the watch.
            replacements = self.store.record_index.replacements
            self.omitted.overtaken |= self.watch.is_overtaken(view, replacements)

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
        with self.store.reader.decider.permissions_for(self.requester) as permissions:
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
