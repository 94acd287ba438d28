"""Maps a patient's source messages again, with the current mapping and settings.

The messages are applied in memory as they were on their arrival. A record is written only with
the last message that states it, so that readers never see an earlier value come back.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from client.builder import TransactionBuilder
from client.bundle import objects_at
from client.models.gateway import RejectedSource, Remapped
from gateway.fhir.bundles import Entry
from gateway.fhir.meta import RESTRICTED, labeled
from gateway.fhir.names import Resource
from gateway.fhir.outcome import problem
from gateway.hl7v2.comparison import Comparison
from gateway.hl7v2.conversion import convert
from gateway.hl7v2.history import without_future_time
from gateway.hl7v2.identity import Known
from gateway.hl7v2.intake import Filing, Intake
from gateway.hl7v2.message import Rejected, parse
from gateway.hl7v2.replay import Statement
from gateway.hl7v2.resources import (
    Converted,
    is_same_but_for_times,
    resolved,
    stamped,
    without,
)
from gateway.hl7v2.statements import versions_of
from gateway.records.sources import is_kept, sources_of
from gateway.repository.context import Context
from gateway.repository.transactions import Transaction
from ledger.identity.links import person_of
from ledger.schema.record import SourceEntry
from ledger.state import DecodedState

_UNCHANGED: Final = ("subject", "patient", "content", "presentedForm")
"""Mapping again never gives a stored resource another patient or other files."""


class _Progress:
    """What is known about one person's messages, and what replaying them has yielded so far."""

    def __init__(self, state: DecodedState, author: bytes, patient: bytes) -> None:
        found = sources_of(state, [author], *person_of(state, patient).merged(patient))
        self.kept = {source: logged for source, logged in found.items() if is_kept(state, logged)}
        self.missing = [logged for source, logged in found.items() if source not in self.kept]
        self.last_ms = {
            record: logged.stored_ms for logged in found.values() for record in logged.records
        }
        self.transactions = {
            transaction for logged in self.kept.values() for transaction in logged.transactions
        }
        self.skipped = {record for logged in self.missing for record in logged.records}
        self.replayed: dict[bytes, Resource] = {}
        self.statements: defaultdict[bytes, list[Statement]] = defaultdict(list)
        self.written: set[tuple[bytes, int | None]] = set()
        self.left_out: set[str] = set()

    def explains(self, state: DecodedState, record: bytes, latest: int) -> bool:
        """Returns whether the kept messages wrote every version of `record` up to `latest`."""
        versions = versions_of(state, record, latest)
        return record not in self.skipped and all(
            version
            and (
                version.transaction in self.transactions
                or (record, version.version) in self.written
            )
            for version in versions
        )


async def remap(intake: Intake, patient: bytes) -> Remapped:
    """Maps the kept messages about `patient` again. Raises `FhirProblem` if a sender is no longer
    configured, `ReadError` or `Busy`. It is safe to repeat."""
    chain = intake.store.chain

    def begin() -> _Progress:
        with chain.snapshot() as state:
            return _Progress(state, chain.owner, patient)

    progress = await chain.in_thread(begin)
    rejected = []
    for source, entry in progress.kept.items():
        try:
            await _replay(intake, progress, source, entry)
        except Rejected as error:
            # For example, a correction can also fit a result that arrived after it.
            rejected.append(RejectedSource(source, error.problem.code))
            progress.skipped.update(entry.records)
    return Remapped(
        len(progress.kept) - len(rejected),
        len(progress.missing),
        tuple(sorted({record for record, _ in progress.written})),
        tuple(sorted(progress.skipped & progress.replayed.keys())),
        len(progress.left_out),
        tuple(rejected),
    )


async def _replay(intake: Intake, progress: _Progress, source: bytes, entry: SourceEntry) -> None:
    store = intake.store
    name, data = await intake.sources.open(source, entry)
    if (sender := intake.senders.get(name)) is None:
        text = f"the sender {name} of a stored message is not configured"
        raise problem(409, "hl7v2.unknown_sender", text, fix="add the sender to node.toml")
    conversion = await store.chain.in_thread(lambda: convert(parse(data, sender.charset), sender))
    if not conversion.resources:
        progress.skipped.update(entry.records)
        return
    person = conversion.persons[0]
    filing = _Refiling(intake, sender, source, data, conversion, person, progress=progress)
    results = await filing.store_in(intake.repository(source))
    replay = filing.comparison
    assert isinstance(replay, _Replay), "a stored message must have been compared"
    created = {
        str(result.step.entry.full_url): f"{result.step.type}/{result.fhir_id}"
        for result in results
    }
    ids = replay.records(results)
    progress.replayed |= {
        ids[name]: resolved(resource, created) for name, resource in replay.after.items()
    }
    for sent, references, _ in replay.sent:
        if sent.placeholder in ids:
            statement = Statement(sent, {**references, **created}, entry.stored_ms)
            progress.statements[ids[sent.placeholder]].append(statement)
    progress.written |= {(bytes.fromhex(str(result.fhir_id)), result.version) for result in results}


