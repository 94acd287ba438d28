"""Finds the patient of an HL7 v2 message, and limits how it may change their Patient resource.

Patients are compared by the same rules as in FHIR writes (see docs/hl7v2.md). Functions with a
`store` parameter are blocking.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from typing import Final, NamedTuple

from msgspec import structs

from client.bundle import objects_at
from gateway.fhir.demographics import Demographics, changes, demographics_of, format_number
from gateway.fhir.identity import to_record
from gateway.fhir.names import PARENT, Resource
from gateway.hl7v2.message import Problem, Rejected
from gateway.hl7v2.resources import SERIES, Converted, PatientNumber, Person
from gateway.index.outside_names import Identifier
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.repository.store import ResourceStore
from ledger.access.decision import target_of
from ledger.identity.links import person_of
from ledger.identity.persons import are_separated, survivor
from ledger.ids import emergency_summary, owner_of
from ledger.records.scopes import is_record_erased
from ledger.state import DecodedState, decoded
from node.backend import Busy

OTHER_FAMILY_NAME: Final = Problem(
    "hl7v2.other_family_name",
    "the message was filed, but the Patient has another family name; check which one is right",
    "PID",
    5,
)
_FIELDS: Final = {"birthDate": 7, "gender": 8, "name": 5, "name.given": 5}


class Known(NamedTuple):
    """A stored patient whom a message names. `record` is the id of their Patient resource.
    `is_retired` means that they were found by a patient number that they no longer use."""

    record: bytes
    is_retired: bool


def another_person(elements: Sequence[str]) -> Rejected:
    """Returns the error for a message whose patient details conflict with a stored Patient.
    `elements` names the conflicting details, such as `birthDate`."""
    text = f"the message and a known patient conflict in {', '.join(elements) or 'their details'}; "
    text += "check the patient number, or have staff correct the Patient and send the message again"
    field = next((_FIELDS[each] for each in elements if each in _FIELDS), 3)
    return Rejected(Problem(CONTRADICTED, text, "PID", field))


def find_patient(
    store: ResourceStore, numbers: Sequence[PatientNumber], pid: Converted
) -> Known | None:
    """Returns the patient who has or had the patient `numbers`, or None. If several share a number,
    the details in `pid`, the message's Patient, select one. Raises `Rejected` if that fails, or if
    the numbers belong to different people."""
    state = decoded(store.chain.state)
    found: dict[bytes, Known] = {}
    for number in numbers:
        holders = {each.record: each for each in _holders(store, state, number)}
        if len(holders) > 1:
            holders = {it: holders[it] for it in holders if not differences(store, it, pid)}
            pairs = combinations(map(owner_of, holders), 2)
            if not holders or any(are_separated(state, *pair) for pair in pairs):
                raise another_person(("identifier",))
        if holders and (min(holders) not in found or not holders[min(holders)].is_retired):
            found[min(holders)] = holders[min(holders)]
    if len(found) > 1:
        raise another_person(("identifier",))
    return next(iter(found.values()), None)


def _holders(store: ResourceStore, state: DecodedState, number: PatientNumber) -> list[Known]:
    """Returns the patients who have `number` or, if there are none, those who had it."""
    current, former = [], []
    for record in own_records(store, ("Patient", *number), (b"",)):
        if (entry := store.persons.entry(record)) is None:
            continue
        if format_number(*number) in entry.person.numbers:
            current.append(record)
        elif format_number(*number) in entry.person.former:
            former.append(record)
    # The Patient in use comes last, so that a merged one with the same number does not replace it.
    used = {each: _patient_in_use(store, state, each) for each in current or former}
    found = [Known(to, not current or owner_of(to) != owner_of(it)) for it, to in used.items()]
    return sorted(found, key=lambda each: not each.is_retired)


def _patient_in_use(store: ResourceStore, state: DecodedState, record: bytes) -> bytes:
    patient = survivor(state, owner_of(record))
    entries = filter(
        None, (store.persons.entry(it) for it, _ in store.persons.patients_of(patient))
    )
    usual = [each.record for each in entries if each.category != emergency_summary(patient)]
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
        for each in resources
        for suffix, key in (("", each.key), ("", each.parent), (SERIES, each.fact.series))
        if key
        for record in index.own_with_identifier(
            each.type, each.key_system + suffix, key, link.other
        )
    }
    reports = index.entries([*found], "DiagnosticReport").values() if found else ()
    results = (to_record(name) for it in reports for _, name in it.references.get("result", ()))
    return found.union(filter(None, results))


def allergies(store: ResourceStore, known: Known) -> list[bytes]:
    """Returns the IDs of this organization's AllergyIntolerance records of the patient `known`."""
    found = store.record_index.own_of_type(pseudonyms(store, known), "AllergyIntolerance")
    return [each for each in found if is_own(store, each)]


