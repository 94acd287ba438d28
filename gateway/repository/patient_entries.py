"""Assigns pseudonyms to the Patients in a transaction, and checks their identities.

A write is rejected with 409 if it would mix two people's records: if it pairs a known patient
number with another person's details, or its update or condition matches another person's Patient.
"""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from chain.exact_json import parse
from chain.transaction import APPROVALS_MAX
from client.crypto.sealing import Random
from client.wire import CORRECTION_HEADER
from gateway.fhir.bundles import Entry, Resource
from gateway.fhir.categories import tagged_category
from gateway.fhir.demographics import (
    DETAILS,
    Demographics,
    beyond,
    contradictions,
    demographics_of,
    excess,
    format_number,
    includes,
    with_known_elements,
)
from gateway.fhir.identity import record_id, to_record
from gateway.fhir.outcome import FhirProblem, Issue, problem
from gateway.fhir.ownership import subjects
from gateway.fhir.planning import Lookup, Step
from gateway.fhir.references import conditional
from gateway.fhir.search.operands import split, unescape
from gateway.fhir.search.query import decode_pairs
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.records.decrypting import Opened
from gateway.records.writing import NewPatient
from gateway.repository.context import Context
from gateway.repository.naming import IMPORTED_ID
from gateway.repository.resources import resource_of
from ledger import queries
from ledger.access.decision import target_of
from ledger.identity.persons import survivor
from ledger.ids import emergency_summary, owner_of
from ledger.records.scopes import is_record_erased
from ledger.state import decoded
from node.backend import Busy

_KNOWN_NUMBER: Final = (
    "another patient has this patient number and differs in the listed elements",
    "correct the number; if they are the same person, correct the existing Patient first",
)
_OVERWRITTEN: Final = (
    "this update would turn the Patient into a different person",
    f"send all of the Patient's details; to correct them, add the header {CORRECTION_HEADER}: true",
)
_NO_CORRECTION: Final = (
    "this correction would replace every detail, or take another patient's number or details",
    "check the number; to merge two patients, correct one detail at a time with only If-Match",
)
_MATCHED_ANOTHER: Final = (
    "the condition matches a different person, who differs in the listed elements",
    "use a patient number that identifies this patient as the condition, or omit the condition",
)


