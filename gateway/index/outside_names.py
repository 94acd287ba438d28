"""The registry of outside names: what the hospital's own systems call patients and records.

There are three kinds. A client-assigned id and a patient number are unique in the
organization. An identifier, such as an order number or an HL7 v2 key, names a record within one
person. Of an erased name, only a keyed hash and the day remain, in the database and on the chain.

Whoever sets a name decides where later data goes, and the hospital's systems send their copies
again even after an erasure. An HL7 v2 key is not a client-assigned id, because the hash of that id
is visible on the chain, and two patients with the same allergy must not share it.

The hashes are committed only at an erasure. Committing them with each write would tie a patient
number to its pseudonym forever. If the database is lost between an erasure's approval and that
commit, only the client-assigned ids are recovered.
"""

import hmac
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from functools import partial
from struct import Struct
from typing import Final, NamedTuple

from chain.types import DAY_MS
from gateway.core.chain import Chain
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.core.marks import ChainMarks
from gateway.database import Primary
from gateway.database.errors import DamagedRow
from gateway.fhir.demographics import Demographics, format_number, issued_by
from gateway.fhir.identity import PATIENT_ALIAS
from gateway.fhir.names import KEY_SYSTEM, PARENT
from gateway.fhir.search.entry import Entry, Token
from gateway.index.coverage import Stage
from gateway.index.record_index import BATCH_RECORDS_MAX, RecordIndex
from gateway.keys.vault import Vault
from gateway.records.emergency_details import is_derived
from gateway.records.erasure import approved_erasures
from ledger import queries
from ledger.access import patient_queries
from ledger.access.decision import is_restricted
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.ids import SUFFIX_BYTES, owner_of
from ledger.records.scopes import is_record_erased, scope_of
from ledger.schema.care import ERASED_RECORD, ErasureApprove, ErasureEntry
from ledger.schema.consortium import GatewayMark
from ledger.schema.record import RECORD
from ledger.state import DecodedState

SCHEMA: Final = Primary(
    "names",
    (
        """CREATE TABLE erased_name (name {bytes} PRIMARY KEY, day bigint NOT NULL,
            extent bigint NOT NULL, is_on_chain bigint NOT NULL) {clustered}""",
        "CREATE INDEX erased_name_unpublished ON erased_name (name) WHERE is_on_chain = 0",
    ),
)
REPORTED: Final = {
    "AllergyIntolerance": "date",
    "Condition": "recorded-date",
    "DiagnosticReport": "date",
    "Observation": "date",
}
"""The types whose identifier may be used again for a later report, as monitors do, each with the
search parameter that has the time of the report."""
LISTED: Final = frozenset({"AllergyIntolerance", "Condition"})
"""The types that also keep their client-assigned id when they are reported again."""
_LOG: Final = logging.getLogger("medlock.gateway")
_ROW: Final = Struct(f">{SUFFIX_BYTES}sIH")
ClientId = tuple[str, str]
"""A resource type and a client-assigned id."""


class Identifier(NamedTuple):
    """A name within one person. With `reported`, it names only the report from that time."""

    type: str
    system: str
    value: str
    reported: tuple[int, int] | None = None


class Extent(IntEnum):
    """What a name was erased with. `RECORD` also stands for the restricted category, because its
    records were singled out too."""

    RECORD = 0
    CATEGORY = 1
    PATIENT = 2


class ErasedName(NamedTuple):
    """What remains of an erased name. `day` is that of the request, in UTC days since 1970."""

    day: int
    extent: int

    @property
    def code(self) -> str:
        return "patient.erased" if self.extent == Extent.PATIENT else "record.erased"


def identifiers(resource_type: str, tokens: Iterable[Token]) -> list[Identifier]:
    """Returns the names among a resource's indexed identifiers. One without a system is not unique,
    and an addendum shares the key of its parent with other addenda."""
    return [
        Identifier(resource_type, system, value)
        for system, value in tokens
        if system and value and not (system.startswith(KEY_SYSTEM) and system.endswith(PARENT))
    ]


def report_time(entry: Entry) -> tuple[int, int] | None:
    """Returns when a result was collected, or an allergy or condition was recorded, as a range of
    Unix ms. Returns None for other types, and if `entry` has no such time."""
    return min(entry.dates.get(REPORTED.get(entry.type, ""), ()), default=None)


