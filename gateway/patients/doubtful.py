"""Lists the records that were written while two people were taken for one, for staff to decide.

That time lasts from their merge, or else from the proposal to separate them, until their numbers
lead to different pseudonyms. Each version says whom its write named, so the list needs no table: a
FHIR write has its subject, and an HL7 v2 message adds `NAMED_TAG`. A message that only repeated a
record made no version, but its source lists the record.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from chain.types import MILLISECONDS_MAX
from client.bundle import objects_at
from client.models.repairs import DoubtfulRecord, NamedPatient
from gateway.core.chain import Chain
from gateway.core.errors import Denied, Erased, TooLarge
from gateway.fhir.demographics import demographics_of, format_number
from gateway.fhir.identity import to_owner, to_record
from gateway.fhir.names import NAMED_TAG, SENDER_TAG, Resource
from gateway.fhir.ownership import mentions
from gateway.fhir.references import relative
from gateway.fhir.separation import resource_in
from gateway.patients.known_patients import KnownPatients
from gateway.patients.persons import Persons
from gateway.records.decrypting import Opened
from gateway.records.emergency_details import is_derived
from gateway.records.permissions import Requester
from gateway.records.reading import AuditedReader
from gateway.records.sources import is_gone, sources_of
from ledger import queries
from ledger.access.task_queries import identity_changes
from ledger.ids import owner_of
from ledger.schema.identity_change import IdentityChangeEntry
from ledger.schema.person import MOVED
from ledger.schema.record import RECORD, RecordEntry, SourceEntry
from ledger.state import DecodedState

_READ_AT_ONCE: Final = 128
_TAGS: Final = ("meta.tag",)
_Version = tuple[bytes, RecordEntry]


class _Repeat(NamedTuple):
    """A message that stated a record without changing it. `current` is the record's version now."""

    record: bytes
    current: RecordEntry
    source: SourceEntry


class _Period(NamedTuple):
    """The time of doubt, and the identity changes that bound it."""

    start_ms: int
    end_ms: int
    merges: Sequence[IdentityChangeEntry]
    separations: Sequence[IdentityChangeEntry]


