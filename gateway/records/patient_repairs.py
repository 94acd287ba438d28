"""Merges duplicate patients, and separates two people who share one pseudonym.

A separation first retires the category keys that both people could use. This organization's records
about the other person are then copied to that person's pseudonym, with all versions, and the
originals are erased. An interrupted separation resumes when the call is repeated with the other
pseudonym. New IDs are derived from the old ones, so references stay valid.
"""

import asyncio
import hmac
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from chain.errors import InvalidMessage, Rejected
from client.crypto.category import CategoryKey, CategoryName
from client.fhir_json import Value, parse
from gateway.errors import ReadError, Unavailable
from gateway.fhir.model.separation import StoredRecord, separate_records, with_new_ids
from gateway.keys.keyring import Keyring
from gateway.keys.vault import Vault
from gateway.records.contents import Contents, Sealed, name_of
from gateway.records.record_index import RecordIndex
from gateway.records.writing import Destination, Draft, RecordWriter
from gateway.submitter import NoQuorum, Submitter
from gateway.turns import Turns
from ledger import queries
from ledger.identity.persons import are_separated
from ledger.ids import derived_categories, new_record_id, owner_of
from ledger.records.legal_holds import is_held
from ledger.records.scopes import is_record_erased
from ledger.schema.person import PatientMerge, PatientSeparate, RecordMove
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import DecodedState
from node.backend import Busy

IDS_KEY: Final = b"moved"
CACHED_RESULTS_MAX: Final = 64
"""Number of separation results cached for clients that retry after losing the response."""
RECORDS_MAX: Final = 65_536
"""Maximum number of records examined when separating two people who share a pseudonym."""
VERSIONS_MAX: Final = 1_024
"""Maximum number of versions that a record can have and still be moved to another patient."""
_CHUNK_VERSIONS: Final = 128
"""The record versions to move per transaction. One record's versions are never split up."""


_Request: TypeAlias = tuple[bytes, bytes | None, tuple[bytes, ...], bytes]


class Separation(NamedTuple):
    """The result of separating two people who shared a pseudonym. `other` received the `moved`
    records. `unclear` records could not be attributed to either person and were not moved."""

    other: bytes
    moved: tuple[bytes, ...]
    unclear: tuple[bytes, ...]


class UnfinishedSeparation(Exception):  # noqa: N818 - what it is
    """Raised when two patients were separated, but some records are not yet moved to `other`."""

    def __init__(self, other: bytes) -> None:
        super().__init__("patient.separation_unfinished")
        self.other = other


@dataclass(frozen=True, slots=True, repr=False)
class _Record:
    """One of this organization's records with all its versions, oldest first."""

    id: bytes
    versions: tuple[RecordEntry, ...]

    def sealed(self) -> Iterator[RecordEntry]:
        """Yields the record's versions that have content, skipping retracted ones."""
        return (each for each in self.versions if not each.retracted)


