"""Compares what an HL7 v2 message says about one person with the stored records.

It decrypts the organization's own records without an access log entry. Stored content must
therefore never appear in an acknowledgment.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from chain import errors
from chain.types import DAY_MS
from client.builder import TransactionBuilder
from client.bundle import objects_at
from gateway.core.errors import Denied, ReadError, Retracted
from gateway.fhir.bundles import Entry, Request
from gateway.fhir.copies import has_label
from gateway.fhir.demographics import Demographics
from gateway.fhir.identity import record_id
from gateway.fhir.meta import labeled
from gateway.fhir.names import NAMED_TAG, SENDER_TAG, Resource, coding
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.validation import validate
from gateway.hl7v2 import identity
from gateway.hl7v2.arrival import Arrival
from gateway.hl7v2.doses import divide
from gateway.hl7v2.edits import VERSION_TAG, Edits, Stored
from gateway.hl7v2.event_times import EventTimes
from gateway.hl7v2.identity import Known
from gateway.hl7v2.matching import KEPT_BOTH, KEPT_DOSE, Matcher, is_same_fact
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.omissions import Omissions, results_of
from gateway.hl7v2.patient_update import former_details, update_patient
from gateway.hl7v2.record_update import RecordUpdate, Target
from gateway.hl7v2.replay import Statement, is_newest
from gateway.hl7v2.resources import (
    Converted,
    is_withdrawn,
    stamped,
    with_event_time,
    without,
)
from gateway.hl7v2.statements import Histories, Outdated, filed_under
from gateway.index.outside_names import Extent, Identifier
from gateway.patients.known_patients import AnotherPerson
from gateway.records.decrypting import Opened
from gateway.records.sources import SourceMessage, files_of, is_gone
from gateway.repository.attempt import StepResult
from gateway.repository.client_ids import VERSION_CONFLICT
from gateway.repository.context import Context
from gateway.repository.erased_care import ErasedCare
from gateway.repository.transactions import Transaction
from ledger.access.decision import is_restricted
from ledger.identity.persons import has_keys, survivor
from ledger.ids import owner_of
from ledger.state import decoded

_Found = tuple[Known | None, Known | None, dict[str, bytes], set[str]]
MERGE_PROPOSED: Final = Problem(
    "hl7v2.merge_proposed",
    "a patient has keys, so the merge takes effect only after a privacy officer has approved it",
    "MRG",
    1,
)
ERASED: Final = Problem(
    "hl7v2.erased",
    "what the patient has had erased was left out; remove it from the sending system, or send new "
    "care under a new visit or order number, and an allergy with a new date (AL1-6 or IAM-13)",
)


@dataclass
class _Unmoved(Exception):  # noqa: N818 - not an error
    """A message about `patient` names `records` of a pseudonym from which they were separated."""

    records: set[bytes]
    patient: bytes


@dataclass
class _TooOld(Exception):  # noqa: N818 - not an error
    """A message is older than the latest event about each of `records`."""

    records: dict[bytes, Outdated]


class Comparison:
    """Compares what a message says about one person with the stored records, for one attempt."""

    def __init__(self, context: Context, filing: Arrival) -> None:
        self._context = context
        self._store = context.store
        self._filing = filing
        self._sender = filing.sender
        self._conversion = filing.conversion
        self._person = filing.person
        self.is_repeat = False
        self._former: list[Demographics] = []
        self._state = decoded(self._store.chain.state)
        self._found: _Found | None = None
        self._stored: dict[str, Stored] = {}
        """The stored resources that the message concerns, by temporary URN or FHIR reference."""
        self._edits = Edits(context, self._stored)
        self._omissions = Omissions(context, self._state, self._stored)
        self._inheriting: set[str] = set()
        """The temporary URNs of the documents whose original is restricted."""
        self._unrestricted_originals: set[bytes] = set()
        self.warnings: list[Problem] = []
        self._duplicates: dict[str, tuple[Sequence[str], bool]] = {}
        """The vaccinations that have further Immunizations with their key, each with the references
        of those and whether one was erased."""
        self._with_neighbors: set[str] = set()
        self._replaced_lines: Mapping[str, set[bytes]] = {}
        self._kept_lines: Mapping[str, set[bytes]] = {}
        self._latest: list[Converted] = []
        self._histories: Mapping[bytes, Sequence[Statement]] | None = None
        """The statements that made the records for which the message is too old, once read."""

    async def transaction(self) -> Transaction:
        """Returns the transaction that stores the changes. It is empty for a repeated message."""
        try:
            return await self._compare()
        except Rejected, AnotherPerson, FhirProblem, ReadError:
            # A repeat is compared only to restore its event times, so errors do not matter.
            if not self.is_repeat:
                raise
            return Transaction(self._context, ())

    def records(self, results: Sequence[StepResult]) -> dict[str, bytes]:
        """Returns the ids of the stored records and of those in `results`, by temporary URN."""
        ids = {name: stored.record for name, stored in self._stored.items()}
        ids |= {
            str(result.step.entry.full_url): bytes.fromhex(str(result.fhir_id))
            for result in results
        }
        return ids

    def events(self, results: Sequence[StepResult]) -> dict[bytes, Converted]:
        """Returns the message's content for each record that has no later event, given the
        `results` of the transaction."""
        ids = self.records(results)
        return {ids[said.placeholder]: said for said in self._latest if said.placeholder in ids}

    async def _compare(self) -> Transaction:
        def begin() -> _Found:
            self.is_repeat = self._filing.intake.history.has(self._filing.digest)
            return self._look_up(may_move=True)

        try:
            self._found = await self._querying(begin)
        except _Unmoved as unmoved:
            await self._move_first(unmoved)
            self._found = await self._querying(self._look_up)
        known, other, records, erased = self._found
        if erased:
            if not self.is_repeat:
                self.warnings.append(ERASED)
            if self._person.patient.placeholder in erased:
                return Transaction(self._context, ())
            self._conversion = without(self._conversion, erased)
        await self._read(known, records)
        try:
            transaction = await self._querying(partial(self._changes, known))
        except _TooOld as too_old:
            histories = Histories(self._store, self._state, self._filing)
            self._histories = await histories.of(too_old.records)
            transaction = await self._querying(partial(self._changes, known))
        if known is not None and other is not None and not self.is_repeat:
            await self._merge(owner_of(other.record), owner_of(known.record))
        return transaction

    async def _read(self, known: Known | None, records: Mapping[str, bytes]) -> None:
        """Reads the `records` that the message names, and all else that applying it needs."""
        await self._open(records)
        pid = self._person.patient
        patient = self._stored.get(pid.placeholder)
        if patient is not None and patient.version > 1:
            self._former = await former_details(
                self._context, pid, patient.record, patient.resource
            )
        if self._duplicates:
            await self._context.in_thread(self._divide_doses)
        if any(map(self._omissions.may_follow_from, self._conversion.resources)):
            await self._querying(partial(self._find_omitted, known))
            await self._open(self._omissions.records)
        await self._edits.read()

    async def _move_first(self, unmoved: _Unmoved) -> None:
        """Moves the records that the message updates, instead of waiting for a whole separation."""
        moved = await self._filing.intake.repairs.move_now(unmoved.records, unmoved.patient)
        await self._store.index_status.wait_until_current(by_patient=True)
        for record in moved:
            forget = partial(self._store.record_index.forget, owner_of(record), None, record)
            await self._context.in_thread(forget)

    def _changes(self, known: Known | None) -> Transaction:
        entries, self._latest = self._entries(known)
        if self.is_repeat:
            return Transaction(self._context, ())
        added_beside_similar = self._with_neighbors - self._stored.keys()
        if added_beside_similar:
            self.warnings.append(KEPT_BOTH)
        return Transaction(self._context, entries, partial(self._mark, entries), expects_new=True)

    def _mark(
        self, entries: Sequence[Entry], builder: TransactionBuilder, written: Sequence[bytes]
    ) -> None:
        """Adds the actions that record the message's acceptance and keep it as a source."""
        self._check_originals()
        filing = self._filing
        intake = filing.intake
        if self._person is self._conversion.persons[-1]:
            builder.add(intake.history.marks.of(filing.digest))
        assert self._found is not None, "a stored message must have been looked up"
        known, other, _, erased = self._found
        after = {name: stored.resource for name, stored in self._stored.items()}
        after |= {str(entry.full_url): entry.resource or {} for entry in entries}
        statements = (*self._conversion.resources, *self._latest)
        stated = [after.get(said.placeholder, said.changes) for said in statements]
        is_kept = not erased and not any(map(is_withdrawn, stated))
        names = {said.placeholder for said in statements}
        records = [patient.record for patient in (known, other) if patient] + [*written]
        records += [stored.record for name, stored in self._stored.items() if name in names]
        # A message that repeats a stored file contains it without writing it.
        carriers = {sent.placeholder for sent in self._conversion.resources if sent.binaries}
        with_files = [stored.record for name, stored in self._stored.items() if name in carriers]
        files = files_of(self._state, with_files)
        gone = {file for file in files if is_gone(self._state, file)}
        records += files - gone
        digest = intake.history.hash_of(self._sender.name, filing.data)
        source = intake.sources.id_of(owner_of(records[0]), digest)
        message = SourceMessage(self._sender.name, filing.data) if is_kept and not gone else None
        listed = intake.sources.add(builder, source, records, message)
        self._mark_times(builder, listed, written)

    def _mark_times(
        self, builder: TransactionBuilder, listed: Sequence[bytes], written: Sequence[bytes]
    ) -> None:
        """Adds the times of the `listed` records that the message confirms. Those that it has
        `written` carry their own."""
        confirmed = self.events(())
        for record in written:
            confirmed.pop(record, None)
        time_marks = self._filing.intake.history.time_marks
        for position, record in enumerate(listed):
            if record in confirmed:
                builder.add(time_marks.of(position, EventTimes.of(confirmed[record])))

    def _check_originals(self) -> None:
        """Makes the message start over if an addendum's original has become restricted. The
        transaction's locks keep that from happening after this check."""
        state = decoded(self._store.chain.state)
        if any(is_restricted(state, original) for original in self._unrestricted_originals):
            raise errors.Rejected(VERSION_CONFLICT, "version")

    async def _querying[T](self, work: Callable[[], T]) -> T:
        """Runs `work` in a thread, with one database transaction for all its queries."""

        def in_transaction() -> T:
            with self._store.vault.database.reading():
                return work()

        return await self._context.in_thread(in_transaction)

    async def was_overtaken(self) -> bool:
        """Returns whether a concurrent registration, move or deletion has changed which patient and
        records the message refers to since this attempt looked them up."""
        await self._store.index_status.wait_until_current(by_patient=True)
        return self._found is not None and self._found != await self._querying(self._look_up)

    def _look_up(self, *, may_move: bool = False) -> _Found:
        """Returns (known, other, records, erased). `known` is the stored patient of the message,
        and `other` is a patient to merge into `known`. Either can be None. `records` maps the
        temporary URN of each of the message's resources that is already stored to its record id.
        `erased` has the URNs of those that must not be stored, even the Patient's.
        With `may_move`, raises `_Unmoved` if a separation may have yet to move some records."""
        person = self._person
        store = self._store
        known = identity.find_patient(store, person.numbers, person.patient, self._filing.confirmed)
        other = identity.find_patient(store, person.prior, person.patient)
        if known is None:
            known = other
        if known is not None and other is not None and known.record == other.record:
            other = None  # The numbers name only one stored patient, so there is nothing to merge.
        if other is not None and self._conversion.event != "ADT^A40":
            raise identity.another_person(("identifier",))
        if may_move and known is not None:
            patient = owner_of(known.record)
            left = identity.left_behind(store, self._conversion.resources, patient)
            if left:
                raise _Unmoved(left, patient)
        records, erased = self._records(known)
        return known, other, records, erased

    def _records(self, known: Known | None) -> tuple[dict[str, bytes], set[str]]:
        person = self._person
        store = self._store
        records = {} if known is None else {person.patient.placeholder: known.record}
        permissions = self._context.permissions(self._state)
        patient = identity.renumbered(person.patient.resource, person)
        care = ErasedCare(store, owner_of(known.record) if known else None, [patient])
        resources = self._filing.conversion.resources
        self._duplicates = {}
        matcher = Matcher(store, known)
        found = matcher.find(resources)
        # A correction of an erased result must not fall on the one that remains.
        inexact = {
            sent.placeholder: sent.resource
            for sent in resources
            if sent.placeholder in found and not matcher.with_key(sent, sent.key)
        }
        gone = care.among(inexact, by_date=False)
        for sent in resources:
            record = found.get(sent.placeholder)
            if record and sent.placeholder not in gone:
                others = matcher.all_with_key(sent, sent.key)[1:] if sent.fact.doses else []
                duplicates = {f"{sent.type}/{record_id(other)}": other for other in others}
                name = Identifier(sent.type, sent.key_system, sent.key)
                has_erased = bool(sent.fact.doses and care.names([name]))
                if has_erased or others:
                    self._duplicates[sent.placeholder] = list(duplicates), has_erased
                # Deny even an unchanged record, or an AA would confirm a guess of its content.
                for decision in map(permissions.decision, (record, *others)):
                    if decision is not None and not decision.permit:
                        raise Denied(decision)
                records |= {sent.placeholder: record, **duplicates}
            if sent.parent and sent.type == "DocumentReference":
                self._note_original(sent, matcher.original_of(sent), care)
        erased = self._erased(care, records)
        for sent in resources:
            if sent.placeholder not in records and sent.placeholder not in erased:
                matcher.check_unused(sent)
        self._with_neighbors = matcher.with_neighbors - erased
        self._replaced_lines = matcher.replaced_lines
        self._kept_lines = matcher.kept_lines
        return records, erased

    def _note_original(self, addendum: Converted, original: bytes | None, care: ErasedCare) -> None:
        # An erased original may have been restricted.
        was_erased = care.names([Identifier(addendum.type, addendum.key_system, addendum.parent)])
        if was_erased or (original is not None and is_restricted(self._state, original)):
            self._inheriting.add(addendum.placeholder)
        elif original is not None:
            self._unrestricted_originals.add(original)

    def _erased(self, care: ErasedCare, stored: Mapping[str, bytes]) -> set[str]:
        """Returns the temporary URNs of the erased care in the message, given those that are
        `stored`. An erased patient is registered again only by new care or a registration."""
        pid = self._person.patient
        resources = self._filing.conversion.resources
        new = {
            sent.placeholder: sent.resource for sent in resources if sent.placeholder not in stored
        }
        erased = set(care.among(new))
        # An erased allergy must not overwrite a later report of it either.
        dated = {
            sent.placeholder: sent.resource for sent in resources if "recordedDate" in sent.changes
        }
        again = care.among({name: dated[name] for name in dated if name in stored}, by_date=False)
        erased |= {name for name, erasure in again.items() if erasure.extent == Extent.RECORD}
        if care.erasure:
            # New care may have taken over the key of an old message's resource.
            erased |= {sent.placeholder for sent in resources if care.is_past(stamped(sent, {}))}
            is_absent = pid.placeholder not in stored or care.is_past(pid.resource)
            # A registration from the day of the erasure may be the one that was erased.
            event_day = pid.event_time.earliest.timestamp() * 1_000 // DAY_MS
            is_later = event_day > care.erasure.day
            is_added = self._conversion.event == "ADT^A28" and pid.has_event_time and is_later
            if is_absent and len(erased) == len(resources) and not is_added:
                erased.add(pid.placeholder)
        return erased

    async def _open(self, records: Mapping[str, bytes]) -> None:
        outcomes = await self._context.read_stored([(record, None) for record in records.values()])

        def keep() -> None:
            for name, outcome in zip(records, outcomes, strict=True):
                if isinstance(outcome, Opened):
                    self._stored[name] = Stored.of(outcome)
                elif name == self._person.patient.placeholder or not isinstance(outcome, Retracted):
                    raise outcome
            self._drop_other_facts(records)

        if records:
            await self._context.in_thread(keep)

    def _drop_other_facts(self, opened: Mapping[str, bytes]) -> None:
        for sent in self._conversion.resources:
            stored = self._stored.get(sent.placeholder)
            if stored is not None and sent.placeholder in opened:
                content = with_event_time(sent, stored.resource, stored.timestamp_ms)
                if not is_same_fact(sent, content, self._store.time_zone):
                    del self._stored[sent.placeholder]

    def _divide_doses(self) -> None:
        resources: list[Converted] = []
        for sent in self._conversion.resources:
            resources += self._divided(sent)
        self._conversion = replace(self._conversion, resources=tuple(resources))

    def _divided(self, sent: Converted) -> Iterator[Converted]:
        """Applies each RXA to the Immunization that has its dose, if a merge has left several. The
        others get no changes, but share the message's restriction and source."""
        own = sent.placeholder
        stored = self._stored
        if own not in stored or own not in self._duplicates:
            yield sent
            return
        duplicates, has_erased = self._duplicates[own]
        names = [name for name in (own, *duplicates) if name in stored]
        before = [self._before(replace(sent, placeholder=name)) or {} for name in names]
        shares, is_unclear = divide(sent.fact.doses, before, has_erased=has_erased)
        if is_unclear and KEPT_DOSE not in self.warnings:
            self.warnings.append(KEPT_DOSE)
        # The message's observations refer to its placeholder, so a changed record must have that.
        first = next((name for name, share in zip(names, shares, strict=True) if share), names[0])
        stored[own], stored[first] = stored[first], stored[own]
        for name, doses in zip(names, shares, strict=True):
            changes = sent.changes if doses else {}
            fact = replace(sent.fact, doses=tuple(doses))
            placeholder = {own: first, first: own}.get(name, name)
            yield replace(sent, placeholder=placeholder, changes=changes, fact=fact)

    def _restricted_reports(self) -> list[Converted]:
        return [
            sent
            for sent in self._conversion.resources
            if sent.is_restricted
            or sent.placeholder in self._inheriting
            or self._is_hidden(sent.placeholder)
        ]

    def _is_hidden(self, name: str) -> bool:
        """Returns whether `name` is stored and restricted. A report does not count without a label
        of its own, because one restricted result must not hide the others."""
        stored = self._stored.get(name)
        if stored is None or not is_restricted(self._state, stored.record):
            return False
        is_report = stored.resource["resourceType"] == "DiagnosticReport"
        more_labels = self._store.category_rules.restricted_labels
        return not is_report or has_label(stored.resource, more_labels)

    def _find_omitted(self, known: Known | None) -> None:
        restricted = {sent.placeholder for sent in self._restricted_reports()}
        self._omissions.find(self._conversion.resources, known, restricted, self._replaced_lines)
        self._omissions.add_kept_lines(self._kept_lines)

    def _entries(self, known: Known | None) -> tuple[list[Entry], list[Converted]]:
        """Returns (the FHIR bundle entries that store the message, those of its statements that no
        newer message has followed). `known` is the stored patient, or None for a new one."""
        targets = self._targets()
        writes, latest = self._patient_writes(known)
        update = RecordUpdate(targets, self._edits.overrule)
        update.apply(self._statements(), self._omissions.members, self._omissions.kept_lines)
        writes |= update.writes
        if not self.is_repeat:
            self.warnings += update.warnings
        # Even a late message can restrict records, so that message order does not decide access.
        reports = self._restricted_reports()
        hidden = {report.placeholder for report in reports}
        for report in reports:
            hidden.update(results_of(report.changes))
            if report.type == "DiagnosticReport":
                hidden |= self._stored.keys() & self._omissions.members[report.placeholder]
        for name in sorted(hidden):
            if not self._is_hidden(name):
                writes[name] = labeled(writes.get(name) or self._stored[name].resource)
        entries = [self._entry(index, *write) for index, write in enumerate(writes.items())]
        return entries, latest + update.latest

    def _statements(self) -> list[Statement]:
        references = {
            name: f"{stored.resource['resourceType']}/{record_id(stored.record)}"
            for name, stored in self._stored.items()
        }
        now_ms = self._store.chain.clock.wall_ms()
        statements = []
        for sent in self._conversion.resources:
            stored = self._stored.get(sent.placeholder)
            own = filed_under(stored.resource, self._person.patient.placeholder) if stored else {}
            statements.append(Statement(sent, references | own, now_ms))
        return statements

    def _targets(self) -> dict[str, Target]:
        """Returns the stored resources that the message may change. Raises `_TooOld` if it needs
        histories that have not been read yet."""
        targets: dict[str, Target] = {}
        outdated: dict[bytes, Outdated] = {}
        for sent in self._conversion.resources:
            name = sent.placeholder
            for member in self._omissions.omitted_by(name):
                omitted = self._before(replace(sent, placeholder=member, changes={}))
                if omitted:
                    targets[member] = Target(omitted)
            before = self._before(sent)
            if before is None:
                continue
            stored = self._stored[name]
            targets[name] = Target(before, self._history_of(stored.record), stored.is_edit)
            # The doses of a merged patient were divided by what their other records had then.
            is_divided = sent.fact.doses and self._duplicates
            if not is_newest(sent, before) and not is_divided:
                outdated[stored.record] = Outdated(stored.version, stored.resource, sent)
        if outdated and self._histories is None and not self.is_repeat:
            raise _TooOld(outdated)
        return targets

    def _history_of(self, record: bytes) -> Sequence[Statement]:
        return (self._histories or {}).get(record, ())

    def _before(self, converted: Converted) -> Resource | None:
        stored = self._stored.get(converted.placeholder)
        if stored is None:
            return None
        history = self._filing.intake.history
        now_ms = self._store.chain.clock.wall_ms()
        content = with_event_time(converted, stored.resource, stored.timestamp_ms)
        return history.with_latest_time(stored.record, content, converted, now_ms)

    def _patient_writes(self, known: Known | None) -> tuple[dict[str, Resource], list[Converted]]:
        """Returns the Patient to store, if any, by its temporary URN, and the message's Patient if
        its event is the latest. `known` is the stored patient, or None for a new one."""
        pid = self._person.patient
        update = update_patient(
            self._store,
            self._filing,
            known,
            self._before(pid),
            is_overruled=lambda details: self._edits.overrule(details, {}),
            former=self._former,
        )
        self.warnings += update.warnings
        writes = {} if update.patient is None else {pid.placeholder: update.patient}
        latest = [pid] if update.is_latest else []
        return writes, latest

    def _entry(self, index: int, name: str, resource: Resource) -> Entry:
        stored = self._stored.get(name)
        ours = (SENDER_TAG, VERSION_TAG, NAMED_TAG)
        tags = [
            tag for _, tag in objects_at(resource, ("meta.tag",)) if tag.get("system") not in ours
        ]
        meta = next((found for _, found in objects_at(resource, ("meta",))), {})
        tags.append(coding(SENDER_TAG, self._sender.name))
        known = self._found[0] if self._found else None
        if known is not None and known.is_merged:
            tags.append(coding(NAMED_TAG, record_id(known.named)))
        if stored is not None:
            tags.append(coding(VERSION_TAG, str(stored.version + 1)))
        resource = {**resource, "meta": {**meta, "tag": [*tags]}}
        kind = str(resource["resourceType"])
        # The conversion has validated other new resources. It does not cover attached files, nor a
        # Patient's former numbers.
        if stored is not None or kind in ("Binary", "Patient"):
            invalid = validate(resource)
            if invalid is not None:
                raise invalid
        if stored is None:
            # Position and content depend on what is stored, so they can differ in a repeat.
            key = [name, resource.get("identifier")]
            return Entry(index, name, resource, Request("POST", kind), identity=key)
        update = Request(
            "PUT",
            kind,
            record_id(stored.record),
            if_match=stored.version,
            correction=kind == "Patient",
        )
        return Entry(index, name, resource, update)

    async def _merge(self, patient: bytes, into: bytes) -> None:
        store = self._store
        token = self._context.token
        assert token is not None, "a message must be stored with a fencing token"
        await self._context.in_thread(lambda: store.known_patients.check_mergeable(patient, into))
        if has_keys(self._state, patient) and not has_keys(self._state, into):
            patient, into = into, patient  # Keep the id whose keys can open new records.
        await self._filing.intake.repairs.merge(patient, into, None, token)
        if survivor(decoded(store.chain.state), patient) == patient:
            self.warnings.append(MERGE_PROPOSED)
