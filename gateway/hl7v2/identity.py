"""Finds the patient of an HL7 v2 message, and limits how it may change their Patient resource.

Patients are compared by the same rules as in FHIR writes (docs/reference/hl7v2-patients.md).
Functions with a `store` parameter are blocking.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from client.bundle import objects_at
from gateway.fhir.demographics import Demographics, demographics_of, format_number
from gateway.fhir.identity import to_record
from gateway.fhir.names import PARENT, Resource
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.resources import SERIES, Converted, PatientNumber, Person
from gateway.index.outside_names import Identifier
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.repository.store import ResourceStore
from ledger.access.decision import target_of
from ledger.identity.links import person_of
from ledger.identity.persons import survivor
from ledger.ids import emergency_summary, owner_of
from ledger.records.scopes import is_record_erased
from ledger.state import DecodedState, decoded
from node.backend import Busy

_FIELDS: Final = {"birthDate": 7, "gender": 8, "name": 5, "name.given": 5}


class Known(NamedTuple):
    """A stored patient whom a message names. `record` is the id of their Patient resource.
    `is_retired` means that they were found by a patient number that they no longer use. `named`
    is the Patient resource with that number, which can differ from `record` if they
    have several pseudonyms (`is_merged`)."""

    record: bytes
    is_retired: bool
    named: bytes
    is_merged: bool


def another_person(elements: Sequence[str]) -> Rejected:
    """Returns the error for a message whose patient details conflict with a stored Patient.
    `elements` names the conflicting details, such as `birthDate`."""
    text = f"the message and a known patient conflict in {', '.join(elements) or 'their details'}; "
    text += "check the patient number, or correct the Patient (with an A08 or A31, or by staff) "
    text += "and send the message again"
    field = next((_FIELDS[element] for element in elements if element in _FIELDS), 3)
    return Rejected(Problem(CONTRADICTED, text, "PID", field))


def find_patient(
    store: ResourceStore,
    numbers: Sequence[PatientNumber],
    pid: Converted,
    confirmed: bytes | None = None,
) -> Known | None:
    """Returns the patient who has or had the patient `numbers`, or None. If several share a number,
    the pseudonym `confirmed` or the details in `pid`, the message's Patient, select one. Raises
    `Rejected` if that fails, or if the numbers belong to different people."""
    state, person = decoded(store.chain.state), details(pid.resource)
    found: list[Known] = []
    for system, value in numbers:
        number = format_number(system, value)
        try:
            holder = store.known_patients.record_with(number, person, confirmed)
        except AnotherPerson as other:
            raise another_person(other.elements) from None
        if holder is not None:
            _check_own(store, holder.record)
            record = _patient_in_use(store, state, holder.record)
            patient = owner_of(record)
            is_retired = patient != owner_of(holder.record) or number not in holder.person.numbers
            is_merged = len(person_of(state, patient).merged(patient)) > 1
            found.append(Known(record, is_retired, holder.record, is_merged))
    if len({known.record for known in found}) > 1:
        raise another_person(("identifier",))
    return min(found, key=lambda known: known.is_retired, default=None)


def _patient_in_use(store: ResourceStore, state: DecodedState, record: bytes) -> bytes:
    patient = survivor(state, owner_of(record))
    entries = filter(
        None, (store.persons.entry(record) for record, _ in store.persons.patients_of(patient))
    )
    usual = [entry.record for entry in entries if entry.category != emergency_summary(patient)]
    return record if record in usual or not usual else usual[0]


def is_own(store: ResourceStore, record: bytes) -> bool:
    """Returns whether this gateway's organization wrote `record`, and it has been neither erased
    nor moved to another pseudonym."""
    state = decoded(store.chain.state)
    target = target_of(state, record)
    return (
        target is not None
        and target.author == store.chain.owner
        and not is_record_erased(state, record)
    )


def left_behind(store: ResourceStore, resources: Sequence[Converted], patient: bytes) -> set[bytes]:
    """Returns the records with the keys of `resources`, and the results of such reports, that are
    stored under a pseudonym from which `patient` was separated."""
    person, index = person_of(decoded(store.chain.state), patient), store.record_index
    found = {
        record
        for link in person.links(patient, "separated")
        for resource in resources
        for suffix, key in (
            ("", resource.key),
            ("", resource.parent),
            (SERIES, resource.fact.series),
        )
        if key
        for record in index.own_with_identifier(
            resource.type, resource.key_system + suffix, key, link.other
        )
    }
    reports = index.entries([*found], "DiagnosticReport").values() if found else ()
    results = (
        to_record(name) for report in reports for _, name in report.references.get("result", ())
    )
    return found.union(filter(None, results))


def allergies(store: ResourceStore, known: Known) -> list[bytes]:
    """Returns the IDs of this organization's AllergyIntolerance records of the patient `known`."""
    found = store.record_index.own_of_type(pseudonyms(store, known), "AllergyIntolerance")
    return [record for record in found if is_own(store, record)]


