"""Proposes merges, separations and joins of patients, and moves records once they take effect.

The ledger decides when a change takes effect (`ledger.identity.changes`). The records that a
separation lists are then copied to the other person's pseudonym, with all versions, and the
originals are erased. Choosing and moving them are both logged reads by the proposer. New IDs are
derived from the old ones, so references stay valid even if a move is interrupted.

A move takes as many bounded steps as it needs. A record stays in use under its old ID, and its copy
stays hidden, until the step that copies its last version. Merges and joins move nothing.
"""

import hmac
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, pairwise
from typing import Final, NamedTuple, TypeAlias

from chain.errors import Kind, MedlockError, Rejected
from chain.exact_json import Value
from gateway.core.chain import Chain, NoQuorum
from gateway.core.contents import WHOLE_BYTES_MAX
from gateway.core.errors import Denied, TooLarge, Unavailable
from gateway.core.follower import FollowedBlock
from gateway.core.locks import TimedSemaphore
from gateway.fhir.demographics import proof_of, unproven
from gateway.fhir.identity import instant
from gateway.fhir.separation import (
    StoredRecord,
    resource_in,
    separate_records,
    with_new_ids,
    with_new_subject,
)
from gateway.keys.rights import IDENTITY_ACTIONS, changes_in
from gateway.keys.vault import Vault
from gateway.patients.known_patients import AnotherPerson
from gateway.patients.persons import Persons
from gateway.records.decrypting import Opened
from gateway.records.emergency_details import copy_id, copy_of, is_derived, original_of
from gateway.records.permissions import Requester
from gateway.records.reading import AuditedReader
from gateway.records.writing import Destination, Draft, RecordWriter
from ledger import queries
from ledger.access.decision import Actor
from ledger.access.task_queries import identity_changes
from ledger.actions import Action
from ledger.identity.changes import check_join
from ledger.identity.links import counterpart, person_of
from ledger.identity.persons import (
    are_separated,
)
from ledger.identity.proxies import check_registered
from ledger.ids import SUFFIX_BYTES, new_record_id, owner_of
from ledger.records.legal_holds import is_held
from ledger.records.moves import is_unfinished_copy
from ledger.records.scopes import is_record_erased
from ledger.schema.identity_change import (
    CORRECTIONS_MAX,
    IDENTITY_CHANGE,
    ChangeKind,
    IdentityChangeEntry,
    PatientJoin,
    Signer,
)
from ledger.schema.person import (
    MOVE_VERSIONS_MAX,
    MOVED,
    MOVED_RECORDS_MAX,
    PatientMerge,
    PatientSeparate,
    RecordMove,
)
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import decoded
from ledger.succession import acting_for
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
IDS_KEY: Final = b"moved"
RECORDS_MAX: Final = 65_536
"""The maximum number of records of one pseudonym that a separation examines, which limits its
memory. Any further records stay where they are, and are reported as unclear."""
_CHUNK_VERSIONS: Final = MOVE_VERSIONS_MAX
"""The maximum number of record versions that are read or copied in one step."""

_Contents: TypeAlias = dict[tuple[bytes, int], Opened]


class MergePending(Exception):  # noqa: N818 - what it is
    """Raised if another proposal to merge the same two patients has yet to be decided."""


class JoinTooEarly(MedlockError):  # noqa: N818 - what it is
    """The ledger's rejection of a join to a card with provisional keys, with the time to retry."""

    code, kind, field = "patient.join_not_permitted", Kind.REJECTED, "into"
    cause = "the first keys on the patient's card are still in their waiting period"


class Separation(NamedTuple):
    """A proposal to separate two people who share a pseudonym. The second pseudonym, `other`, gets
    the `moved` records. `unclear` records were not attributed to either person, and stay."""

    change: bytes
    other: bytes
    moved: tuple[bytes, ...]
    unclear: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, repr=False)
class _Record:
    id: bytes
    versions: tuple[RecordEntry, ...]

    @property
    def retracted(self) -> bool:
        return self.versions[-1].retracted

    def sealed(self) -> list[tuple[bytes, int]]:
        """Returns (record ID, version number) for each version that is not a retraction."""
        return [(self.id, version.version) for version in self.versions if not version.retracted]


class _Move(NamedTuple):
    """A completed separation. `actor` proposed it. `ids` maps the old IDs of records and of the
    patient to new ones, for all separations between the same two people. `subject` is the Patient
    or pseudonym that the records are about once they have moved."""

    change: bytes
    actor: bytes
    ids: Mapping[bytes, bytes]
    subject: bytes