class Doubts:
    """Answers one request for doubtful records, with logged reads by `requester`."""

    def __init__(
        self,
        chain: Chain,
        persons: Persons,
        known: KnownPatients,
        reader: AuditedReader,
        requester: Requester,
    ) -> None:
        self._chain, self._persons, self._known = chain, persons, known
        self._reader, self._requester = reader, requester
        self._patient_of: dict[bytes, bytes] = {}
        """The pseudonym to which a record belongs, if that is not where it was filed."""
        self._holders: dict[str, bytes] = {}
        """The pseudonym that has each patient number."""
        self._gone: set[bytes] = set()
        """The records that a move has erased since they were listed."""

    async def between(self, patient: bytes, other: bytes) -> list[DoubtfulRecord]:
        """Returns this organization's doubtful records under either pseudonym, oldest first.
        Raises `ReadError`."""
        pair = {patient, other}
        period = await self._chain.in_thread(partial(self._period, pair))
        if period is None:
            return []
        versions = await self._chain.in_thread(partial(self._written, pair, period))
        repeats = await self._chain.in_thread(partial(self._repeats, pair, period, versions))
        if not versions and not repeats:
            return []
        created = {record for record, entry in versions if entry.version == 1}
        await self._read_patients(period, created)
        types: dict[bytes, str] = {}
        named: defaultdict[bytes, set[bytes | None]] = defaultdict(set)
        by_transaction: defaultdict[bytes, set[bytes | None]] = defaultdict(set)
        written_ms = {record: entry.timestamp_ms for record, entry in versions}
        unchanged = {record: current for record, current, _ in repeats if record not in written_ms}
        async for (record, entry), resource in self._read([*versions, *unchanged.items()]):
            if kind := resource.get("resourceType"):
                types[record] = str(kind)
            if record not in unchanged:
                patients = set(self._named_by(record, resource, period))
                named[record] |= patients
                by_transaction[entry.transaction] |= patients
        for record, _, source in repeats:
            written_ms.setdefault(record, source.stored_ms)
            if record in types:
                # Only what else the message wrote can tell which number it had.
                named[record] |= by_transaction[source.transactions[0]] or pair
        found = []
        for record in written_ms.keys() - self._gone:
            if record not in created:  # Its earlier versions were not in doubt.
                named[record].add(owner_of(record))
            people = tuple(map(self._with_numbers, sorted(filter(None, named[record]))))
            found.append(DoubtfulRecord(record, types.get(record), written_ms[record], people))
        return sorted(found, key=lambda doubtful: (doubtful.written_ms, doubtful.record))

    def _period(self, pair: set[bytes]) -> _Period | None:
        with self._chain.snapshot() as state:
            changes = [entry for _, _, entry in identity_changes(state, min(pair), limit=None)]
            merges = [entry for entry in changes if _has_merged(entry, pair)]
            separations = [entry for entry in changes if _separates(entry, pair)]
            if len(pair) < 2 or not (merges or separations):
                return None
            start_ms = min(entry.proposer.signed_ms for entry in (*merges, *separations))
            merged_ms = max((entry.proposer.signed_ms for entry in merges), default=0)
            ends = [entry.ended_ms or MILLISECONDS_MAX for entry in separations]
            end_ms = min((end for end in ends if end > merged_ms), default=MILLISECONDS_MAX)
            # A number leads to the old pseudonym until its Patient has moved.
            for record, _ in self._patients(state, pair):
                if any(record in entry.records for entry in separations):
                    end_ms = MILLISECONDS_MAX
                elif moved := MOVED.get(state, record):
                    end_ms = max(end_ms, moved.moved_ms or MILLISECONDS_MAX)
        return _Period(start_ms, end_ms, merges, separations)

    def _patients(self, state: DecodedState, owners: set[bytes]) -> list[_Version]:
        ids = [record for owner in owners for record, _ in self._persons.patients_of(owner)]
        return [(record, entry) for record in ids if (entry := RECORD.get(state, record))]

    def _written(self, pair: set[bytes], period: _Period) -> list[_Version]:
        """Returns the versions from `period`, other than those that a move has copied."""
        versions: list[_Version] = []
        with self._chain.snapshot() as state:
            for record, last in (row for owner in pair for row in RECORD.scan(state, owner)):
                start_ms = period.start_ms
                if moved := MOVED.get(state, record):
                    start_ms = max(start_ms, (moved.moved_ms or MILLISECONDS_MAX) + 1)
                is_own = last.organization == self._chain.member and not is_derived(state, record)
                if not is_own or last.timestamp_ms < start_ms or is_gone(state, record):
                    continue
                for entry in queries.record_versions(state, record, last.version):
                    if start_ms <= entry.timestamp_ms <= period.end_ms:
                        versions.append((record, entry))
        return versions

    def _repeats(
        self, pair: set[bytes], period: _Period, versions: Sequence[_Version]
    ) -> list[_Repeat]:
        """Returns what the messages from `period` state besides their `versions` and Patients."""
        written = {(record, entry.transaction) for record, entry in versions}
        repeats = []
        with self._chain.snapshot() as state:
            patients = {record for record, _ in self._patients(state, pair)}
            for source in sources_of(state, [self._chain.owner], *pair).values():
                if not period.start_ms <= source.stored_ms <= period.end_ms:
                    continue
                for record in sorted(set(source.records) - patients):
                    if owner_of(record) not in pair or (record, source.transactions[0]) in written:
                        continue
                    current = RECORD.get(state, record)
                    if current is not None and not is_gone(state, record):
                        repeats.append(_Repeat(record, current, source))
        return repeats

    async def _read_patients(self, period: _Period, created: set[bytes]) -> None:
        """Notes whose each Patient and number is. A Patient who was `created` during a merge is
        filed with the survivor, but describes whoever had that number before."""
        for separation in period.separations:
            self._patient_of |= dict.fromkeys(separation.records, separation.patients[1])
        changes = (*period.merges, *period.separations)
        owners = {owner for change in changes for owner in change.patients}

        def created_last() -> list[_Version]:
            with self._chain.snapshot() as state:
                return sorted(self._patients(state, owners), key=lambda row: row[0] in created)

        async for (record, _), resource in self._read(await self._chain.in_thread(created_last)):
            person = demographics_of(resource, 0)
            if person is None:
                continue
            patient = self._patient_of.get(record, owner_of(record))
            for number in sorted(self._known.numbers(person)):
                holder = self._holders.setdefault(number, patient)
                if record in created:
                    self._patient_of.setdefault(record, holder)

    def _named_by(
        self, record: bytes, resource: Resource, period: _Period
    ) -> Iterator[bytes | None]:
        """Yields the pseudonyms that the write of `resource`, a version of `record`, named."""
        tags = {tag.get("system"): tag.get("code") for _, tag in objects_at(resource, _TAGS)}
        if NAMED_TAG in tags:
            yield self._described_by(str(tags[NAMED_TAG]))
            return
        if SENDER_TAG in tags and period.merges:
            return  # A message's subject is always the survivor, whatever number it had.
        if resource.get("resourceType") == "Patient":
            yield self._described_by(record.hex())
        for _, mention, _ in mentions(resource):
            target = relative(str(mention.get("reference")))
            if target is not None and target[0] == "Patient":
                yield self._described_by(target[1])
            match mention.get("identifier"):
                case {"system": str(system), "value": str(value)}:
                    yield self._holders.get(format_number(system, value))

    def _described_by(self, patient_id: str) -> bytes | None:
        return self._patient_of.get(to_record(patient_id) or b"") or to_owner(patient_id)

    def _with_numbers(self, patient: bytes) -> NamedPatient:
        numbers = (number for number, holder in self._holders.items() if holder == patient)
        return NamedPatient(patient, tuple(sorted(numbers)))

    async def _read(self, versions: Sequence[_Version]) -> AsyncIterator[tuple[_Version, Resource]]:
        """Yields each version with its resource, unless it is too large, denied or erased."""
        start = 0
        while start < len(versions):
            entries = [entry for _, entry in versions[start : start + _READ_AT_ONCE]]
            count = await self._chain.in_thread(
                partial(self._reader.decider.count_fitting, entries)
            )
            wanted = [(record, entry.version) for record, entry in versions[start : start + count]]
            start += count
            outcomes = await self._reader.versions(self._requester, wanted)
            for (record, _), outcome in zip(wanted, outcomes, strict=True):
                if isinstance(outcome, Opened):
                    resource = await self._chain.in_thread(partial(resource_in, outcome.content))
                    yield (outcome.record, outcome.entry), resource
                elif isinstance(outcome, Erased):
                    self._gone.add(record)
                elif not isinstance(outcome, Denied | TooLarge):
                    raise outcome


def _has_merged(change: IdentityChangeEntry, pair: set[bytes]) -> bool:
    # A feed's merge has no deadline, even after a separation has withdrawn it.
    took_effect = change.status == "completed" or change.due_ms == MILLISECONDS_MAX
    return change.kind == "merge" and took_effect and pair <= set(change.patients)


def _separates(change: IdentityChangeEntry, pair: set[bytes]) -> bool:
    is_separation = change.kind == "separation" and not change.undoes_join
    return is_separation and change.status != "withdrawn" and pair == set(change.patients[:2])
