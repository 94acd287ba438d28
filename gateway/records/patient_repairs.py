"""Merges two records of one person, and separates two people who share one pseudonym.

A separation first ends the keys that both could read, on the chain. Then what this organization
wrote about the other person is put again under their pseudonym, with all versions, and erased where
it was. If that is interrupted, the same call goes on with what is left, once it names the other
person: new ids follow from the old ones, so references between the records hold.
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
from ledger import queries
from ledger.identity.persons import are_separated
from ledger.ids import emergency_summary, new_record_id, owner_of
from ledger.records.legal_holds import is_held
from ledger.records.scopes import is_record_erased
from ledger.schema.person import PatientMerge, PatientSeparate, RecordMove
from ledger.schema.record import RecordEntry
from ledger.state import DecodedState
from node.backend import Busy

IDS_KEY: Final = b"moved"
ANSWERS_MAX: Final = 64
"""Separations whose outcome is remembered, for clients that ask again because they lost it."""
RECORDS_MAX: Final = 65_536
"""Records of one patient that are looked through."""
VERSIONS_MAX: Final = 1_024
"""Versions of one record that can be moved."""
_CHUNK_VERSIONS: Final = 128
"""Versions that one transaction moves; at least one record."""


_Question: TypeAlias = tuple[bytes, bytes | None, tuple[bytes, ...], bytes]
"""The arguments of `PatientRepairs.separate`."""


class Separation(NamedTuple):
    """`other` is the pseudonym of whoever got records. `unclear` are records that do not say to
    which of the two they belong; they stay where they were."""

    other: bytes
    moved: tuple[bytes, ...]
    unclear: tuple[bytes, ...]


class UnfinishedSeparation(Exception):  # noqa: N818 - what it is
    """The chain says that the two are two people, but not all records have moved to `other`."""

    def __init__(self, other: bytes) -> None:
        super().__init__("patient.separation_unfinished")
        self.other = other


@dataclass(frozen=True, slots=True, repr=False)
class _Record:
    """A record of ours with all its versions, oldest first."""

    id: bytes
    versions: tuple[RecordEntry, ...]

    def sealed(self) -> Iterator[RecordEntry]:
        """The versions that have a content."""
        return (each for each in self.versions if not each.retracted)


class PatientRepairs:
    """One per gateway. `actor` is the member of staff who decides."""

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
        self._separating = asyncio.Lock()
        self._asked: OrderedDict[_Question, asyncio.Task[Separation]] = OrderedDict()

    async def merge(self, patient: bytes, into: bytes, actor: bytes) -> None:
        """Says on the chain that both are one person, and that `into` is used from now on. Raises
        `Rejected`, `NoQuorum`, `Busy`."""
        builder = self._submitter.builder()
        builder.add(PatientMerge(patient, into, actor))
        await self._submitter.commit(builder)
        # To separate them again is a new request, even if it reads like an earlier one.
        for question in [each for each in self._asked if {patient, into} & set(each[:2])]:
            del self._asked[question]

    async def separate(
        self, patient: bytes, other: bytes | None, chosen: Collection[bytes], actor: bytes
    ) -> Separation:
        """Separates `patient` from `other`, who is registered if None, and moves to them the
        records `chosen` and whatever belongs with these (`gateway.fhir.model.separation`).

        Asked the same again, it gives the same answer: to repeat it would register somebody else.
        Raises `Rejected`, `NoQuorum`, `Busy`, `ReadError`, and `UnfinishedSeparation` once the
        two are separated.
        """
        question = (patient, other, tuple(sorted(chosen)), actor)
        if question not in self._asked:
            while len(self._asked) >= ANSWERS_MAX:
                self._asked.popitem(last=False)
            work = self._separate(patient, other, chosen, actor)
            self._asked[question] = asyncio.create_task(work)
        task = self._asked[question]
        try:
            return await asyncio.shield(task)
        except Exception:
            self._asked.pop(question, None)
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
        other = await self._separated(patient, other, actor)
        ids = {each: self._new_id(other, each) for each in division.moved}
        by_id = {each.id: each for each in records}
        try:
            # The Patients come last: until then, the same call finds what goes with them.
            for chunk in _chunks([by_id[each] for each in division.moved]):
                await self._move(chunk, ids, keys)
        except (Rejected, NoQuorum, Busy, ReadError) as error:
            raise UnfinishedSeparation(other) from error
        return Separation(other, division.moved, division.unclear)

    def _new_id(self, other: bytes, record: bytes) -> bytes:
        secret = self._vault.derive(IDS_KEY)
        return new_record_id(other, hmac.digest(secret, other + record, "sha256")[:16])

    def _records(self, patient: bytes, chosen: Collection[bytes]) -> list[_Record]:
        """What our organization wrote about `patient`."""
        with self._submitter.backend.store.snapshot() as snapshot:
            state = DecodedState(snapshot)
            if chosen and is_held(state, patient, None):
                raise Rejected("erasure.on_hold", "records")
            ours = [
                record
                for record, entry in queries.records_of(state, patient, RECORDS_MAX)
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
            raise Unavailable("key.missing", "a key of these records is not on this node yet")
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

    async def _separated(self, patient: bytes, other: bytes | None, actor: bytes) -> bytes:
        """The pseudonym of the other person, once the chain says that the two are two."""
        if other is None:
            new = self._writer.new_patient()
            separation = PatientSeparate(patient, new.principal, actor)
            await self._writer.write(
                [], lambda draft: draft.builder.add(separation), patients=[new]
            )
            return new.principal
        state = DecodedState(self._submitter.backend.store.state)
        if not are_separated(state, patient, other):
            builder = self._submitter.builder()
            builder.add(PatientSeparate(patient, other, actor))
            await self._submitter.commit(builder)
        return other

    async def _move(
        self,
        records: Sequence[_Record],
        ids: Mapping[bytes, bytes],
        keys: Mapping[CategoryName, CategoryKey],
    ) -> None:
        """Puts `records` again, all versions of each, and erases them where they were."""
        places = await self._submitter.backend.in_thread(
            lambda: {
                entry.content.category: self._place(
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
                    place = places[entry.content.category]
                    content = with_new_ids(self._open(record.id, entry, keys), ids)
                    if entry.version == 1:
                        draft.put(place, content, new)
                    else:
                        draft.amend(place, new, entry.version, content)
                draft.builder.add(RecordMove(record.id, record.versions[-1].version, new))

        await self._writer.write(list(dict.fromkeys(places.values())), compose)
        await self._record_index.index([ids[each.id] for each in records])
        for each in records:
            await self._submitter.backend.in_thread(
                lambda record=each.id: self._record_index.forget(owner_of(record), record=record)  # type: ignore[misc]
            )

    def _place(self, new: bytes, old: bytes, category: bytes) -> Destination:
        """Where the other person has what is in `category` of the one."""
        patient, other = owner_of(old), owner_of(new)
        general = self._vault.current_key(patient)
        if general is not None and general.name.category == category:
            return Destination(other)
        if category == emergency_summary(patient):
            return Destination(other, emergency_summary(other))
        return Destination(other, category)


def _chunks(records: Iterable[_Record]) -> Iterator[list[_Record]]:
    """What one transaction moves each, in order."""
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