def readings(store: ResourceStore, report: Resource, known: Known | None) -> set[bytes]:
    """Returns the IDs of the readings that a long `report` names only by an identifier."""
    found, owners = set[bytes](), pseudonyms(store, known)
    for _, identifier in objects_at(report, ("result.identifier",)):
        if (system := str(identifier.get("system"))).endswith(PARENT):
            found.update(
                own_records(store, ("Observation", system, str(identifier.get("value"))), owners)
            )
    return found


def pseudonyms(store: ResourceStore, known: Known | None) -> tuple[bytes, ...]:
    """Returns the pseudonyms under which this hospital files the data of the patient `known`."""
    if known is None:
        return ()
    patient = owner_of(known.record)
    return person_of(decoded(store.chain.state), patient).merged(patient)


def own_records(
    store: ResourceStore, key: tuple[str, str, str], owners: Sequence[bytes]
) -> list[bytes]:
    """Returns this organization's records about `owners` that match `key`, a (resource type,
    identifier system, identifier value). An empty ID in `owners` stands for all patients."""
    found = store.names.with_identifier(Identifier(*key), owners)
    for record in found:
        _check_own(store, record)
    return found


def _check_own(store: ResourceStore, record: bytes) -> None:
    if not is_own(store, record):
        raise Busy("gateway.behind", "the gateway is still erasing or moving these records")


def renumbering(
    store: ResourceStore, person: Person, patient: Resource, *, is_late: bool
) -> Person | None:
    """Works out how a merge (A40) or number change (A47) message changes the patient numbers of the
    stored `patient`. Returns `person`, the message's patient, with only the numbers to apply, or
    None for no change.

    A number is never taken from another Patient. An outdated message (`is_late`) applies only if it
    has a number that no Patient has yet.
    """
    stored = details(patient)
    held = (*stored.numbers, *stored.former)
    new = {
        number for number in (*person.numbers, *person.prior) if format_number(*number) not in held
    }
    taken = {number for number in new if find_patient(store, [number], person.patient)}
    if not person.prior or not taken.isdisjoint(person.numbers) or (is_late and new == taken):
        return None
    return replace(person, prior=tuple(number for number in person.prior if number not in taken))


def renumbered(patient: Resource, person: Person) -> Resource:
    """Returns the resource `patient` with the patient numbers from `person`, a message's patient.
    The current numbers are marked as in use, and the prior ones as old."""
    found = {
        (identifier.get("system"), identifier.get("value")): identifier
        for resource in (person.patient.resource, patient)
        for _, identifier in objects_at(resource, ("identifier",))
    }
    for system, value in (*person.prior, *person.numbers):
        identifier = found.get((system, value), {"system": system, "value": value})
        if (system, value) not in person.numbers:
            found[system, value] = {**identifier, "use": "old"}
        elif identifier.get("use") == "old":
            found[system, value] = {**identifier, "use": "usual"}
    before = [identifier for _, identifier in objects_at(patient, ("identifier",))]
    is_same = all(identifier in before for identifier in found.values())
    return patient if is_same else {**patient, "identifier": list(found.values())}


def details(patient: Resource) -> Demographics:
    person = demographics_of(patient, 0)
    assert person is not None, "the resource must be a Patient"
    return person