class PatientEntries:
    """Matches the Patients in one FHIR transaction to known patients, and assigns their pseudonyms.
    Its `new` attribute lists the patients who must be registered on the ledger."""

    def __init__(
        self, context: Context, entries: Sequence[Entry], random_for: Callable[[Entry], Random]
    ) -> None:
        self.new: list[NewPatient] = []
        self._demo_wallets = context.caller.wants_demo_wallets
        self._random_for = random_for
        self._may_update = context.caller.may("u", "Patient")
        self._is_repeatable = context.caller.idempotency_key is not None and any(
            entry.request and (entry.request.if_none_exist or entry.request.query)
            for entry in entries
        )
        self._store = store = context.store
        self._state = decoded(store.chain.state)
        self._at_ms = store.chain.next_block_ms()
        self._people = {
            entry.index: found
            for entry in entries
            if entry.resource is not None
            and (found := demographics_of(entry.resource, self._at_ms)) is not None
        }
        for entry in entries:
            if entry.index in self._people and (extra := excess(entry.resource or {}, self._at_ms)):
                text = f"the Patient has {extra}, which is too many to match; remove unused ones"
                raise problem(422, "patient.too_many_details", text, entry.resource_expression)
        self._entries_by_number: dict[str, list[int]] = {}
        for index, person in self._people.items():
            for number in person.numbers:
                self._entries_by_number.setdefault(number, []).append(index)
        self._matched: dict[bytes, set[Demographics]] = {}
        self._pseudonyms: dict[int, bytes] = {}
        self._new: set[bytes] = set()
        self._naming: set[int] = set()
        """The indexes of the entries that are posted in place of a nameless Patient."""
        self._numbered: dict[Hashable, dict[tuple[bytes, Demographics], None]] = {}
        """The (pseudonym, demographics) of each Patient processed so far, by patient number."""

    @property
    def people(self) -> Sequence[Demographics]:
        """The demographics of every Patient in the FHIR transaction bundle."""
        return tuple(self._people.values())

    def person(self, owner: bytes) -> bytes | None:
        if queries.organization_of_owner(self._state, owner) is not None:
            return None
        return survivor(self._state, owner)

    def numbered(self, system: str, value: str) -> Collection[int | bytes] | None:
        number = format_number(system, value)
        known = self._store.known_patients.holders(number)
        if known is None:
            return None
        return (*known, *self._entries_by_number.get(number, ()))

    def described(self, patient: Resource, entry: Entry) -> Collection[int | bytes]:
        person, known = demographics_of(patient, self._at_ms), self._store.known_patients
        if person is None:
            return ()
        numbers = known.numbers(person)
        sent = [index for number in numbers for index in self._entries_by_number.get(number, ())]
        holders = [holder for number in numbers for holder in known.holders(number) or ()]
        try:
            known.recognize(person)
            is_other = any(contradictions(person, self._people[index]) for index in sent)
        except AnotherPerson:
            is_other = True
        if is_other:
            text = "the document's Patient has another person's patient number"
            fix = "correct the document, or the Patient on this server"
            raise problem(409, CONTRADICTED, text, entry.resource_expression, fix=fix)
        return (*holders, *sent)

    def duplicate_of(self, entry: Entry) -> tuple[str, bool] | None:
        """Looks for a stored Patient resource that describes the same person as a bundle entry, in
        the category that the entry would go to. Returns its id and whether the entry may replace
        it, or None if there is none."""
        person = self._people[entry.index]
        try:
            records = self._store.known_patients.records_of(person)
        except AnotherPerson as other:
            raise _conflict(entry, other, *_KNOWN_NUMBER) from None
        for record in records:
            patient, target = owner_of(record), target_of(self._state, record)
            if target is None or is_record_erased(self._state, record):
                continue
            wanted = tagged_category(patient, entry.resource or {})
            usual = wanted is None and target.category != emergency_summary(patient)
            if usual or wanted == target.category:
                known, request = self._store.known_patients, entry.request
                # A Patient left without details would accept anyone who reuses the number.
                is_conditional = request is not None and request.if_none_exist is not None
                replaces = not is_conditional or known.identifies(record, person)
                replaces = replaces and not known.says_less(record, person)
                if replaces and known.is_nameless(record) and (person.families or is_conditional):
                    self._naming.add(entry.index)
                return record_id(record), self._may_update and replaces
        if self._is_repeatable:
            # The bundle's conditions may match what an earlier request stored for this Patient.
            random, writer = self._random_for(entry), self._store.writer
            patient = writer.new_patient(random, demo_wallet=self._demo_wallets).principal
            for record, _ in self._store.persons.patients_of(patient):
                return record_id(record), False
        return None

    def assign(self, entry: Entry) -> bytes:
        """Returns the pseudonym for an entry's Patient: the known patient's, or a new one."""
        person = self._people[entry.index]
        numbers = self._store.known_patients.numbers(person)
        before = [earlier for number in numbers for earlier in self._numbered.get(number, ())]
        try:
            patient = self._store.known_patients.recognize(person, before)
        except AnotherPerson as other:
            raise _conflict(entry, other, *_KNOWN_NUMBER) from None
        if patient is None:
            # Each demo wallet co-signs the transaction.
            demo_wallet = self._demo_wallets and len(self.new) < APPROVALS_MAX
            new = self._store.writer.new_patient(self._random_for(entry), demo_wallet=demo_wallet)
            patient = new.principal
            if queries.principal(self._state, patient) is None:  # A retry finds it registered.
                self.new.append(new)
                self._new.add(patient)
        for number in numbers:
            self._numbered.setdefault(number, {})[patient, person] = None
        self._pseudonyms[entry.index] = patient
        return patient

    def pseudonym(self, index: int) -> bytes:
        """Returns the pseudonym already assigned to the Patient in the bundle entry at `index`."""
        return self._pseudonyms[index]

    def is_new(self, patient: bytes) -> bool:
        """Returns whether this transaction registers the patient."""
        return patient in self._new

    def is_naming(self, entry: Entry) -> bool:
        """Returns whether `entry` posts a known Patient who has no family name yet."""
        return entry.index in self._naming

    def check_update(self, step: Step, record: bytes, version: int) -> None:
        """Raises `FhirProblem` (409) if the update `step` would turn the Patient stored in
        `version` of `record` into a different person."""
        person = self._people.get(step.entry.index)
        if person is None:
            return
        known = self._store.persons.entry(record)
        if known is None or known.version != version:
            raise Busy("patient.not_indexed", "the Patient's current version is not indexed yet")
        request = step.entry.request
        assert request is not None, "a validated bundle entry must have a request"
        patients = self._store.known_patients
        changes_max = len(DETAILS) if request.correction else int(request.if_match is not None)
        numbers = patients.numbers(person)
        more = (
            other
            for other in self.people
            if other is not person and numbers.isdisjoint(other.numbers)
        )
        advice = _NO_CORRECTION if request.correction else _OVERWRITTEN
        try:
            patients.check_matches_record(record, person, changes_max)
            advice = _NO_CORRECTION
            if request.correction or request.if_match is None:
                patients.check_stays_apart(known, person, more, is_correction=request.correction)
        except AnotherPerson as other:
            raise _conflict(step.entry, other, *advice) from None
        if request.query is not None:
            self._check_holds_number(step.entry, record)
        self._check_bundle_agrees(step.entry, record)

    def check_found(self, step: Step) -> None:
        """Raises `FhirProblem` (409) if a conditional create of a Patient matched a different
        person. Otherwise the rest of the bundle would be stored in that person's records."""
        person = self._people.get(step.entry.index)
        record = None if step.id is None else to_record(step.id)
        if person is None or record is None:
            return
        try:
            self._store.known_patients.check_matches_record(record, person)
        except AnotherPerson as other:
            raise _conflict(step.entry, other, *_MATCHED_ANOTHER) from None
        self._check_holds_number(step.entry, record)
        self._check_bundle_agrees(step.entry, record)

    def _check_holds_number(self, entry: Entry, record: bytes) -> None:
        """Raises `FhirProblem` (409) if a conditional write of a Patient matched `record`, but the
        patient numbers in the entry belong to a different known patient."""
        known = self._store.known_patients
        numbers = known.numbers(self._people[entry.index])
        holders = {holder for number in numbers for holder in known.holders(number) or ()}
        if holders and self.person(owner_of(record)) not in holders:
            raise _conflict(entry, AnotherPerson(("identifier",)), *_MATCHED_ANOTHER)

    def _check_bundle_agrees(self, entry: Entry, record: bytes) -> None:
        """Raises `FhirProblem` (409) if the Patient in `entry` and a different person earlier in
        the bundle both match the stored Patient `record`, as can happen if it has few details."""
        person, earlier = self._people[entry.index], self._matched.setdefault(record, set())
        if differing := contradictions(person, *earlier):
            raise _conflict(entry, AnotherPerson(differing), *_KNOWN_NUMBER)
        earlier.add(person)

    def check_references(self, entry: Entry, found: Mapping[Lookup, Sequence[str]]) -> None:
        """Raises `FhirProblem` (412) if `entry` refers to its patient by a search on anything but a
        patient number, such as a name. `found` maps each search to the ids that it matched."""
        for subject in subjects(entry.resource or {}):
            condition = conditional(subject.reference)
            matches = () if condition is None else found.get(Lookup(*condition), ())
            record = to_record(matches[0]) if len(matches) == 1 else None
            if condition is None or record is None or self._proves(condition[1], record):
                continue
            raise problem(
                412,
                "reference.not_identifying",
                "the conditional reference does not identify a patient",
                f"{entry.resource_expression}.{subject.expression.partition('.')[2]}",
                fix=(
                    "refer to the patient by id, or by patient number as "
                    "Patient?identifier=system|value"
                ),
            )

    def _proves(self, query: str, record: bytes) -> bool:
        return self._store.known_patients.has_number(record, _number_in(query))


