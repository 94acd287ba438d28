"""Reads the statements that made a record from its kept source messages.

The sources are not a complete log. FHIR clients write too, and an erasure removes messages. A
record therefore has a history only if its sources explain every version of it.
"""

from collections.abc import Collection, Iterator, Mapping
from functools import cache, partial
from typing import Final, NamedTuple

from client.bundle import objects_at
from gateway.core.errors import Unreadable
from gateway.fhir.identity import record_id
from gateway.fhir.names import Resource
from gateway.hl7v2.arrival import Arrival
from gateway.hl7v2.conversion import convert
from gateway.hl7v2.implied import holds, implied
from gateway.hl7v2.message import Rejected, parse
from gateway.hl7v2.replay import Statement
from gateway.hl7v2.resources import Conversion, Converted
from gateway.records.sources import SourceMessage, is_kept, sources_of
from gateway.repository.store import ResourceStore
from ledger import queries
from ledger.access.decision import is_restricted
from ledger.ids import owner_of
from ledger.schema.record import RecordEntry, SourceEntry
from ledger.state import DecodedState

SOURCES_MAX: Final = 200
STATED_MAX: Final = 5_000
BYTES_MAX: Final = 32 << 20
"""For one message, the gateway reads at most `SOURCES_MAX` sources. Between them, they may state
`STATED_MAX` records and have this size."""


class Outdated(NamedTuple):
    """A stored record, and what an older message says about it."""

    version: int
    resource: Resource
    sent: Converted


class _Source(NamedTuple):
    """A kept message. `references` has the stored resources that its temporary URNs became."""

    arrived_ms: int
    resources: tuple[Converted, ...]
    patient: str
    references: dict[str, str]


def versions_of(state: DecodedState, record: bytes, latest: int) -> Iterator[RecordEntry | None]:
    """Yields the versions of `record` from the first to `latest`, with None for a missing one."""
    for version in range(1, latest + 1):
        yield queries.record_version(state, record, version)


def filed_under(resource: Resource, patient: str) -> dict[str, str]:
    """Maps the temporary URN `patient` to the Patient that `resource` names, if any. A record from
    before a merge keeps the Patient that it was filed under."""
    for _, subject in objects_at(resource, ("subject", "patient")):
        if "reference" in subject:
            return {patient: str(subject["reference"])}
    return {}


class Histories:
    """Finds the histories of the records that one message is too old for."""

    def __init__(self, store: ResourceStore, state: DecodedState, arrival: Arrival) -> None:
        self._store, self._state, self._arrival = store, state, arrival
        self._bytes_left = BYTES_MAX
        self._entry = cache(lambda record: store.record_index.entries([record]).get(record))

    async def of(self, records: Mapping[bytes, Outdated]) -> dict[bytes, list[Statement]]:
        """Returns the statements about each of `records` that has a history, in the order of their
        arrival. Raises `Unavailable` if this node lacks the content of a source."""
        in_thread = self._store.chain.in_thread
        explaining = await in_thread(partial(self._explaining, records))
        opened: dict[bytes, _Source | None] = {}
        for entries in explaining.values():
            for source in entries.keys() - opened.keys():
                opened[source] = await self._open(source, entries[source])

        def histories() -> dict[bytes, list[Statement]]:
            found = {}
            for record, entries in explaining.items():
                sources = [opened[source] for source in entries]
                if history := self._history(record, records[record], sources):
                    found[record] = history
            return found

        return await in_thread(histories)

    def _explaining(
        self, records: Mapping[bytes, Outdated]
    ) -> dict[bytes, dict[bytes, SourceEntry]]:
        """Returns the sources of each record that they explain, as far as the limits allow."""
        listing: dict[bytes, dict[bytes, SourceEntry]] = {record: {} for record in records}
        patients = {owner_of(record) for record in records}
        for source, entry in sources_of(self._state, [self._store.chain.owner], *patients).items():
            for record in listing.keys() & entry.records:
                listing[record][source] = entry
        explaining: dict[bytes, dict[bytes, SourceEntry]] = {}
        needed: dict[bytes, SourceEntry] = {}
        is_readable = cache(partial(is_kept, self._state))
        for record in sorted(records, key=lambda record: len(listing[record])):
            entries = listing[record]
            if not _are_few((needed | entries).values()):
                continue
            written = {name for entry in entries.values() for name in entry.transactions}
            versions = versions_of(self._state, record, records[record].version)
            if not all(version and version.transaction in written for version in versions):
                continue
            if all(map(is_readable, entries.values())):
                explaining[record] = entries
                needed |= entries
        return explaining

    async def _open(self, source: bytes, entry: SourceEntry) -> _Source | None:
        if self._bytes_left < 0:
            return None
        try:
            message = await self._arrival.intake.sources.open(source, entry)
        except Unreadable:
            return None
        self._bytes_left -= len(message.data)
        return await self._store.chain.in_thread(partial(self._mapped, source, entry, message))

    def _mapped(self, source: bytes, entry: SourceEntry, message: SourceMessage) -> _Source | None:
        """Returns None if the message cannot be mapped as it was when it arrived."""
        arrival, intake = self._arrival, self._arrival.intake
        sender = {**intake.senders, arrival.sender.name: arrival.sender}.get(message.sender)
        digest = intake.history.hash_of(message.sender, message.data)
        if sender is None or source != intake.sources.id_of(owner_of(source), digest):
            return None
        try:
            conversion = convert(parse(message.data, sender.charset), sender)
        except Rejected:
            return None
        if not conversion.resources:
            return None
        with self._store.vault.database.reading():
            references = self._references(conversion, entry.records)
        if references is None:
            return None
        patient = conversion.persons[0].patient.placeholder
        return _Source(entry.stored_ms, conversion.resources, patient, references)

    def _references(
        self, conversion: Conversion, records: Collection[bytes]
    ) -> dict[str, str] | None:
        """Finds the one of `records` that each resource was matched with when its message arrived.
        That record has had the resource's key since. Returns None if that does not settle it."""
        by_key: dict[tuple[str, str, str], list[bytes]] = {}
        for record in records:
            if entry := self._entry(record):
                for system, value in entry.tokens.get("identifier", ()):
                    by_key.setdefault((entry.type, system, value), []).append(record)
        references = {}
        for sent in conversion.resources:
            matched = by_key.get((sent.type, sent.key_system, sent.key), [])
            if len(matched) == 1:
                references[sent.placeholder] = f"{sent.type}/{record_id(matched[0])}"
        return references if len(references) == len(conversion.resources) else None

    def _history(
        self, record: bytes, outdated: Outdated, sources: list[_Source | None]
    ) -> list[Statement] | None:
        name = f"{outdated.sent.type}/{record_id(record)}"
        history = []
        for source in sources:
            if source is None:
                return None
            if said := _said_about(name, outdated, source):
                references = source.references | filed_under(outdated.resource, source.patient)
                history.append(Statement(said, references, source.arrived_ms))
            elif not is_restricted(self._state, record):  # Otherwise, it only added the label.
                return None
        return history


def _are_few(sources: Collection[SourceEntry]) -> bool:
    stated = sum(len(entry.records) for entry in sources)
    return len(sources) <= SOURCES_MAX and stated <= STATED_MAX


def _said_about(name: str, outdated: Outdated, source: _Source) -> Converted | None:
    for sent in source.resources:
        if source.references[sent.placeholder] == name:
            return sent
    for holder in source.resources:
        if holds(holder, outdated.sent) and (said := implied(holder, name, outdated.resource)):
            return said
    return None
