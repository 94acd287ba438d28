"""Matches Patient resources to the hospital's known patients.

Matching uses the demographics in the current versions of this organization's Patient records. The
record index refreshes those demographics after every update, deletion or erasure, however it was
submitted. The ledger determines which pseudonyms belong to the same person.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from itertools import combinations
from typing import Final, NamedTuple

from msgspec import structs

from gateway.core.chain import Chain
from gateway.core.locks import KeyedLocks
from gateway.fhir.demographics import (
    DETAILS,
    Demographics,
    changes,
    contradictions,
    format_number,
    identity_conflicts,
    issued_by,
    losses,
    says_less,
)
from gateway.patients.given_names import fit
from gateway.patients.persons import Correction, PatientEntry, Persons
from ledger.identity.links import person_of
from ledger.identity.persons import are_separated, survivor
from ledger.ids import owner_of
from ledger.state import DecodedState, decoded

CONTRADICTED: Final = "patient.another_person"


class AnotherPerson(Exception):  # noqa: N818 - what it is
    """Raised if a write would put two different people under one pseudonym. `elements` are the
    Patient fields in which they differ."""

    def __init__(self, elements: Sequence[str]) -> None:
        super().__init__(CONTRADICTED)
        self.elements = tuple(elements)


class Duplicate(NamedTuple):
    """Two pseudonyms that may be the same person. They share an identifier if `number` is true, or
    else a family name and birth date, and do not differ in sex. `differs` lists the conflicts."""

    patient: bytes
    other: bytes
    number: bool
    differs: tuple[str, ...]


class KnownPatients:
    """Matches Patient resources to the hospital's existing patients. `systems` are the identifier
    systems of patient numbers. Synchronous methods are blocking."""

    def __init__(self, chain: Chain, persons: Persons, systems: Iterable[str]) -> None:
        self._chain = chain
        self._persons = persons
        self._systems = frozenset(systems)
        self._claims = KeyedLocks()

    def claimed(self, people: Iterable[Demographics]) -> AbstractAsyncContextManager[None]:
        """Returns a context manager that locks the patient numbers of `people` while they are
        registered. A concurrent request for the same person waits, and then finds the new
        patient."""
        return self._claims.claimed(number for person in people for number in self.numbers(person))

    @property
    def systems(self) -> frozenset[str]:
        """The identifier systems of patient numbers."""
        return self._systems

    @property
    def identifies_patients(self) -> bool:
        """Whether any identifier system is configured for matching patients."""
        return bool(self._systems)

    def numbers(self, person: Demographics) -> frozenset[str]:
        """Returns the identifiers of `person` whose system is configured for matching patients."""
        return issued_by(person.numbers, self._systems)

    def recognize(
        self, person: Demographics, more: Iterable[tuple[bytes, Demographics]] = ()
    ) -> bytes | None:
        """Returns the pseudonym of the known patient who matches `person`, or None.

        `more` has the (pseudonym, demographics) of patients who are still being registered, and who
        also count as known. Raises `AnotherPerson` if a patient number of `person` belongs only to
        patients with conflicting demographics, or to several different people.
        """
        numbers, state = self.numbers(person), self._state()
        known = [holder for number in numbers for holder in self._with_number(state, number)]
        known += [(patient, other) for patient, other in more if numbers & self.numbers(other)]
        if not known:
            retired = {survivor(state, owner_of(record)) for record in self._retired(state, person)}
            if len(retired) > 1:
                raise AnotherPerson(("identifier",))
            return min(retired, default=None)
        details = {patient: self._details(state, patient) for patient, _ in known}
        for patient, other in known:
            details[patient].append(other)
        differing = [
            (patient, contradictions(person, other) or contradictions(person, *details[patient]))
            for patient, other in known
        ]
        same = sorted({patient for patient, elements in differing if not elements})
        if not same:
            raise AnotherPerson(
                sorted({element for _, elements in differing for element in elements})
            )
        for pair in combinations(same, 2):
            if are_separated(state, *pair) or _differences(details[pair[0]], details[pair[1]]):
                raise AnotherPerson(("identifier",))
        # Several matches are duplicates that staff can merge. Always pick the same one.
        return same[0]

    def record_with(
        self, number: str, person: Demographics, confirmed: bytes | None = None
    ) -> PatientEntry | None:
        """Returns the Patient that has the patient number `number` or else had it, whatever its
        details. Among several patients, it picks the one that staff have `confirmed`, or whom
        `recognize` takes `person` for. Raises `AnotherPerson` if that is none of them."""
        state = self._state()
        entries = self._persons.patients_who_have(number) or self._persons.patients_who_had(number)
        patients = {entry.record: survivor(state, owner_of(entry.record)) for entry in entries}
        if len(set(patients.values())) > 1:
            patient = confirmed or self.recognize(structs.replace(person, numbers=(number,)))
            entries = [entry for entry in entries if patients[entry.record] == patient]
            if not entries:
                raise AnotherPerson(("identifier",))

        def rank(entry: PatientEntry) -> tuple[bool, bool]:
            is_merged = owner_of(entry.record) != patients[entry.record]
            return is_merged, bool(contradictions(person, entry.person))

        return min(entries, key=rank, default=None)

    def fits_another(self, patient: bytes, person: Demographics) -> bool:
        """Returns whether a known patient other than `patient` has the details of `person`."""
        return any(self._others_who_fit(self._state(), patient, person))

    def fits_another_better(self, record: bytes, person: Demographics) -> bool:
        """Returns whether the details of `person` fit another known patient, whose given names are
        closer to them than those of the Patient `record` are. A name that is missing is neither."""
        state, patient = self._state(), owner_of(record)
        own = [fit(person, known) for known in self._details(state, patient) if known.givens]
        if not person.givens or not own:
            return False
        others = self._others_who_fit(state, patient, person)
        return any(known.givens and fit(person, known) > max(own) for known in others)

    def _others_who_fit(
        self, state: DecodedState, patient: bytes, person: Demographics
    ) -> Iterator[Demographics]:
        alike = {survivor(state, owner) for owner in self._persons.patients_like(person)}
        for other in alike - {survivor(state, patient)}:
            details = self._details(state, other)
            if not contradictions(person, *details):
                yield from details

    def records_of(self, person: Demographics) -> list[bytes]:
        """Returns the IDs of the Patient records of the known patient who matches `person`.

        If `person` lacks or changes details that are already known, the list also has the Patient
        records under pseudonyms that were merged into this patient. That keeps the caller from
        creating a new, incomplete Patient for someone who already has one.
        """
        patient, state = self.recognize(person), self._state()
        if patient is None:
            return []
        is_incomplete = any(changes(details, person) for details in self._details(state, patient))
        owners = person_of(state, patient).merged(patient) if is_incomplete else (patient,)
        found = {
            record
            for number in self.numbers(person)
            for record, other in self._persons.patients_with_number(number)
            if owner_of(record) in owners and not contradictions(person, other)
        } or {record for record in self._retired(state, person) if owner_of(record) in owners}
        return sorted(found, key=lambda record: (owner_of(record) != patient, record))

    def holders(self, number: str) -> set[bytes] | None:
        """Returns the pseudonyms of the patients who have the patient number `number`. Returns None
        if its identifier system is not one of those configured for matching patients."""
        if not issued_by((number,), self._systems):
            return None
        return {patient for patient, _ in self._with_number(self._state(), number)}

    def with_value(self, value: str, system: str | None = None) -> set[bytes]:
        """Returns the people who have this number or else had it, with one pseudonym for each.
        Without a `system`, it tries those that are configured for matching patients."""
        systems = self._systems if system is None else {system}
        numbers = [format_number(issuer, value) for issuer in systems]
        state = self._state()
        for find in (self._persons.patients_who_have, self._persons.patients_who_had):
            owners = {owner_of(entry.record) for number in numbers for entry in find(number)}
            if owners:
                return {survivor(state, owner) for owner in owners}
        return set()

    def check_mergeable(self, patient: bytes, other: bytes) -> None:
        """Raises `AnotherPerson` if the demographics show that these are two different people."""
        state = self._state()
        if differing := _differences(self._details(state, patient), self._details(state, other)):
            raise AnotherPerson(differing)

    def check_matches_record(
        self,
        record: bytes,
        person: Demographics,
        changes_max: int | None = None,
        *,
        current: Demographics | None = None,
    ) -> None:
        """Raises `AnotherPerson` if the demographics in `person` do not match the Patient in
        `record`. For an update of that Patient, `changes_max` is how many personal details the
        update may change or remove. A caller who has read the Patient passes it as `current`."""
        current = current or self._stored(record)
        if changes_max is not None:
            elements = identity_conflicts(current, person, self._systems, changes_max=changes_max)
        else:
            before = self.numbers(current)
            is_other = before and before.isdisjoint((*person.numbers, *person.former))
            elements = contradictions(person, current)
            if (
                is_other
                and (numbers := self.numbers(person))
                and numbers.isdisjoint(current.former)
            ):
                elements = ("identifier",)
        # The person's other Patients may know details that this one lacks.
        differing = contradictions(person, *self._details(self._state(), owner_of(record)))
        if elements := elements or tuple(
            detail for detail in differing if not current.values(detail)
        ):
            raise AnotherPerson(elements)

    def check_stays_apart(
        self,
        stored: PatientEntry,
        person: Demographics,
        more: Iterable[Demographics],
        *,
        is_correction: bool,
    ) -> None:
        """Raises `AnotherPerson` if updating the Patient `stored` to `person` would give it another
        person's details. Other people are the known patients and `more`, the rest of the FHIR
        transaction. With `is_correction`, which marks a deliberate correction of personal details,
        taking another patient's number is an error too."""
        current, state, numbers = stored.person, self._state(), self.numbers(person)
        own = survivor(state, owner_of(stored.record))
        # If a correction removed the name or birth date, the update that adds them completes it.
        is_unfinished = not current.similarity_keys() and any(
            {"name", "birthDate"}.intersection(correction.elements)
            for correction in stored.corrections
        )
        changed = losses(current, person) or (losses(person, current) if is_unfinished else ())
        if is_correction or is_unfinished:
            taken = numbers if changes(current, person) else numbers - self.numbers(current)
            if any(
                patient != own
                for number in taken
                for patient, _ in self._with_number(state, number)
            ):
                raise AnotherPerson(("identifier",))
        if not changed:
            return
        keys = set(person.similarity_keys())
        alike = [other for other in more if keys.intersection(other.similarity_keys())]
        fits_bundle = any(not contradictions(person, other) for other in alike)
        if fits_bundle or self.fits_another(own, person):
            raise AnotherPerson(changed)

    def corrections(self, patient: bytes | None = None) -> list[Correction]:
        """Returns the changes of personal details in this organization's Patient records, newest
        first. If `patient` is given, returns only those of that person, under any of their
        pseudonyms."""
        owners = (None,) if patient is None else person_of(self._state(), patient).merged(patient)
        found = (correction for owner in owners for correction in self._persons.corrections(owner))
        return sorted(
            found, key=lambda correction: (correction.time_ms, correction.version), reverse=True
        )

    def says_less(self, record: bytes, person: Demographics) -> bool:
        """Returns whether replacing the Patient in `record` with `person` would lose information,
        such as a name, an identifier or the birth date."""
        return says_less(self._stored(record), person, self._systems)

    def is_nameless(self, record: bytes) -> bool:
        """Returns whether the Patient in `record` has no family name."""
        return not self._stored(record).families

    def identifies(self, record: bytes, person: Demographics) -> bool:
        """Returns whether `person` has a family name or birth date while the stored Patient in
        `record` has neither, as when an unidentified patient is finally identified."""
        stored = self._stored(record)
        return bool(person.families or person.birth_date) and not (
            stored.families or stored.birth_date
        )

    def has_number(self, record: bytes, number: str) -> bool:
        """Returns whether the Patient in `record` has the patient number `number`, in an identifier
        system that is configured for matching patients."""
        entry = self._persons.entry(record)
        return entry is not None and number in self.numbers(entry.person)

    def duplicates(self, patient: bytes | None = None) -> tuple[Duplicate, ...]:
        """Returns possible duplicates, those with a shared identifier first. If `patient` is given,
        returns only the pairs that include that patient."""
        state = self._state()
        found: dict[tuple[bytes, bytes], tuple[str, ...]] = {}
        for number in issued_by(self._persons.shared_numbers(), self._systems):
            for (owner, first), (other, second) in combinations(
                self._with_number(state, number), 2
            ):
                pair = (min(owner, other), max(owner, other))
                if owner != other and not are_separated(state, owner, other):
                    differs = contradictions(first, second)
                    found[pair] = min(found.get(pair, differs), differs, key=len)
        alike = dict.fromkeys(
            (min(ids), max(ids))
            for entries in self._persons.similar_patients()
            for left, right in combinations(entries, 2)
            if "gender" not in contradictions(left.person, right.person)
            if len(ids := {survivor(state, owner_of(entry.record)) for entry in (left, right)}) == 2
            and not are_separated(state, *ids)
        )
        numbered = [Duplicate(*pair, True, differs) for pair, differs in sorted(found.items())]
        likely = [Duplicate(*pair, False, ()) for pair in sorted(alike) if pair not in found]
        requested = None if patient is None else survivor(state, patient)
        return tuple(
            duplicate
            for duplicate in (*numbered, *likely)
            if requested in {None, duplicate.patient, duplicate.other}
        )

    def _with_number(
        self, state: DecodedState, number: str
    ) -> Iterator[tuple[bytes, Demographics]]:
        for record, person in self._persons.patients_with_number(number):
            yield survivor(state, owner_of(record)), person

    def _retired(self, state: DecodedState, person: Demographics) -> Iterator[bytes]:
        """Yields the IDs of the Patient records that list a patient number of `person` as a former
        number, which data that arrives late may still use. A Patient whose personal details
        conflict with `person` is left out, because the number may have been reassigned."""
        for number in self.numbers(person):
            for entry in self._persons.patients_who_had(number):
                if not contradictions(person, *self._details(state, owner_of(entry.record))):
                    yield entry.record

    def _stored(self, record: bytes) -> Demographics:
        entry = self._persons.entry(record)
        if entry is None:
            raise AnotherPerson(())
        return entry.person

    def _details(self, state: DecodedState, patient: bytes) -> list[Demographics]:
        """Returns the demographics in this organization's Patient records for `patient`, including
        those under merged pseudonyms."""
        ids = person_of(state, patient).merged(patient)
        return [person for linked in ids for _, person in self._persons.patients_of(linked)]

    def _state(self) -> DecodedState:
        return decoded(self._chain.state)


def _differences(ones: Sequence[Demographics], others: Sequence[Demographics]) -> tuple[str, ...]:
    """Returns the personal details, such as the birth date, in which two people differ. `ones` and
    `others` are their Patient records. A detail does not count if even one record in `ones` agrees
    with `others` on it, or if either person lacks it."""
    return tuple(
        detail
        for detail in DETAILS
        if (known := [person for person in ones if person.values(detail)])
        and all(detail in contradictions(person, *others) for person in known)
    )
