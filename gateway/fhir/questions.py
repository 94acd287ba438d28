"""A question to other hospitals about a person, and how a hospital grades its patients against it.

A question travels as a Patient with only the details that are compared. The asked hospital checks
it in the same way as the asking one, because it cannot trust the sender.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from client.fhir_json import Value, canonical
from gateway.fhir.demographics import (
    Demographics,
    contradictions,
    demographics_of,
    excess,
    issued_by,
    spellings,
)
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.validation import validate
from ledger.schema.discovery import HITS_MAX, Grade

IDENTIFIERS_MAX: Final = 4
QUESTION_BYTES_MAX: Final = 4_000


@dataclass(frozen=True, slots=True, repr=False)
class Question:
    """The `person` who is sought, and the `text` that describes them to the asked members."""

    person: Demographics
    text: str


def question_of(resource: Value, at_ms: int) -> Question:
    """Returns the question about a Patient. Raises `FhirProblem` (422) if it cannot be asked."""
    if not isinstance(resource, dict) or resource.get("resourceType") != "Patient":
        raise _unusable("the person must be described by a Patient", "resourceType")
    if (invalid := validate(resource)) is not None:
        raise FhirProblem(422, *invalid.issues)
    patient = _compared_details(resource)
    given, person = demographics_of(resource, at_ms), demographics_of(patient, at_ms)
    assert given is not None, "a Patient has demographics"
    assert person is not None, "a Patient has demographics"
    if len(person.birth_date) != len("1970-01-01"):
        raise _unusable("a question needs the full birth date", "birthDate")
    if len(patient.get("name", ())) > 1:
        raise _unusable("a question has only one name", "name")
    identifiers = len(patient.get("identifier", ()))
    if identifiers > IDENTIFIERS_MAX:
        raise _unusable(f"a question has at most {IDENTIFIERS_MAX} identifiers", "identifier")
    if given.former or len(person.numbers) != identifiers:
        text = "each identifier must be current and distinct, with a system and a value"
        raise _unusable(text, "identifier")
    if not person.numbers and not (person.families and person.givens):
        raise _unusable("a question needs a family and given name, or an identifier", "name")
    raw = canonical(patient)
    if len(raw) > QUESTION_BYTES_MAX or excess(patient, at_ms):
        raise _unusable("the name and identifiers are too long", "name")
    return Question(person, raw.decode())


def _compared_details(patient: dict[str, Any]) -> dict[str, Any]:
    details = _only(patient, "resourceType", "birthDate", "gender")
    for element, parts in (("name", ("family", "given")), ("identifier", ("system", "value"))):
        values = [_only(value, *parts) for value in patient.get(element, ())]
        if any(values):
            details[element] = values
    return details


def _only(value: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: value[name] for name in names if name in value}


def _unusable(text: str, element: str) -> FhirProblem:
    fix = "send a Patient with a birth date, and one full name or up to four identifiers"
    return problem(422, "match.question", text, f"Patient.{element}", fix=fix)


def grade(
    sought: Demographics, people: Mapping[bytes, Sequence[Demographics]], systems: Collection[str]
) -> dict[bytes, Grade] | None:
    """Returns the hits among `people`, who are given by their IDs and all their Patients, or None
    if too many fit. `systems` are the identifier systems that the hospital trusts."""
    hits: dict[bytes, Grade] = {}
    for patient, records in people.items():
        if (found := _grade_person(sought, records, systems)) is not None:
            hits[patient] = found
    certain = [patient for patient, found in hits.items() if found == "certain"]
    if len(certain) == 1:
        return {certain[0]: "certain"}
    if len(hits) > HITS_MAX:
        return None
    if len(hits) > 1:
        return dict.fromkeys(hits, "possible")
    return hits


def _grade_person(
    sought: Demographics, records: Sequence[Demographics], systems: Collection[str]
) -> Grade | None:
    if contradictions(sought, *records):
        return None
    records = [variant for record in records for variant in _by_name(record)]
    records = [_with_first_name_of(record, [sought]) for record in records]
    sought = _with_first_name_of(sought, records)
    fitting = [
        record
        for record in records
        if record.birth_date == sought.birth_date and not contradictions(sought, record)
    ]
    trusted = issued_by(sought.numbers, systems)
    if any(trusted.intersection(record.numbers) for record in fitting):
        # Twins often share a given name, and one may carry the other's card.
        return "possible" if _may_be_twins(sought, records) else "certain"
    if _further_names_differ(sought, records) or _numbers_differ(sought, records):
        return None
    if any(_has_name(sought, record) for record in fitting):
        return "probable"
    return None


def _by_name(record: Demographics) -> list[Demographics]:
    """Returns `record` once for each of its names, since each has its own first given name."""
    return [replace(record, givens=givens) for givens in record.givens_by_name] or [record]


def _has_name(sought: Demographics, record: Demographics) -> bool:
    families = set(spellings(sought.families)).intersection(spellings(record.families))
    first_names = set(spellings(sought.givens[:1])).intersection(spellings(record.givens[:1]))
    return bool(families) and bool(first_names)


def _with_first_name_of(person: Demographics, others: Sequence[Demographics]) -> Demographics:
    """Returns `person` with their leading given names as one, if that is the first given name of
    one of `others`. One system stores "Mary Ann" as one given name, and another as two."""
    first_names = {name for other in others for name in spellings(other.givens[:1])}
    joined = ""
    for count, name in enumerate(person.givens, 1):
        joined += name.partition("|")[0]
        if count > 1 and joined in first_names:
            return replace(person, givens=(joined, *person.givens[count:]))
    return person


def _may_be_twins(sought: Demographics, records: Sequence[Demographics]) -> bool:
    """Returns whether only the first given names agree, or only the further ones."""
    first_names = [name for record in records for name in record.givens[:1]]
    all_names = [name for record in records for name in record.givens]
    if _names_differ(sought.givens[:1], all_names) and _names_differ(sought.givens, first_names):
        return True
    return _further_names_differ(sought, records)


def _further_names_differ(sought: Demographics, records: Sequence[Demographics]) -> bool:
    further = [name for record in records for name in record.givens[1:]]
    return _names_differ(sought.givens[1:], further)


def _names_differ(ours: Sequence[str], theirs: Sequence[str]) -> bool:
    """Returns whether both sides have given names and none agrees, not even as an initial."""
    nobody = Demographics((), (), (), "", "")
    first, second = replace(nobody, givens=tuple(ours)), replace(nobody, givens=tuple(theirs))
    return bool(contradictions(first, second))


def _numbers_differ(sought: Demographics, records: Sequence[Demographics]) -> bool:
    """Returns whether both sides have identifiers of one system, and share none of them."""
    current = {number for record in records for number in record.numbers}
    known = current.union(*(record.former for record in records))
    for system in {number.rpartition("|")[0] for number in sought.numbers}:
        if issued_by(current, [system]) and known.isdisjoint(issued_by(sought.numbers, [system])):
            return True
    return False