async def check_nothing_dropped(context: Context, steps: Sequence[Step]) -> None:
    """Raises `FhirProblem` (409) if a posted Patient has something that the Patient who is kept in
    its place lacks. The error has an issue for each such Patient."""
    updated = {step.id: step.resource for step in steps if step.action == "update"}
    issues = []
    for step in steps:
        if step.action != "keep" or _asks_to_keep(step.entry):
            continue
        if dropped := await _dropped_elements(context, step, updated.get(step.id)):
            text = "the listed elements are new, but this Patient cannot replace the stored one"
            fix = "update the stored Patient with PATCH or PUT, or keep it with If-None-Exist"
            places = tuple(f"{step.entry.resource_expression}.{name}" for name in dropped)
            issues.append(Issue("conflict", "patient.not_replaced", text, places, fix))
    if issues:
        raise FhirProblem(409, *issues)


def completed(step: Step, stored: Opened) -> tuple[Resource, Resource]:
    """Returns the Patient that `step` posts, with the elements that only the nameless `stored` one
    has: as it is to be stored, and without the displays that the writer may not see. Blocking."""
    posted, known = step.resource or {}, parse(stored.content, bytes_max=len(stored.content))
    assert isinstance(known, dict), "an indexed record must be a resource"
    keeps_stored = _asks_to_keep(step.entry)
    whole = with_known_elements(posted, known, keeps_stored=keeps_stored)
    return whole, with_known_elements(posted, resource_of(stored), keeps_stored=keeps_stored)


