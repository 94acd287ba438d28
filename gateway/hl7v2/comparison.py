"""Compares what an HL7 v2 message says about one person with the stored records.

It decrypts the organization's own records without an access log entry. Stored content must
therefore never appear in an acknowledgment.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple, TypeVar

from chain import errors
from chain.types import DAY_MS
from client import fhir_json
from client.builder import TransactionBuilder
from client.bundle import objects_at
from gateway.core.errors import Denied, ReadError, Retracted
from gateway.fhir.bundles import Entry, Request
from gateway.fhir.current import is_current
from gateway.fhir.demographics import Demographics
from gateway.fhir.identity import record_id, to_record
from gateway.fhir.meta import labeled
from gateway.fhir.names import NAMED_TAG, SENDER_TAG, Resource, coding
from gateway.fhir.outcome import FhirProblem
from gateway.fhir.validation import validate
from gateway.hl7v2 import identity
from gateway.hl7v2.arrival import Arrival
from gateway.hl7v2.doses import divide
from gateway.hl7v2.history import without_future_time
from gateway.hl7v2.identity import Known
from gateway.hl7v2.implied import is_canceled
from gateway.hl7v2.matching import KEPT_BOTH, KEPT_DOSE, Matcher, check_adjacent, is_same_fact
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.patient_update import former_details, update_patient
from gateway.hl7v2.record_update import RecordUpdate, Target
from gateway.hl7v2.replay import Statement, is_newest
from gateway.hl7v2.resources import (
    Converted,
    apply,
    is_withdrawn,
    stamped,
    with_event_time,
    without,
)
from gateway.hl7v2.statements import Histories, Outdated, filed_under
from gateway.index.outside_names import Extent, Identifier
from gateway.patients.known_patients import AnotherPerson
from gateway.records.reading import Opened
from gateway.records.sources import SourceMessage, files_of, is_gone
from gateway.repository.client_ids import VERSION_CONFLICT
from gateway.repository.context import Context
from gateway.repository.erased_care import ErasedCare
from gateway.repository.resources import with_drug_description
from gateway.repository.transactions import StepResult, Transaction
from ledger.access.decision import is_restricted
from ledger.identity.persons import has_keys, survivor
from ledger.ids import owner_of
from ledger.state import decoded

T = TypeVar("T")
_Found = tuple[Known | None, Known | None, dict[str, bytes], set[str]]
VERSION_TAG: Final = "urn:medlock:hl7v2-version"
"""The system of the `meta.tag` in which the intake stores the number of each version that it
writes. If the tag is missing or has another number, the version came from a FHIR update."""
EDITS_MAX: Final = 16
"""The maximum number of earlier versions of a resource that are examined to tell whether a message
would only undo updates that were made through the FHIR API."""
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


class _Stored(NamedTuple):
    record: bytes
    version: int
    resource: Resource
    timestamp_ms: int

    @property
    def is_edit(self) -> bool:
        """Whether this version is an update that did not come from an HL7 v2 message."""
        tags = [it for _, it in objects_at(self.resource, ("meta.tag",))]
        return self.version > 1 and coding(VERSION_TAG, str(self.version)) not in tags


def _stored(opened: Opened) -> _Stored:
    resource = fhir_json.parse(opened.content)
    assert isinstance(resource, dict), "an indexed record must be a resource"
    # The description may come from another member. If it is invalid, the update would be rejected.
    resource = with_drug_description(resource, [])
    return _Stored(opened.record, opened.entry.version, resource, opened.entry.timestamp_ms)


class Comparison:
    """Compares what a message says about one person with the stored records, for one attempt."""

    def __init__(self, context: Context, filing: Arrival) -> None:
        self._context, self._store, self._filing = context, context.store, filing
        self._sender, self._conversion = filing.sender, filing.conversion
        self._person = filing.person
        self._is_repeat = False
        self._former: list[Demographics] = []
        self._state = decoded(self._store.chain.state)
        self._found: _Found | None = None
        self._stored: dict[str, _Stored] = {}
        """The stored resources that the message concerns, by temporary URN or FHIR reference."""
        self._edits: defaultdict[str, list[tuple[Resource, int]]] = defaultdict(list)
        """The content that each FHIR update since the intake's last version replaced, and when."""
        self._unexamined_ms: dict[str, int] = {}
        """The time of the newest FHIR update that `_edits` has no room for."""
        self._inheriting: set[str] = set()
        """The temporary URNs of the documents whose original is restricted."""
        self._unrestricted_originals: set[bytes] = set()
        self._omitted: defaultdict[str, list[str]] = defaultdict(list)
        """The references of the members that the message omits, by the temporary URN of their
        visit, report or listed allergy."""
        self.warnings: list[Problem] = []
        self._duplicates: dict[str, tuple[Sequence[str], bool]] = {}
        """The vaccinations that have further Immunizations with their key, each with the references
        of those and whether one was erased."""
        self._with_neighbors: set[str] = set()
        self._replaced_lines: Mapping[str, set[bytes]] = {}
        self._latest: list[Converted] = []
        self._histories: Mapping[bytes, Sequence[Statement]] | None = None
        """The statements that made the records for which the message is too old, once read."""

    async def transaction(self) -> Transaction:
        """Returns the transaction that stores the changes. It is empty for a repeated message."""
        try:
            return await self._compare()
        except (Rejected, AnotherPerson, FhirProblem, ReadError):
            # A repeat is compared only to restore its event times, so errors do not matter.
            if not self._is_repeat:
                raise
            return Transaction(self._context, ())

    def records(self, results: Sequence[StepResult]) -> dict[str, bytes]:
        """Returns the ids of the stored records and of those in `results`, by temporary URN."""
        ids = {name: each.record for name, each in self._stored.items()}
        ids |= {str(it.step.entry.full_url): bytes.fromhex(str(it.fhir_id)) for it in results}
        return ids

    def events(self, results: Sequence[StepResult]) -> dict[bytes, Converted]:
        """Returns the message's content for each record that has no later event, given the
        `results` of the transaction."""
        ids = self.records(results)
        return {ids[it.placeholder]: it for it in self._latest if it.placeholder in ids}

    async def _compare(self) -> Transaction:
        def begin() -> _Found:
            self._is_repeat = self._filing.intake.history.has(self._filing.digest)
            return self._look_up(may_move=True)

        try:
            self._found = await self._querying(begin)
        except _Unmoved as unmoved:
            await self._move_first(unmoved)
            self._found = await self._querying(self._look_up)
        known, other, records, erased = self._found
        if erased:
            self.warnings += [] if self._is_repeat else [ERASED]
            if self._person.patient.placeholder in erased:
                return Transaction(self._context, ())
            self._conversion = without(self._conversion, erased)
        await self._open(records)
        pid = self._person.patient
        if (patient := self._stored.get(pid.placeholder)) and patient.version > 1:
            self._former = await former_details(
                self._context, pid, patient.record, patient.resource
            )
        if self._duplicates:
            await self._context.in_thread(self._divide_doses)
        if any(self._may_affect_others(sent) for sent in self._conversion.resources):
            await self._open(await self._querying(partial(self._others, known)))
        await self._open_edited()
        try:
            transaction = await self._querying(partial(self._changes, known))
        except _TooOld as too_old:
            histories = Histories(self._store, self._state, self._filing)
            self._histories = await histories.of(too_old.records)
            transaction = await self._querying(partial(self._changes, known))
        if known is not None and other is not None and not self._is_repeat:
            await self._merge(owner_of(other.record), owner_of(known.record))
        return transaction

    async def _move_first(self, unmoved: _Unmoved) -> None:
        """Moves the records that the message updates, instead of waiting for a whole separation."""
        moved = await self._filing.intake.repairs.move_now(unmoved.records, unmoved.patient)
        await self._store.index_status.wait_until_current()
        for record in moved:
            forget = partial(self._store.record_index.forget, owner_of(record), None, record)
            await self._context.in_thread(forget)

    def _changes(self, known: Known | None) -> Transaction:
        entries, self._latest = self._entries(known)
        if self._is_repeat:
            return Transaction(self._context, ())
        self.warnings += [KEPT_BOTH] if self._with_neighbors - self._stored.keys() else []
        return Transaction(self._context, entries, partial(self._mark, entries), expects_new=True)

    def _mark(
        self, entries: Sequence[Entry], builder: TransactionBuilder, written: Sequence[bytes]
    ) -> None:
        """Adds the actions that record the message's acceptance and keep it as a source."""
        self._check_originals()
        filing, intake = self._filing, self._filing.intake
        if self._person is self._conversion.persons[-1]:
            builder.add(intake.history.marks.of(filing.digest))
        assert self._found is not None, "a stored message must have been looked up"
        known, other, _, erased = self._found
        after = {name: each.resource for name, each in self._stored.items()}
        after |= {str(each.full_url): each.resource or {} for each in entries}
        statements = (*self._conversion.resources, *self._latest)
        stated = [after.get(said.placeholder, said.changes) for said in statements]
        is_kept = not erased and not any(map(is_withdrawn, stated))
        names = {said.placeholder for said in statements}
        records = [each.record for each in (known, other) if each] + [*written]
        records += [each.record for name, each in self._stored.items() if name in names]
        # A message that repeats a stored file contains it without writing it.
        carriers = {it.placeholder for it in self._conversion.resources if it.binaries}
        files = files_of(
            self._state, [it.record for name, it in self._stored.items() if name in carriers]
        )
        gone = {each for each in files if is_gone(self._state, each)}
        records += files - gone
        digest = intake.history.hash_of(self._sender.name, filing.data)
        source = intake.sources.id_of(owner_of(records[0]), digest)
        message = SourceMessage(self._sender.name, filing.data) if is_kept and not gone else None
        intake.sources.add(builder, source, records, message)

    def _check_originals(self) -> None:
        """Makes the message start over if an addendum's original has become restricted. The
        transaction's locks keep that from happening after this check."""
        state = decoded(self._store.chain.state)
        if any(is_restricted(state, original) for original in self._unrestricted_originals):
            raise errors.Rejected(VERSION_CONFLICT, "version")

    async def _querying(self, work: Callable[[], T]) -> T:
        """Runs `work` in a thread, with one database transaction for all its queries."""

        def in_transaction() -> T:
            with self._store.vault.database.reading():
                return work()

        return await self._context.in_thread(in_transaction)

    async def was_overtaken(self) -> bool:
        """Returns whether a concurrent registration, move or deletion has changed which patient and
        records the message refers to since this attempt looked them up."""
        await self._store.index_status.wait_until_current()
        return self._found is not None and self._found != await self._querying(self._look_up)

    def _look_up(self, *, may_move: bool = False) -> _Found:
        """Returns (known, other, records, erased). `known` is the stored patient of the message,
        and `other` is a patient to merge into `known`. Either can be None. `records` maps the
        temporary URN of each of the message's resources that is already stored to its record id.
        `erased` has the URNs of those that must not be stored, even the Patient's.
        With `may_move`, raises `_Unmoved` if a separation may have yet to move some records."""
        person, store = self._person, self._store
        known = identity.find_patient(store, person.numbers, person.patient, self._filing.confirmed)
        other = identity.find_patient(store, person.prior, person.patient)
        if other is not None and (known is None or known.record == other.record):
            known, other = known or other, None
        if other is not None and self._conversion.event != "ADT^A40":
            raise identity.another_person(("identifier",))
        if may_move and known is not None:
            patient = owner_of(known.record)
            if left := identity.left_behind(store, self._conversion.resources, patient):
                raise _Unmoved(left, patient)
        return known, other, *self._records(known)

    def _records(self, known: Known | None) -> tuple[dict[str, bytes], set[str]]:
        person, store = self._person, self._store
        records = {} if known is None else {person.patient.placeholder: known.record}
        permissions = self._context.permissions(self._state)
        patient = identity.renumbered(person.patient.resource, person)
        care = ErasedCare(store, owner_of(known.record) if known else None, [patient])
        resources, self._duplicates = self._filing.conversion.resources, {}
        matcher = Matcher(store, known)
        found = matcher.find(resources)
        # A correction of an erased result must not fall on the one that remains.
        inexact = (
            it for it in resources if it.placeholder in found and not matcher.with_key(it, it.key)
        )
        gone = care.among({it.placeholder: it.resource for it in inexact}, by_date=False)
        for each in resources:
            if (record := found.get(each.placeholder)) and each.placeholder not in gone:
                others = matcher.all_with_key(each, each.key)[1:] if each.fact.doses else []
                duplicates = {f"{each.type}/{record_id(it)}": it for it in others}
                name = Identifier(each.type, each.key_system, each.key)
                if (has_erased := bool(each.fact.doses and care.names([name]))) or others:
                    self._duplicates[each.placeholder] = list(duplicates), has_erased
                # Deny even an unchanged record, or an AA would confirm a guess of its content.
                for decision in map(permissions.decision, (record, *others)):
                    if decision is not None and not decision.permit:
                        raise Denied(decision)
                records |= {each.placeholder: record, **duplicates}
            if each.parent and each.type == "DocumentReference":
                self._note_original(each, matcher.original_of(each), care)
        erased = self._erased(care, records)
        for each in resources:
            if each.placeholder not in records and each.placeholder not in erased:
                matcher.check_unused(each)
        self._with_neighbors = matcher.with_neighbors - erased
        self._replaced_lines = matcher.replaced_lines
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
        pid, resources = self._person.patient, self._filing.conversion.resources
        new = {it.placeholder: it.resource for it in resources if it.placeholder not in stored}
        erased = set(care.among(new))
        # An erased allergy must not overwrite a later report of it either.
        dated = {it.placeholder: it.resource for it in resources if "recordedDate" in it.changes}
        again = care.among({it: dated[it] for it in dated if it in stored}, by_date=False)
        erased |= {name for name, each in again.items() if each.extent == Extent.RECORD}
        if care.erasure:
            # New care may have taken over the key of an old message's resource.
            erased |= {it.placeholder for it in resources if care.is_past(stamped(it, {}))}
            is_absent = pid.placeholder not in stored or care.is_past(pid.resource)
            # A registration from the day of the erasure may be the one that was erased.
            is_later = pid.event_time.earliest.timestamp() * 1_000 // DAY_MS > care.erasure.day
            is_added = self._conversion.event == "ADT^A28" and pid.has_event_time and is_later
            if is_absent and len(erased) == len(resources) and not is_added:
                erased.add(pid.placeholder)
        return erased

    async def _open(self, records: Mapping[str, bytes]) -> None:
        outcomes = await self._context.read_stored([(each, None) for each in records.values()])

        def keep() -> None:
            for name, each in zip(records, outcomes, strict=True):
                if isinstance(each, Opened):
                    self._stored[name] = _stored(each)
                elif name == self._person.patient.placeholder or not isinstance(each, Retracted):
                    raise each
            self._drop_other_facts(records)

        if records:
            await self._context.in_thread(keep)

    def _drop_other_facts(self, opened: Mapping[str, bytes]) -> None:
        for each in self._conversion.resources:
            if each.placeholder in opened and (stored := self._stored.get(each.placeholder)):
                content = with_event_time(each, stored.resource, stored.timestamp_ms)
                if not is_same_fact(each, content, self._store.time_zone):
                    del self._stored[each.placeholder]

    def _divide_doses(self) -> None:
        resources = (it for each in self._conversion.resources for it in self._divided(each))
        self._conversion = replace(self._conversion, resources=tuple(resources))

    def _divided(self, sent: Converted) -> Iterator[Converted]:
        """Applies each RXA to the Immunization that has its dose, if a merge has left several. The
        others get no changes, but share the message's restriction and source."""
        own, stored = sent.placeholder, self._stored
        duplicates, has_erased = self._duplicates.get(own, ((), False))
        names = [it for it in (own, *duplicates) if it in stored and self._may_concern(it)]
        if not (names and own in stored and own in self._duplicates):
            yield sent
            return
        before = [self._before(replace(sent, placeholder=it)) or {} for it in names]
        shares, is_unclear = divide(sent.fact.doses, before, has_erased=has_erased)
        self.warnings += [KEPT_DOSE] if is_unclear and KEPT_DOSE not in self.warnings else []
        # The message's observations refer to its placeholder, so a changed record must have that.
        first = next((name for name, it in zip(names, shares, strict=True) if it), names[0])
        stored[own], stored[first] = stored[first], stored[own]
        for name, doses in zip(names, shares, strict=True):
            changes = sent.changes if doses else {}
            fact = replace(sent.fact, doses=tuple(doses))
            placeholder = {own: first, first: own}.get(name, name)
            yield replace(sent, placeholder=placeholder, changes=changes, fact=fact)

    def _may_concern(self, name: str) -> bool:  # noqa: ARG002 - a replay knows better
        """Returns whether the message may be about the stored resource `name`."""
        return True

    async def _open_edited(self) -> None:
        for name, current in self._stored.items():
            after = current
            while after.is_edit:
                if len(self._edits[name]) == EDITS_MAX:
                    self._unexamined_ms[name] = after.timestamp_ms
                    break
                (opened,) = await self._context.read_stored([(after.record, after.version - 1)])
                if not isinstance(opened, Opened):
                    break
                before = await self._context.in_thread(partial(_stored, opened))
                self._edits[name].append((before.resource, after.timestamp_ms))
                after = before

    def _is_overruled(self, converted: Converted, references: Mapping[str, str]) -> bool:
        """Returns whether `converted`, a resource from the message, would only bring back content
        that a later FHIR update has replaced. This happens if the message was delayed, or if its
        sender generated it again with different bytes. Raises `Rejected` if too many updates have
        followed the event to tell."""
        event_ms = converted.event_time.earliest.timestamp() * 1_000
        now_ms = self._store.chain.clock.wall_ms()
        # Every ADT message repeats these lists, so its time says nothing about their entries.
        is_listed = converted.type in ("AllergyIntolerance", "Condition")
        stored = self._stored.get(converted.placeholder)
        is_ended = is_listed and stored is not None and not is_current(stored.resource, now_ms)

        def repeats(replaced: Resource) -> bool:
            after = apply(converted, without_future_time(replaced, converted, now_ms), references)
            return all(
                stamped(converted, it) == stamped(converted, replaced) for it in after.values()
            )

        is_timeless = is_ended or converted.fact.is_implied
        if any(
            (is_timeless or event_ms <= edited_ms or stamped(converted, replaced) == replaced)
            and repeats(replaced)
            for replaced, edited_ms in self._edits[converted.placeholder]
        ):
            return True
        name = converted.placeholder
        if name in self._unexamined_ms and event_ms <= self._unexamined_ms[name]:
            current = without_future_time(self._stored[name].resource, converted, now_ms)
            if apply(converted, current, references):
                text = (
                    f"the message may undo one of more than {EDITS_MAX} later FHIR updates of the "
                    f"{converted.type}; if it is still correct, send it with a current event time"
                )
                raise Rejected(Problem("hl7v2.too_many_edits", text))
        return False

    def _restricted_reports(self) -> list[Converted]:
        return [
            it
            for it in self._conversion.resources
            if it.is_restricted
            or it.placeholder in self._inheriting
            or self._is_hidden(it.placeholder)
        ]

    def _is_hidden(self, name: str) -> bool:
        return name in self._stored and is_restricted(self._state, self._stored[name].record)

    def _may_affect_others(self, sent: Converted) -> bool:
        """Returns whether `sent` may change or restrict records that the message does not name."""
        stored = self._stored.get(sent.placeholder)
        if sent.type == "Encounter":
            return stored is not None and (sent.fact.is_whole_list or is_canceled(sent.changes))
        has_results = stored is not None and "result" in stored.resource
        return has_results or sent.type == "AllergyIntolerance"

    def _others(self, known: Known | None) -> dict[str, bytes]:
        """Finds the records that the message may affect without naming them, by FHIR reference."""
        found = self._omitted_results(known) | self._omitted_lines()
        allergies = [
            sent for sent in self._conversion.resources if sent.type == "AllergyIntolerance"
        ]
        if known is not None and allergies:
            listed = next((sent for sent in allergies if sent.fact.is_whole_list), allergies[0])
            found |= self._omit(listed, listed.type, identity.allergies(self._store, known))
        for visit in self._conversion.resources:
            if visit.type == "Encounter" and self._may_affect_others(visit):
                record = self._stored[visit.placeholder].record
                kinds = (
                    ("Condition", "Observation") if is_canceled(visit.changes) else ("Condition",)
                )
                for kind in kinds:
                    members = self._store.record_index.own_referring_to(
                        record, kind, visit.key_system
                    )
                    found |= self._omit(visit, kind, members)
        return found

    def _omitted_lines(self) -> dict[str, bytes]:
        """Finds the results that hold the other lines of a text which the message replaces."""
        found: dict[str, bytes] = {}
        sent = {converted.placeholder: converted for converted in self._conversion.resources}
        for name, lines in self._replaced_lines.items():
            if not lines or name not in self._stored:
                continue
            report = next(other for other in sent if name in _results(sent[other].changes))
            listing = self._stored[report].resource if report in self._stored else {}
            check_adjacent(listing, {self._stored[name].record, *lines})
            found |= self._omit(sent[name], "Observation", sorted(lines))
        return found

    def _omit(self, holder: Converted, kind: str, members: Sequence[bytes]) -> dict[str, bytes]:
        """Notes which readable `members` of `holder` the message omits, and returns them."""
        taken = {stored.record for stored in self._stored.values()}
        decide = self._context.permissions(self._state).decision
        omitted = {}
        for record in members:
            if record in taken or not identity.is_own(self._store, record):
                continue
            if (decision := decide(record)) and decision.permit:
                omitted[f"{kind}/{record_id(record)}"] = record
        self._omitted[holder.placeholder] += omitted
        return omitted

    def _omitted_results(self, known: Known | None) -> dict[str, bytes]:
        """Finds the stored Observations of this message's canceled or confidential reports,
        including reports that were already confidential. Returns the Observations that are not in
        the message, as record ids by FHIR reference."""
        store, found = self._store, dict[str, bytes]()
        reports = [sent for sent in self._conversion.resources if sent.type == "DiagnosticReport"]
        canceled = {report.placeholder for report in reports if is_canceled(report.changes)}
        restricted = {each.placeholder for each in self._restricted_reports()}
        taken = {each.record for each in self._stored.values()}
        for name in sorted((canceled | restricted) & self._stored.keys()):
            report = self._stored[name]
            listed = (to_record(each.rpartition("/")[2]) for each in _results(report.resource))
            records = {each for each in listed if each and identity.is_own(store, each)}
            is_hidden = all(is_restricted(self._state, it) for it in (report.record, *records))
            if is_hidden and name not in canceled:
                continue
            records |= identity.readings(store, report.resource, known)
            omitted = {f"Observation/{record_id(it)}": it for it in sorted(records - taken)}
            self._omitted[name] = list(omitted)
            found |= omitted
        return found

    def _entries(self, known: Known | None) -> tuple[list[Entry], list[Converted]]:
        """Returns (the FHIR bundle entries that store the message, those of its statements that no
        newer message has followed). `known` is the stored patient, or None for a new one."""
        targets = self._targets()
        writes, latest = self._patient_writes(known)
        update = RecordUpdate(
            targets, lambda said: self._is_overruled(said.converted, said.references)
        )
        update.apply(self._statements(), self._omitted)
        writes |= update.writes
        if not self._is_repeat:
            self.warnings += update.warnings
        # Even a late message can restrict records, so that message order does not decide access.
        reports = self._restricted_reports()
        hidden = {each.placeholder for each in reports}
        hidden |= {name for each in reports for name in _results(each.changes)}
        for report in reports:
            if report.type == "DiagnosticReport":
                hidden |= self._stored.keys() & self._omitted[report.placeholder]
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
        targets, outdated = {}, {}
        for sent in self._conversion.resources:
            name = sent.placeholder
            for member in self._omitted.get(name, ()):
                if before := self._before(replace(sent, placeholder=member, changes={})):
                    targets[member] = Target(before)
            if (before := self._before(sent)) is None:
                continue
            stored = self._stored[name]
            targets[name] = Target(before, self._history_of(stored.record))
            # The doses of a merged patient were divided by what their other records had then.
            is_divided = sent.fact.doses and self._duplicates
            if not is_newest(sent, before) and not is_divided:
                outdated[stored.record] = Outdated(stored.version, stored.resource, sent)
        if outdated and self._histories is None and not self._is_repeat:
            raise _TooOld(outdated)
        return targets

    def _history_of(self, record: bytes) -> Sequence[Statement]:
        return (self._histories or {}).get(record, ())

    def _before(self, converted: Converted) -> Resource | None:
        if (stored := self._stored.get(converted.placeholder)) is None:
            return None
        history, now_ms = self._filing.intake.history, self._store.chain.clock.wall_ms()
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
            is_overruled=lambda details: self._is_overruled(details, {}),
            former=self._former,
        )
        self.warnings += update.warnings
        writes = {} if update.patient is None else {pid.placeholder: update.patient}
        latest = [pid] if update.is_latest else []
        return writes, latest

    def _entry(self, index: int, name: str, resource: Resource) -> Entry:
        stored, ours = self._stored.get(name), (SENDER_TAG, VERSION_TAG, NAMED_TAG)
        tags = [it for _, it in objects_at(resource, ("meta.tag",)) if it.get("system") not in ours]
        meta = next((it for _, it in objects_at(resource, ("meta",))), {})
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
        is_unchecked = stored is not None or kind in ("Binary", "Patient")
        if is_unchecked and (invalid := validate(resource)) is not None:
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
        store, state, token = self._store, self._state, self._context.token
        assert token is not None, "a message must be stored with a fencing token"
        await self._context.in_thread(lambda: store.known_patients.check_mergeable(patient, into))
        if has_keys(state, patient) and not has_keys(state, into):
            patient, into = into, patient  # Keep the id whose keys can open new records.
        await self._filing.intake.repairs.merge(patient, into, None, token)
        if survivor(decoded(store.chain.state), patient) == patient:
            self.warnings.append(MERGE_PROPOSED)


def _results(report: Resource) -> list[str]:
    return [str(each.get("reference")) for _, each in objects_at(report, ("result",))]