class PatientRepairs:
    """Merges and separates patients on behalf of a staff member, the `actor`."""

    def __init__(
        self,
        submitter: Submitter,
        vault: Vault,
        keyring: Keyring,
        writer: RecordWriter,
        record_index: RecordIndex,
    ) -> None:
        self._submitter = submitter
        self._vault = vault
        self._keyring = keyring
        self._writer = writer
        self._record_index = record_index
        self._contents = Contents(submitter.backend.attachments, submitter.network.chain_id)
        self._separating = Turns()
        self._results: OrderedDict[_Request, asyncio.Task[Separation]] = OrderedDict()

    async def merge(self, patient: bytes, into: bytes, actor: bytes) -> None:
        """Merges `patient` into `into` on the chain. Raises `Rejected`, `NoQuorum` or `Busy`."""
        await self._submitter.commit_actions(PatientMerge(self._change(patient), actor, into))
        # After a merge, an identical separation request is a new request and not a retry.
        for request in [each for each in self._results if {patient, into} & set(each[:2])]:
            del self._results[request]

    async def separate(
        self, patient: bytes, other: bytes | None, chosen: Collection[bytes], actor: bytes
    ) -> Separation:
        """Separates `patient` from `other` (None registers a new patient) and moves the `chosen`
        records and related ones (`gateway.fhir.model.separation`) to `other`.

        A repeated call returns the cached result instead of registering another patient. Raises
        `Rejected`, `NoQuorum`, `Busy` or `ReadError`, or `UnfinishedSeparation` once committed.
        """
        request = (patient, other, tuple(sorted(chosen)), actor)
        if request not in self._results:
            while len(self._results) >= CACHED_RESULTS_MAX:
                self._results.popitem(last=False)
            work = self._separate(patient, other, chosen, actor)
            self._results[request] = asyncio.create_task(work)
        task = self._results[request]
        try:
            return await asyncio.shield(task)
        except Exception:
            self._results.pop(request, None)
            raise

    async def _separate(
        self, patient: bytes, other: bytes | None, chosen: Collection[bytes], actor: bytes
    ) -> Separation:
        async with self._separating:
            return await self._separate_now(patient, other, chosen, actor)

    async def _separate_now(
        self, patient: bytes, other: bytes | None, chosen: Collection[bytes], actor: bytes
    ) -> Separation:
        in_thread = self._submitter.backend.in_thread
        records = await in_thread(lambda: self._records(patient, chosen))
        keys = await self._keys(records)
        division = await in_thread(lambda: separate_records(self._held(records, keys), chosen))
        other = await self._commit_separation(patient, other, actor)
        ids = {each: self._new_id(other, each) for each in division.moved}
        by_id = {each.id: each for each in records}
        try:
            # Patient records move last, so that a retry can still find the records that cite them.
            for chunk in _chunks([by_id[each] for each in division.moved]):
                await self._move(chunk, ids, keys)
        except (Rejected, NoQuorum, Busy, ReadError) as error:
            raise UnfinishedSeparation(other) from error
        return Separation(other, division.moved, division.unclear)

    def _change(self, patient: bytes) -> bytes:
        return self._submitter.builder().new_case(patient)

    def _new_id(self, other: bytes, record: bytes) -> bytes:
        secret = self._vault.derive_for_ids(IDS_KEY)
        return new_record_id(other, hmac.digest(secret, other + record, "sha256")[:16])

    def _records(self, patient: bytes, chosen: Collection[bytes]) -> list[_Record]:
        """Returns the records that this organization wrote about `patient`, except erased ones."""
        with self._submitter.backend.store.snapshot() as snapshot:
            state = DecodedState(snapshot)
            if chosen and is_held(state, patient, None):
                raise Rejected("erasure.on_hold", "records")
            ours = [
                record
                for record, entry in RECORD.page(state, patient, RECORDS_MAX)
                if entry.organization == self._submitter.member
                and not is_record_erased(state, record)
            ]
            if not set(chosen) <= set(ours):
                raise Rejected("record.unknown", "records")
            return [
                _Record(each, queries.record_versions(state, each, VERSIONS_MAX)) for each in ours
            ]

    async def _keys(self, records: Iterable[_Record]) -> dict[CategoryName, CategoryKey]:
        names = {name_of(record.id, entry) for record in records for entry in record.sealed()}
        found = {name: await self._keyring.find(name) for name in names}
        if None in found.values():
            raise Unavailable(
                "key.missing", "this node has not downloaded a key for these records yet"
            )
        return {name: key for name, key in found.items() if key is not None}

    def _held(
        self, records: Iterable[_Record], keys: Mapping[CategoryName, CategoryKey]
    ) -> list[StoredRecord]:
        held = []
        for record in records:
            last = [*record.sealed()][-1]
            content = self._open(record.id, last, keys)
            held.append(StoredRecord(record.id, record.versions[0].transaction, _resource(content)))
        return held

    def _open(
        self, record: bytes, entry: RecordEntry, keys: Mapping[CategoryName, CategoryKey]
    ) -> bytes:
        return self._contents.open(Sealed(record, entry, keys[name_of(record, entry)]))

    async def _commit_separation(self, patient: bytes, other: bytes | None, actor: bytes) -> bytes:
        """Commits the separation if necessary and returns the other patient's pseudonym."""
        if other is None:
            new = self._writer.new_patient()
            separation = PatientSeparate(self._change(patient), actor, new.principal, ())
            await self._writer.write(
                [], lambda draft: draft.builder.add(separation), patients=[new]
            )
            return new.principal
        state = DecodedState(self._submitter.backend.store.state)
        if not are_separated(state, patient, other):
            await self._submitter.commit_actions(
                PatientSeparate(self._change(patient), actor, other, ())
            )
        return other

    async def _move(
        self,
        records: Sequence[_Record],
        ids: Mapping[bytes, bytes],
        keys: Mapping[CategoryName, CategoryKey],
    ) -> None:
        """Copies all versions of `records` to their new IDs and erases the originals."""
        destinations = await self._submitter.backend.in_thread(
            lambda: {
                entry.content.category: self._destination(
                    ids[record.id], record.id, entry.content.category
                )
                for record in records
                for entry in record.sealed()
                if entry.content is not None
            }
        )

        def compose(draft: Draft) -> None:
            for record in records:
                new = ids[record.id]
                for entry in record.versions:
                    if entry.content is None:
                        draft.retract(new, entry.version)
                        continue
                    destination = destinations[entry.content.category]
                    content = with_new_ids(self._open(record.id, entry, keys), ids)
                    if entry.version == 1:
                        draft.put(destination, content, new)
                    else:
                        draft.amend(destination, new, entry.version, content)
                draft.builder.add(
                    RecordMove(record.id, bytes(40), record.id, record.versions[-1].version, new)
                )

        await self._writer.write(list(dict.fromkeys(destinations.values())), compose)
        await self._record_index.index([ids[each.id] for each in records])
        for each in records:
            await self._submitter.backend.in_thread(
                lambda record=each.id: self._record_index.forget(owner_of(record), record=record)  # type: ignore[misc]
            )

    def _destination(self, new: bytes, old: bytes, category: bytes) -> Destination:
        """Returns the category into which records from `category` move when two patients are
        separated.
        """
        patient, other = owner_of(old), owner_of(new)
        general = self._vault.current_key(patient)
        if general is not None and general.name.category == category:
            return Destination(other)
        theirs = dict(
            zip(
                derived_categories(patient).values(),
                derived_categories(other).values(),
                strict=True,
            )
        )
        return Destination(other, theirs.get(category, category))


def _chunks(records: Iterable[_Record]) -> Iterator[list[_Record]]:
    """Splits `records` into batches of one transaction each, preserving their order."""
    chunk: list[_Record] = []
    for each in records:
        if chunk and sum(len(one.versions) for one in (*chunk, each)) > _CHUNK_VERSIONS:
            yield chunk
            chunk = []
        chunk.append(each)
    if chunk:
        yield chunk


def _resource(content: bytes) -> dict[str, Value]:
    try:
        value = parse(content)
    except InvalidMessage:
        return {}
    return value if isinstance(value, dict) else {}