@dataclass(repr=False, kw_only=True)
class _Refiling(Filing):
    """The `Writes` for a stored message, whose `digest` is its source ID."""

    progress: _Progress

    def compare(self, context: Context) -> Comparison:
        return _Replay(context, self)


class _Replay(Comparison):
    """Applies a message to what the earlier ones have yielded, instead of to what is stored."""

    def __init__(self, context: Context, filing: _Refiling) -> None:
        super().__init__(context, filing)
        self._progress, self._source = filing.progress, filing.progress.kept[filing.digest]
        self._histories = self._progress.statements
        self.sent: list[Statement] = []
        self.after: dict[str, Resource] = {}
        """The message's resources after it was applied, by temporary URN."""

    def _before(self, converted: Converted) -> Resource | None:
        stored = self._stored.get(converted.placeholder)
        before = self._progress.replayed.get(stored.record) if stored else None
        return before and without_future_time(before, converted, self._source.stored_ms)

    def _may_concern(self, name: str) -> bool:
        return self._stored[name].record in self._source.records  # A merge may have come later.

    def _patient_writes(self, known: Known | None) -> tuple[dict[str, Resource], list[Converted]]:  # noqa: ARG002
        return {}, []

    def _changes(self, known: Known | None) -> Transaction:
        if known is None:
            self._progress.skipped.update(self._source.records)
            return Transaction(self._context, ())
        self._leave_out_uncertain(known)
        self.sent = self._statements()
        entries = self._writes(*self._entries(known))
        stated = {stored.record for name, stored in self._stored.items() if name in self.after}
        if not entries and stated <= set(self._source.records):
            return Transaction(self._context, ())
        sources, source = self._filing.intake.sources, self._filing.digest

        def list_records(builder: TransactionBuilder, written: Sequence[bytes]) -> None:
            sources.add(builder, source, {*stated, *written}, None)

        return Transaction(self._context, entries, list_records)

    def _leave_out_uncertain(self, known: Known) -> None:
        """Skips the records that the message changed but does not name now. A new resource could be
        one of those under another key, or something that a missing message has withdrawn."""
        progress, source = self._progress, self._source
        names = {converted.placeholder for converted in self._conversion.resources}
        named = {stored.record for name, stored in self._stored.items() if name in names}
        type_of = self._store.record_index.type_of
        lost = {
            record
            for record in {*source.records} - named
            if type_of(record) not in {"Patient", "Binary"}
        }
        progress.skipped |= lost
        has_gap = any(missing.stored_ms >= source.stored_ms for missing in progress.missing)
        new = names - self._stored.keys()
        is_uncertain = lost or has_gap or known.record not in source.records
        if new and (is_uncertain or new & progress.left_out):
            progress.left_out |= new
            progress.skipped |= named  # They would lose their references to what is left out.
            self._conversion = without(self._conversion, new)

    def _writes(self, entries: Sequence[Entry], latest: Sequence[Converted]) -> list[Entry]:
        """Notes what the message's `entries` yield, and returns the entries to store now."""
        progress, writes = self._progress, dict[str, Resource]()
        applied = {entry.full_url: entry.resource for entry in entries if entry.resource}
        newest = {resource.placeholder for resource in latest}
        for converted in self._conversion.resources:
            name, stored = converted.placeholder, self._stored.get(converted.placeholder)
            if (after := applied.get(name) or self._before(converted)) is None:
                if stored is not None:  # An edit has overruled the message.
                    progress.skipped.add(stored.record)
                    self.after[name] = stored.resource
                continue
            self.after[name] = stamped(converted, after) if name in newest else after
            if stored is None:
                writes |= {
                    placeholder: applied[placeholder]
                    for placeholder in (name, *converted.binaries)
                    if placeholder in applied
                }
            elif progress.last_ms.get(stored.record, 0) <= self._source.stored_ms:
                if not progress.explains(self._state, stored.record, stored.version):
                    progress.skipped.add(stored.record)
                elif update := _update(stored.resource, self.after[name]):
                    writes[name] = update
        return [self._entry(index, *write) for index, write in enumerate(writes.items())]


def _update(stored: Resource, replayed: Resource) -> Resource | None:
    """Returns the next version of `stored`, or None if `replayed` differs only in its times."""
    after = {name: element for name, element in replayed.items() if name not in _UNCHANGED}
    after |= {name: stored[name] for name in (*_UNCHANGED, "id", "meta") if name in stored}
    if RESTRICTED in (label for _, label in objects_at(replayed, ("meta.security",))):
        after = labeled(after)
    return None if is_same_but_for_times(after, stored) else after