def patient_ids(name: ClientId) -> tuple[ClientId, ...]:
    """If `name` is a Patient's id or an alias, returns both forms of it, and otherwise nothing."""
    kind, own_id = name
    if kind == "Basic" and own_id.startswith(PATIENT_ALIAS):
        return ("Patient", own_id.removeprefix(PATIENT_ALIAS)), name
    return (name, ("Basic", PATIENT_ALIAS + own_id)) if kind == "Patient" else ()


def is_erased_record(state: DecodedState, record: bytes) -> bool:
    """Returns whether `record` was erased, alone or with its category or patient. The original that
    is deleted when a record moves to another pseudonym does not count as erased."""
    if tombstone := ERASED_RECORD.get(state, record):
        return patient_queries.erasure(state, tombstone.erasure) is not None
    return is_record_erased(state, record)


class OutsideNames(BlockConsumer):
    """Finds the records that have a name, and remembers erased names. As a block consumer, it
    recovers those from the chain. `systems` are the identifier systems of patient numbers.

    No method checks permissions. The synchronous ones are blocking.
    """

    name = "names"
    kinds: frozenset[type[Action]] = frozenset({GatewayMark, ErasureApprove})
    batch_actions = 1_024

    def __init__(
        self, chain: Chain, vault: Vault, index: RecordIndex, systems: Collection[str]
    ) -> None:
        self._chain, self._index, self._systems = chain, index, systems
        self._database = vault.database
        self._database.declare(SCHEMA)
        self._key = vault.derive_for_ids(b"own ids")
        self._marks = ChainMarks(chain, vault.derive_for_ids(b"erased names"))
        self.on_lost: Callable[[], None] = lambda: None
        """Called when records were erased before their names could be remembered."""
        self.is_remembered_elsewhere: Callable[[bytes], bool] = lambda _: False
        """Returns whether another replica has carried out an erasure."""

    # Names in use.

    def suffix(self, name: ClientId) -> bytes:
        """Returns the keyed hash with which the ID of the record that has `name` ends."""
        return self._suffixes(name)[-1]

    def _suffixes(self, name: ClientId) -> list[bytes]:
        # A returning patient keeps their ids, but an equal suffix would link their pseudonyms.
        found = [self._hash("id", *name)]
        while (patient_ids(name) or name[0] in LISTED) and self._erased({found[-1]: name}):
            found.append(self._hash("id", *name, len(found)))
        return found

    def with_ids(self, names: Iterable[ClientId]) -> dict[ClientId, list[bytes]]:
        """Maps each of `names` that is in use to its records, including deleted ones."""
        named = {self.suffix(name): name for name in names}
        found: dict[ClientId, list[bytes]] = {}
        if not named:
            return found
        with self._database.reading():
            for record in self._index.with_suffix(list(named)):
                found.setdefault(named[record[-SUFFIX_BYTES:]], []).append(record)
            if self._index.coverage.may_have_gaps:
                self._require_holders(found.get(name, ()) for name in named.values())
        return found

    def _require_holders(self, found: Iterable[Iterable[bytes]]) -> None:
        """Checks that the records `found` for each id settle what it stands for. Only one current
        record can have an id. Without that one, any patient whom a rebuild lacks could have it."""
        with self._chain.snapshot() as state:
            for records in found:
                if not any(_is_current(state, record) for record in records):
                    self._index.coverage.require_stage(Stage.RECORDS)

    def with_identifier(self, name: Identifier, owners: Iterable[bytes]) -> list[bytes]:
        """Returns this organization's records about `owners` that have the identifier, however they
        were written and whenever collected. An empty ID in `owners` stands for all patients."""
        find = partial(self._index.own_with_identifier, name.type, name.system, name.value)
        return [record for owner in owners for record in find(owner)]

    def numbers(self, people: Iterable[Demographics]) -> frozenset[str]:
        """Returns the current and former patient numbers of `people`."""
        return issued_by(
            (number for person in people for number in person.numbers + person.former),
            self._systems,
        )

    def holders(self, number: str) -> list[bytes]:
        """Returns the Patient records that have or had the patient number."""
        persons = self._index.persons
        current = [record for record, _ in persons.patients_with_number(number)]
        return current + [entry.record for entry in persons.patients_who_had(number)]

    # Erased names.

    def erased_ids(self, names: Iterable[ClientId]) -> dict[ClientId, ErasedName]:
        """Returns the latest erasure of each of `names` that has one."""
        return self._erased({suffix: name for name in names for suffix in self._suffixes(name)})

    def is_erased_report(self, name: ClientId, reported: tuple[int, int]) -> bool:
        """Returns whether an erased record of a `LISTED` type had this id and `report_time`."""
        hashes = (self._hash("at", suffix, reported) for suffix in self._suffixes(name))
        return bool(self._erased(dict.fromkeys(hashes, name)))

    def erased_numbers(self, numbers: Iterable[str]) -> dict[str, ErasedName]:
        """Returns the latest erasure of each of the patient `numbers` that has one."""
        return self._erased({self._hash("number", number): number for number in numbers})

    def erased_identifiers(
        self, names: Iterable[Identifier], person: Collection[bytes | str]
    ) -> dict[Identifier, ErasedName]:
        """Returns the latest erasure of each of `names` that has one. `person` has the pseudonyms
        and numbers of their patient."""
        return self._erased(
            {self._hash("in", holder, *name): name for name in names for holder in person}
        )

    def _erased[T](self, named: Mapping[bytes, T]) -> dict[T, ErasedName]:
        found = []
        for part in _batches(list(named)):
            select = "SELECT day, extent, name FROM erased_name WHERE name IN ({})"
            with self._database.reading() as rows:
                found += rows.all(select.format(", ".join("?" * len(part))), part)
        return {named[name]: ErasedName(day, extent) for day, extent, name in sorted(found)}

    def _hash(self, *parts: bytes | str | int | tuple[int, int] | None) -> bytes:
        return hmac.digest(self._key, ascii(parts).encode(), "sha256")[:SUFFIX_BYTES]

    def prepare(self, erasure: bytes) -> None:
        """Raises `NotIndexed` if a rebuild lacks names that the requested `erasure` may cover. They
        cannot be decrypted once it is carried out."""
        self._index.coverage.require([owner_of(erasure)])

    def remember(self, erasure: bytes) -> None:
        """Stores the names that `erasure` covers. Call it before the index forgets the records, and
        `publish` afterward. Idempotent."""
        with self._chain.snapshot() as state:
            entry, owner = patient_queries.erasure(state, erasure), owner_of(erasure)
            if entry is None or entry.status not in {"erasing", "erased"}:
                return
            # The day is compared with senders' clocks, and block time can be far ahead of those.
            day = min(entry.requested_ms, self._chain.clock.wall_ms()) // DAY_MS
            erased = {
                record: _extent(state, entry, record)
                for record in self._own_records(state, owner)
                if is_erased_record(state, record)
            }
            hidden: dict[bytes, Extent] = {}
            is_lost = False
            if erased and queries.organization_of_owner(state, owner) is None:
                is_lost = self._has_unknown_names(state, erasure, erased)
                try:
                    hidden.update(self._names_in_content(state, owner, erased))
                except DamagedRow:  # It cannot be rebuilt, and the erasure must still delete it.
                    _LOG.error("a row is damaged, so a feed may bring back some erased records")
        # A replica that is done has published the names, or has warned of their loss itself.
        if is_lost and not self.is_remembered_elsewhere(erasure):
            self.on_lost()
        self._store(
            [(record[-SUFFIX_BYTES:], day, erased[record]) for record in erased], is_on_chain=True
        )
        self._store([(suffix, day, hidden[suffix]) for suffix in hidden], is_on_chain=False)

    def _has_unknown_names(
        self, state: DecodedState, erasure: bytes, erased: Collection[bytes]
    ) -> bool:
        """Returns whether one of the `erased` records was neither indexed nor remembered."""
        if (self._chain.member, None) not in patient_queries.attestations(state, erasure):
            return False  # This is a replay, and the names are on the chain.
        # The index is asked first, because it forgets a record only once that is remembered.
        indexed = self._index.known(list(erased))
        unindexed = {
            record[-SUFFIX_BYTES:]: record
            for record in erased
            if record not in indexed and not is_derived(state, record)
            if not self._index.is_undecrypted(record)  # The gateway never knew its names.
        }
        return len(self._erased(unindexed)) < len(unindexed)

    def _own_records(self, state: DecodedState, owner: bytes) -> list[bytes]:
        found = RECORD.scan(state, owner)
        return [record for record, entry in found if entry.organization == self._chain.member]

    def _names_in_content(
        self, state: DecodedState, owner: bytes, erased: Mapping[bytes, Extent]
    ) -> Iterator[tuple[bytes, Extent]]:
        """Yields the hashes of the names that are lost with the `erased` records of `owner`."""
        ids = person_of(state, owner).merged(owner)
        patients = dict(
            pair for patient in ids for pair in self._index.persons.patients_of(patient)
        )
        numbers = self.numbers(patients.values())
        deleted = dict(
            pair for patient in ids for pair in self._index.names_of_deleted(patient).items()
        )
        of_deleted_patients = (
            format_number(system, value.strip())
            for record, entry in deleted.items()
            if entry.type == "Patient" and record in erased
            for system, value in entry.tokens["identifier"]
        )
        lost = {
            number
            for number in numbers | issued_by(of_deleted_patients, self._systems)
            if all(is_erased_record(state, holder) for holder in self.holders(number))
        }
        numbers |= lost  # A deleted Patient's other numbers may belong to someone else by now.
        yield from ((self._hash("number", number), Extent.PATIENT) for number in lost)
        person: list[bytes | str] = [
            *numbers,
            *(patient for patient in ids if not scope_of(state, patient).erased),
        ]
        # The person's other records may be erased later, when these numbers are no longer known.
        records = (
            [record for patient in ids for record in self._own_records(state, patient)]
            if lost
            else erased
        )
        for part in _batches(list(records)):
            entries = self._index.entries(part) | {
                record: deleted[record] for record in part if record in deleted
            }
            for record, entry in entries.items():
                extent = erased.get(record, Extent.PATIENT)
                if entry.type == "Patient":
                    continue
                if entry.type == "Basic" and lost and lost == numbers:
                    yield record[-SUFFIX_BYTES:], extent  # An alias must not outlive its Patient.
                if entry.type in LISTED and (reported := report_time(entry)):
                    yield self._hash("at", record[-SUFFIX_BYTES:], reported), extent
                names = identifiers(entry.type, entry.tokens.get("identifier", ()))
                names += [name._replace(reported=report_time(entry)) for name in names]
                holders = person if record in erased else lost
                for holder in holders:
                    yield from ((self._hash("in", holder, *name), extent) for name in names)

    def _store(self, names: Sequence[tuple[bytes, int, int]], *, is_on_chain: bool) -> None:
        """Stores (hash, day, extent) for each of `names`, unless a later erasure is known."""
        if names:
            with self._database.writing() as rows:
                rows.many(
                    "INSERT INTO erased_name (name, day, extent, is_on_chain) VALUES (?, ?, ?, ?)"
                    " ON CONFLICT (name) DO UPDATE SET day = excluded.day,"
                    " extent = excluded.extent, is_on_chain = excluded.is_on_chain"
                    " WHERE (excluded.day, excluded.is_on_chain)"
                    " > (erased_name.day, erased_name.is_on_chain)",
                    [(*name, int(is_on_chain)) for name in names],
                )

    async def publish(self) -> None:
        """Commits the erased names that the chain lacks. Raises the errors of `Chain.send`."""

        def unpublished() -> list[tuple[bytes, int, int]]:
            select = "SELECT name, day, extent FROM erased_name WHERE is_on_chain = 0 LIMIT ?"
            with self._database.reading() as rows:
                found = rows.all(select, (min(self._chain.parameters().actions_max, 512),))
            return [(name, day, extent) for name, day, extent in found]

        while names := await self._chain.in_thread(unpublished):
            await self._chain.commit_actions(*(self._marks.of(_ROW.pack(*name)) for name in names))
            await self._chain.in_thread(partial(self._store, names, is_on_chain=True))

    def wants(self, block: FollowedBlock) -> bool:
        return bool(approved_erasures(block) or self._marks.values_in(block))

    async def consume(self, block: FollowedBlock) -> None:
        """Recovers erased names from the marks and the erased records' IDs in `block`."""
        names = [_ROW.unpack(row) for row in self._marks.values_in(block)]
        await self._chain.in_thread(partial(self._store, names, is_on_chain=True))
        for erasure in approved_erasures(block):
            await self._chain.in_thread(partial(self.remember, erasure))


def _is_current(state: DecodedState, record: bytes) -> bool:
    entry = queries.record(state, record)
    return entry is not None and not entry.retracted and not is_record_erased(state, record)


def _extent(state: DecodedState, erasure: ErasureEntry, record: bytes) -> Extent:
    if erasure.category is None and not erasure.records:
        return Extent.PATIENT
    return Extent.RECORD if erasure.records or is_restricted(state, record) else Extent.CATEGORY


def _batches[T](items: Sequence[T]) -> Iterator[Sequence[T]]:
    for start in range(0, len(items), BATCH_RECORDS_MAX):
        yield items[start : start + BATCH_RECORDS_MAX]