def _asks_to_keep(entry: Entry) -> bool:
    """Returns whether `entry` is a conditional create, which asks for what is stored to be kept.
    An import's Patient does not count, because the import must report what it cannot store."""
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    if request.if_none_exist is None:
        return False
    named_id = request.if_none_exist.removeprefix("_id=")
    return request.type != "Patient" or not IMPORTED_ID.fullmatch(named_id)


async def _dropped_elements(context: Context, step: Step, update: Resource | None) -> list[str]:
    """Returns the elements of the Patient in `step` that the stored one lacks, or its `update` in
    the same bundle. Only what the index cannot confirm needs a read, which is logged."""
    store, record = context.store, bytes.fromhex(step.id or "")
    at_ms = store.chain.next_block_ms()
    indexed = await context.in_thread(partial(store.persons.entry, record))
    if indexed is None:
        raise Busy("patient.not_indexed", "the Patient's current version is not indexed yet")
    known = demographics_of(update or {}, at_ms) or indexed.person
    unconfirmed = await context.in_thread(partial(beyond, step.entry.resource or {}, known, at_ms))
    if not unconfirmed:
        return []
    kept = update or await _comparable_patient(context, record)
    return await context.in_thread(
        lambda: [name for name, value in unconfirmed.items() if not includes(kept.get(name), value)]
    )


async def _comparable_patient(context: Context, record: bytes) -> Resource:
    """Returns the stored Patient, or nothing if a comparison would reveal it to the caller."""
    current = queries.record(context.store.chain.state, record)
    is_own = current is not None and current.actor == context.requester.principal
    if not is_own and not context.caller.may("r", "Patient"):
        return {}
    (opened,) = await context.read_stored([(record, None)])
    if not isinstance(opened, Opened):
        return {}
    return await context.in_thread(partial(resource_of, opened))


def with_corrections(context: Context, entries: Sequence[Entry]) -> Sequence[Entry]:
    """Marks Patient updates as deliberate corrections if the caller has declared them so. Only
    updates that select the Patient by id or patient number are marked. Blocking."""

    def marked(entry: Entry) -> Entry:
        request = entry.request
        if request is None or request.type != "Patient" or request.method not in {"PUT", "PATCH"}:
            return entry
        if request.query and not context.store.known_patients.holders(_number_in(request.query)):
            return entry
        return replace(entry, request=replace(request, correction=True))

    return list(map(marked, entries)) if context.caller.is_correcting else entries


def _number_in(query: str) -> str:
    """Returns the patient number if the query string searches by nothing else, or `""`."""
    match decode_pairs(query):
        case [("identifier", text)] if len(split(text, ",")) == 1:
            system, _, value = unescape(text).partition("|")
            return format_number(system, value)
        case _:
            return ""


def _conflict(entry: Entry, other: AnotherPerson, text: str, fix: str) -> FhirProblem:
    places = tuple(f"{entry.resource_expression}.{element}" for element in other.elements)
    expression = places or (entry.resource_expression,)
    return FhirProblem(409, Issue("conflict", CONTRADICTED, text, expression, fix))