def descendants(store: ResourceStore, document: Converted, known: Known | None) -> set[bytes]:
    """Returns the IDs of the records that append to or replace `document`, directly or not. `known`
    is the document's stored patient, or None for a new patient."""
    system = document.key_system
    owners = pseudonyms(store, known)
    found, keys = set[bytes](), [document.key]
    while keys:
        children = own_records(store, (document.type, system + PARENT, keys.pop()), owners)
        new = sorted(set(children) - found)
        found.update(new)
        for entry in store.record_index.entries(new, document.type).values():
            keys += [value for its, value in entry.tokens["identifier"] if its == system]
    return found


def readings(store: ResourceStore, report: Resource, known: Known | None) -> set[bytes]:
    """Returns the IDs of the readings that a long `report` names only by an identifier."""
    found, owners = set[bytes](), pseudonyms(store, known)
    for _, each in objects_at(report, ("result.identifier",)):
        if (system := str(each.get("system"))).endswith(PARENT):
            found.update(
                own_records(store, ("Observation", system, str(each.get("value"))), owners)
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
        if not is_own(store, record):
            raise Busy("gateway.behind", "the gateway is still erasing or moving these records")
    return found


def differences(store: ResourceStore, record: bytes, pid: Converted) -> tuple[str, ...]:
    """Returns the details, such as `birthDate`, in which a message's Patient (`pid`) contradicts
    the person whom the stored Patient `record` describes."""
    said = structs.replace(_details(pid.resource), numbers=())
    try:
        store.known_patients.check_matches_record(record, said)
    except AnotherPerson as other:
        return other.elements
    return ()


def check_correction(before: Resource, after: Resource) -> None:
    """Raises `Rejected` if the Patient `after` changes or omits more than one personal detail of
    `before`, such as the birth date, because it may then describe another person."""
    if len(changed := changes(_details(before), _details(after))) > 1:
        raise another_person(changed)


def renumbering(
    store: ResourceStore, person: Person, patient: Resource, *, is_late: bool
) -> Person | None:
    """Works out how a merge (A40) or number change (A47) message changes the patient numbers of the
    stored `patient`. Returns `person`, the message's patient, with only the numbers to apply, or
    None for no change.

    A number is never taken from another Patient. An outdated message (`is_late`) applies only if it
    has a number that no Patient has yet.
    """
    details = _details(patient)
    held = (*details.numbers, *details.former)
    new = {each for each in (*person.numbers, *person.prior) if format_number(*each) not in held}
    taken = {each for each in new if find_patient(store, [each], person.patient)}
    if not person.prior or not taken.isdisjoint(person.numbers) or (is_late and new == taken):
        return None
    return replace(person, prior=tuple(each for each in person.prior if each not in taken))


def renumbered(patient: Resource, person: Person) -> Resource:
    """Returns the resource `patient` with the patient numbers from `person`, a message's patient.
    The current numbers are marked as in use, and the prior ones as old."""
    found = {
        (each.get("system"), each.get("value")): each
        for resource in (person.patient.resource, patient)
        for _, each in objects_at(resource, ("identifier",))
    }
    for system, value in (*person.prior, *person.numbers):
        identifier = found.get((system, value), {"system": system, "value": value})
        if (system, value) not in person.numbers:
            found[system, value] = {**identifier, "use": "old"}
        elif identifier.get("use") == "old":
            found[system, value] = {**identifier, "use": "usual"}
    before = [each for _, each in objects_at(patient, ("identifier",))]
    is_same = all(each in before for each in found.values())
    return patient if is_same else {**patient, "identifier": list(found.values())}


def _details(patient: Resource) -> Demographics:
    details = demographics_of(patient, 0)
    assert details is not None, "the resource must be a Patient"
    return details