class PatientRepairs:
    """Proposes merges, separations and joins on behalf of staff. It is also the block consumer that
    moves records to their new pseudonym.

    A repeated proposal returns the existing identity change. Each proposal therefore takes the
    `token` that `Fence.token` returned before the caller's first lookup.
    """

    name = "moves"
    kinds: frozenset[type[Action]] = IDENTITY_ACTIONS

    def __init__(
        self,
        chain: Chain,
        vault: Vault,
        persons: Persons,
        reader: AuditedReader,
        writer: RecordWriter,
        type_of: Callable[[bytes], str | None],
    ) -> None:
        self._chain = chain
        self._vault = vault
        self._persons = persons
        self._reader = reader
        self._writer = writer
        self._type_of = type_of
        self._proposing = TimedSemaphore()
        self._moving = TimedSemaphore()

    async def merge(self, patient: bytes, into: bytes, actor: bytes | None, token: bytes) -> bytes:
        """Proposes to merge `patient` into `into`, and returns the ID of the identity change.
        `actor` is None for an admission feed. Raises `MergePending`, `Rejected`, `NoQuorum` or
        `Busy`."""

        def find() -> bytes | None:
            if actor is None:
                return self._feeds_merge(patient, into)
            repeated = self._undecided("merge", patient, into, actor)
            if not repeated and (
                self._is_merging(patient, into) or self._is_merging(into, patient)
            ):
                raise MergePending
            return repeated

        async with self._proposing:
            if change := await self._chain.in_thread(find):
                return change
            proposal = PatientMerge(self._chain.builder().new_case(patient), actor, into)
            await self._writer.write([], lambda draft: draft.builder.add(proposal), token=token)
        return proposal.change

    def _is_merging(self, patient: bytes, into: bytes) -> bool:
        return any(
            entry.patients[1] == into and entry.status in {"proposed", "waiting"}
            for _, entry in self._changes(patient, "merge")
        )

    def _feeds_merge(self, patient: bytes, into: bytes) -> bytes | None:
        """Returns the ID of the merge that an admission feed would only repeat, if any."""
        state = decoded(self._chain.state)
        person = person_of(state, patient)
        for link in person.links(patient, "replaced-by"):
            if into in person.merged(patient):
                return link.change
        if not are_separated(state, patient, into):
            for change, entry in self._changes(patient, "merge"):
                is_feeds = entry.proposer.principal == self._chain.wallet.principal
                if is_feeds and entry.patients[1] == into:
                    return change
        return None

    def _undecided(
        self, kind: ChangeKind, patient: bytes, into: bytes, actor: bytes
    ) -> bytes | None:
        """Returns the ID of the same proposal by `actor`, if one has yet to take effect."""
        for change, entry in self._changes(patient, kind):
            is_same = (entry.proposer.principal, entry.patients[1]) == (actor, into)
            if is_same and entry.status in {"proposed", "waiting"}:
                return change
        return None

    async def join(self, patient: bytes, into: bytes, actor: bytes, token: bytes) -> bytes:
        """Proposes to link this hospital's pseudonym `patient` to `into`, the same person's
        pseudonym from another hospital. Returns the ID of the identity change.

        Raises `AnotherPerson` if the two hospitals' Patient records do not match, or `ReadError` if
        the proposer, `actor`, cannot read the records. Can also raise `JoinTooEarly`, `Rejected`,
        `NoQuorum` or `Busy`.
        """
        in_thread, member = self._chain.in_thread, self._chain.member
        now_ms = self._chain.next_block_ms()

        def find() -> tuple[list[_Record], list[_Record]]:
            state = decoded(self._chain.state)
            try:
                check_join(state, Actor(actor, member), patient, into, now_ms)
            except Rejected as rejected:
                if rejected.code == JoinTooEarly.code:
                    self._check_waiting_period(into)
                raise
            # Any hospital can write a Patient, so trust only the hospital that issued the card.
            home = check_registered(state, into, "into").organization
            theirs = self._records(into, {home, acting_for(state, home) or home})
            ours = [
                record
                for merged in person_of(state, patient).merged(patient)
                for record in self._records(merged)
            ]
            return ours, [record for record in theirs if not record.retracted]

        ours, theirs = await in_thread(find)
        own = [pair async for part in self._patients(actor, ours, required=True) for pair in part]
        found = await anext(self._patients(actor, theirs, required=False), None)
        card = [resource for _, resource in found or ()]
        current = [
            resource
            for record, resource in own
            if owner_of(record.id) == patient and not record.retracted
        ]
        for resource in current or [{}]:
            differing = [unproven(resource, other, now_ms) for other in card or [{}]]
            if all(differing):
                raise AnotherPerson(min(differing, key=len))
        async with self._proposing:
            if change := await in_thread(lambda: self._undecided("join", patient, into, actor)):
                return change
            corrections = await self._corrections(actor, [record for record, _ in own])
            change = self._chain.builder().new_case(patient)
            proposal = PatientJoin(change, actor, into, corrections)
            await self._writer.write([], lambda draft: draft.builder.add(proposal), token=token)
        return change

    def _check_waiting_period(self, card: bytes) -> None:
        """Raises `JoinTooEarly` if the first keys of the pseudonym `card` are provisional."""
        for _, entry in self._changes(card, "first_keys"):
            if entry.status == "waiting":
                due = instant(entry.due_ms)
                raise JoinTooEarly(
                    fix=f"propose the join again after {due}, with the patient's permission to read"
                )

    async def _patients(
        self, actor: bytes, records: Sequence[_Record], *, required: bool
    ) -> AsyncIterator[list[tuple[_Record, dict[str, Value]]]]:
        """Reads `records` on behalf of `actor`, oldest first, and yields the Patient resources
        among them in batches. Records that are known to have another type, or are too large to be
        a Patient, are skipped. So are those that `actor` may not read, unless `required` is true.
        Raises `ReadError`."""
        in_thread = self._chain.in_thread
        waiting = await in_thread(
            lambda: [record for record in records if self._type_of(record.id) in {"Patient", None}]
        )
        waiting.sort(key=lambda record: record.versions[0].timestamp_ms)
        while waiting:
            entries = [record.versions[-1] for record in waiting[:_CHUNK_VERSIONS]]
            count = await in_thread(partial(self._reader.decider.count_fitting, entries))
            chunk, waiting = waiting[:count], waiting[count:]
            ids = {record.id: record for record in chunk}
            last = [record.sealed()[-1] for record in chunk]
            opened = await self._read(actor, last, ids if required else (), skips_large=True)
            if found := await in_thread(partial(_patients_in, opened.values())):
                yield [(ids[record], resource) for record, resource in found]

    async def _corrections(self, actor: bytes, patients: Sequence[_Record]) -> tuple[Signer, ...]:
        """Returns who changed a name or birth date in the Patient records `patients`, and when.
        Their versions are read on behalf of `actor`."""
        opened = await self._read(
            actor, [version for record in patients for version in record.sealed()]
        )
        versions = sorted(
            opened.values(), key=lambda version: (version.entry.timestamp_ms, version.entry.version)
        )
        return tuple(
            Signer(after.entry.actor, after.entry.timestamp_ms)
            for before, after in pairwise(versions)
            if proof_of(resource_in(before.content)) != proof_of(resource_in(after.content))
        )[-CORRECTIONS_MAX:]

    async def separate(
        self,
        patient: bytes,
        other: bytes | None,
        chosen: Collection[bytes],
        actor: bytes,
        token: bytes,
    ) -> Separation:
        """Proposes, on behalf of `actor`, to move the `chosen` records and related ones from the
        pseudonym `patient` to `other`, or to a new patient if `other` is None.

        If there are too many records for one identity change, it proposes several. Raises
        `Rejected`, `NoQuorum`, `Busy` or `ReadError`.
        """
        records = await self._chain.in_thread(lambda: self._records(patient)) if chosen else []
        named = set(chosen)
        # Patient records come next, because the other records are assigned by referring to them.
        patients = dict(await self._chain.in_thread(lambda: self._persons.patients_of(patient)))
        records.sort(key=lambda record: (record.id not in named, record.id not in patients))
        records, unexamined = records[:RECORDS_MAX], records[RECORDS_MAX:]
        if not named <= {record.id for record in records}:
            raise Rejected("record.unknown", "records")
        if chosen:
            await self._chain.in_thread(lambda: self._check_not_held(patient))
        opened = await self._read(actor, [record.sealed()[-1] for record in records], chosen)
        first = {record.id: record.versions[0].transaction for record in records}
        stored = (
            StoredRecord(record, first[record], resource_in(opened[record, version].content))
            for record, version in opened
        )
        division = await self._chain.in_thread(lambda: separate_records([*stored], chosen))
        moved = await self._chain.in_thread(lambda: sorted(self._with_copies(division.moved)))
        changes = []
        async with self._proposing:
            for start in range(0, len(moved) or 1, MOVED_RECORDS_MAX):
                part = tuple(moved[start : start + MOVED_RECORDS_MAX])
                change, other = await self._propose(patient, other, part, actor, token)
                changes.append(change)
        assert other is not None, "a proposed separation names the other patient"
        if not patients.keys().isdisjoint(moved):
            # `Doubts` lists what is written after the proposal, but not during the selection.
            seen = {record.id for record in (*records, *unexamined)}
            current = await self._chain.in_thread(lambda: self._records(patient))
            unexamined += [record for record in current if record.id not in seen]
        unclear = (*division.unclear, *(record.id for record in unexamined))
        return Separation(changes[0], other, division.moved, unclear)

    async def _propose(
        self,
        patient: bytes,
        other: bytes | None,
        records: tuple[bytes, ...],
        actor: bytes,
        token: bytes,
    ) -> tuple[bytes, bytes]:
        """Proposes a separation that moves `records` to `other`, or to a new patient if that is
        None. Returns the IDs of the identity change and of that patient. If the same proposal is
        already pending, returns its IDs instead."""
        for change, entry in await self._chain.in_thread(
            lambda: self._changes(patient, "separation")
        ):
            is_same = (entry.proposer.principal, entry.records) == (actor, records)
            if is_same and entry.status == "proposed" and other in {None, entry.patients[1]}:
                return change, entry.patients[1]
        new = [self._writer.new_patient()] if other is None else []
        change = self._chain.builder().new_case(patient)
        proposal = PatientSeparate(change, actor, other or new[0].principal, records)
        await self._writer.write(
            [], lambda draft: draft.builder.add(proposal), patients=new, token=token
        )
        return change, proposal.other

    def wants(self, block: FollowedBlock) -> bool:
        return any(type(applied.action) in IDENTITY_ACTIONS for applied in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Moves the records of each completed separation that `block` affects."""
        in_thread, state = self._chain.in_thread, decoded(self._chain.state)
        for change in await in_thread(lambda: sorted({*changes_in(state, block)})):
            entry = IDENTITY_CHANGE.get(state, change)
            if entry is None or not self._moves_records(entry):
                continue
            move = await in_thread(partial(self._move_for, change, entry))
            records = await in_thread(partial(self._in_order, entry))
            # Long histories go ahead, so that a feed never waits for more than a last step.
            for record in records:
                await self._copy_history(move, record)
            await self._move(move, records)
            for record in records:
                await self._erase_rest(change, record, move.ids[record])

    async def move_now(self, records: Collection[bytes], to: bytes) -> list[bytes]:
        """Moves those of `records` that a completed separation assigns to the pseudonym `to`, ahead
        of their turn, so that a feed can update them. Returns the old IDs of the moved records.
        Raises `Rejected`, `NoQuorum`, `Busy` or `ReadError`."""
        in_thread = self._chain.in_thread
        for patient in set(map(owner_of, records)):
            for change, entry in await in_thread(partial(self._changes, patient, "separation")):
                wanted = await in_thread(partial(self._with_copies, records))
                listed = [record for record in wanted if record in entry.records]
                if listed and entry.patients[1] == to and self._moves_records(entry):
                    await self._move(
                        await in_thread(partial(self._move_for, change, entry)), listed
                    )
        return [
            record for record in records if is_record_erased(decoded(self._chain.state), record)
        ]

    def _with_copies(self, records: Collection[bytes]) -> list[bytes]:
        """Returns `records`, and the emergency summary's copies of the Patients among them."""
        state, author = decoded(self._chain.state), self._chain.owner
        return [*records, *filter(None, (copy_of(state, record, author) for record in records))]

    def _moves_records(self, entry: IdentityChangeEntry) -> bool:
        is_own = entry.organization == self._chain.member
        return is_own and entry.status == "completed" and bool(entry.records)

    def _move_for(self, change: bytes, entry: IdentityChangeEntry) -> _Move:
        patient, other = entry.patients[:2]
        ids = {
            record: self._moved_id(record, other)
            for _, change in self._changes(patient, "separation")
            if change.patients[1] == other and change.status != "withdrawn"
            for record in change.records
        }
        theirs = [record for record, _ in self._persons.patients_of(other)]
        subject = theirs[0] if len(theirs) == 1 else other
        return _Move(change, entry.proposer.principal, ids | {patient: other}, subject)

    def _in_order(self, entry: IdentityChangeEntry) -> list[bytes]:
        """Returns the records of a separation with the Patients first, so that new data for their
        numbers reaches the right person while the rest is moving."""
        patients = self._with_copies(dict(self._persons.patients_of(entry.patients[0])))
        return sorted(entry.records, key=lambda record: record not in patients)

    def _uncopied(self, move: _Move, record: bytes) -> range:
        """Returns the numbers of the versions of `record` that have yet to be copied."""
        state, new = decoded(self._chain.state), move.ids[record]
        old, copy = RECORD.get(state, record), RECORD.get(state, new)
        is_due = are_separated(state, owner_of(record), owner_of(new))
        if old is None or not is_due or is_record_erased(state, record):
            return range(0)
        return range(1 if copy is None else copy.version + 1, old.version + 1)

    async def _copy_history(self, move: _Move, record: bytes) -> None:
        """Copies earlier versions of `record` until the rest fits in one step."""
        uncopied = partial(self._uncopied, move, record)
        while len(await self._chain.in_thread(uncopied)) > _CHUNK_VERSIONS:
            if not await self._step(move, deque([record])):
                return

    async def _move(self, move: _Move, records: Iterable[bytes]) -> None:
        waiting = deque(records)
        while waiting:
            # A copied record is checked again, because it may have more versions by now.
            waiting += await self._step(move, waiting)

    async def _step(self, move: _Move, waiting: deque[bytes]) -> list[bytes]:
        """Takes records from the front of `waiting` and copies their next versions in one
        transaction. Returns the IDs of those that the proposer could read."""
        async with self._moving:
            parts = await self._chain.in_thread(partial(self._next_parts, move, waiting))
            try:
                return await self._copy(move, parts) if parts else []
            except Unavailable as unavailable:
                raise Busy(unavailable.code, unavailable.cause) from None

    def _next_parts(self, move: _Move, waiting: deque[bytes]) -> list[_Record]:
        """Takes as many records from `waiting` as fit in one step, and returns the versions of each
        to copy. Only the first record may be copied in part."""
        chain, limits = self._chain, self._chain.parameters()
        # Each record takes one more action for the move itself.
        room = min(_CHUNK_VERSIONS, limits.actions_max // 2, limits.attachments_max)
        room_bytes = WHOLE_BYTES_MAX
        parts: list[_Record] = []
        while waiting and room > 0:
            record = waiting[0]
            if numbers := self._uncopied(move, record):
                self._check_not_held(owner_of(record))
                with chain.snapshot() as state:
                    versions = queries.record_versions(state, record, room, numbers[0] - 1)
                sizes = [
                    size
                    for size in accumulate(map(chain.content_size, versions))
                    if size <= room_bytes
                ]
                if parts and (numbers[-1] > room or len(sizes) < len(numbers)):
                    break
                parts.append(_Record(record, versions[: len(sizes) or 1]))
                room -= numbers[-1]  # Erasing the versions that were copied earlier counts too.
                room_bytes -= max(sizes, default=room_bytes)
            waiting.popleft()
        return parts

    async def _erase_rest(self, change: bytes, record: bytes, new: bytes) -> None:
        """Erases the versions of `record` that remain after it has moved to the ID `new`."""

        def next_step() -> RecordMove | None:
            state = decoded(self._chain.state)
            old, moved = RECORD.get(state, record), MOVED.get(state, new)
            if old is None or moved is None or not moved.unerased:
                return None
            return RecordMove(change, None, record, old.version, new)

        while step := await self._chain.in_thread(next_step):
            await self._chain.commit_actions(step)

    def _moved_id(self, record: bytes, owner: bytes) -> bytes:
        """Returns the ID that `record` gets when it moves to the pseudonym `owner`.

        The new ID keeps the old one's suffix, a hash of the client-assigned id. Otherwise, the
        client's next PUT would create the resource again under the old pseudonym.
        """
        if original := original_of(decoded(self._chain.state), record):
            return copy_id(self._moved_id(original, owner), self._chain.owner)
        digest = hmac.digest(self._vault.derive_for_ids(IDS_KEY), owner + record, "sha256")
        chosen = digest[: 16 - SUFFIX_BYTES] + record[-SUFFIX_BYTES:]
        return new_record_id(owner, chosen, self._chain.owner)

    def _changes(self, patient: bytes, kind: ChangeKind) -> list[tuple[bytes, IdentityChangeEntry]]:
        with self._chain.snapshot() as state:
            found = identity_changes(state, patient, limit=None)
        return [
            (change, entry)
            for _, change, entry in found
            if entry.kind == kind and entry.patients[0] == patient
        ]

    def _check_not_held(self, patient: bytes) -> None:
        if is_held(decoded(self._chain.state), patient, None, self._chain.member):
            raise Rejected("erasure.on_hold", "records")

    def _records(self, patient: bytes, authors: Collection[str] = ()) -> list[_Record]:
        """Returns the unerased records about `patient` that `authors` (default: this organization)
        wrote."""
        with self._chain.snapshot() as state:
            return [
                _Record(record, queries.record_versions(state, record, entry.version))
                for record, entry in RECORD.scan(state, patient)
                if entry.organization in (authors or {self._chain.member})
                and not is_record_erased(state, record)
                and not is_unfinished_copy(state, record)
                and not is_derived(state, record, entry)
            ]

    async def _read(
        self,
        actor: bytes,
        versions: Sequence[tuple[bytes, int]],
        required: Collection[bytes] = (),
        *,
        skips_large: bool = False,
    ) -> _Contents:
        """Decrypts the (record ID, version number) pairs in `versions` on behalf of `actor`. Denied
        records are left out unless their ID is in `required`, and with `skips_large`, so are those
        that are too large to decrypt in memory. Any other failure raises `ReadError`."""
        outcomes = await self._reader.versions(Requester(actor, "TREAT"), versions, to_move=True)
        opened = {}
        for version, outcome in zip(versions, outcomes, strict=True):
            if isinstance(outcome, Opened):
                opened[version] = outcome
            elif skips_large and isinstance(outcome, TooLarge):
                continue
            elif not isinstance(outcome, Denied) or version[0] in required:
                raise outcome
        return opened

    async def _copy(self, move: _Move, records: Sequence[_Record]) -> list[bytes]:
        """Reads the given versions of `records` on behalf of the proposer, and copies them. Returns
        the IDs of the records that could be read."""
        change, actor, ids, subject = move
        # A move cites a read even if only a retraction is left to copy.
        reads = {
            record.id: record.sealed() or [(record.id, record.versions[0].version - 1)]
            for record in records
        }
        opened = await self._read(
            actor, [version for versions in reads.values() for version in versions]
        )
        readable = [record for record in records if opened.keys() >= set(reads[record.id])]
        if len(readable) < len(records):
            _LOG.warning("some records were not moved because the proposer may no longer read them")
        if not readable:
            return []
        destinations = await self._chain.in_thread(
            lambda: {
                version.name: self._destination(
                    ids[version.record], version.record, version.name.category
                )
                for version in opened.values()
            }
        )

        def compose(draft: Draft) -> None:
            for record in readable:
                new, last = ids[record.id], record.versions[-1]
                copy = ids.get(copy_id(record.id, self._chain.owner))
                also = () if copy is None else (copy,)
                for version in (opened[sealed] for sealed in record.sealed()):
                    destination = destinations[version.name]
                    content = with_new_ids(version.content, ids)
                    content = with_new_subject(content, owner_of(record.id), subject)
                    if version.entry.version == 1:
                        draft.put(destination, content, new, also)
                    else:
                        draft.amend(destination, new, version.entry.version, content, also)
                if last.retracted:
                    draft.retract(new, last.version)
                access = opened[reads[record.id][-1]].access
                if access is None:  # The read is only in the local log so far.
                    raise NoQuorum(submitted=False)
                draft.builder.add(RecordMove(change, access, record.id, last.version, new))

        await self._writer.write(list(dict.fromkeys(destinations.values())), compose, actor=actor)
        return [record.id for record in readable]

    def _destination(self, new: bytes, old: bytes, category: bytes) -> Destination:
        """Returns the owner and category to write to when the record `old` in `category` moves to
        the ID `new`."""
        patient, other = owner_of(old), owner_of(new)
        general = self._vault.current_key(patient, self._persons.categories)
        if general is not None and general.name.category == category:
            return Destination(other)
        return Destination(other, counterpart(decoded(self._chain.state), category, patient, other))


def _patients_in(opened: Iterable[Opened]) -> list[tuple[bytes, dict[str, Value]]]:
    resources = ((found.record, resource_in(found.content)) for found in opened)
    return [
        (record, resource)
        for record, resource in resources
        if resource.get("resourceType") == "Patient"
    ]
