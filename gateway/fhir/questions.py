"""A question to other hospitals about a person.

A question travels as a Patient with only the details that are compared. The asked hospital checks
it in the same way as the asking one, because it cannot trust the sender.
"""

from dataclasses import dataclass
from typing import Any, Final

from chain.exact_json import Value, canonical
from gateway.fhir.demographics import Demographics, demographics_of, excess
from gateway.fhir.grades import Described
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.validation import validate

QUESTION_NAMES_MAX: Final = 4
IDENTIFIERS_MAX: Final = 4
QUESTION_BYTES_MAX: Final = 4_000
type _Element = dict[str, Any]


@dataclass(frozen=True, slots=True, repr=False)
class Question:
    """The person who is `sought`, once for each name, and the `text` that describes them to the
    asked members. If there were too many, `cut` says what was sent, such as "4 of 6 names"."""

    sought: tuple[Described, ...]
    text: str
    cut: tuple[str, ...]


def question_of(resource: Value, at_ms: int, names_max: int = QUESTION_NAMES_MAX) -> Question:
    """Returns the question about a Patient. Raises `FhirProblem` (422) if it cannot be asked."""
    if not isinstance(resource, dict) or resource.get("resourceType") != "Patient":
        raise _unusable("the person must be described by a Patient", "resourceType")
    if (invalid := validate(resource)) is not None:
        raise FhirProblem(422, *invalid.issues)
    if len(_demographics(resource, at_ms).birth_date) != len("1970-01-01"):
        raise _unusable("a question needs the full birth date", "birthDate")

    names, identifiers = _usable_names(resource, at_ms), _usable_identifiers(resource, at_ms)
    patient = _only(resource, "resourceType", "birthDate", "gender")
    if identifiers:
        patient["identifier"] = identifiers[:IDENTIFIERS_MAX]
    variants: list[_Element] = [patient | {"name": [name]} for name in names[:names_max]] or [
        patient
    ]
    sought = tuple(_described(variant, at_ms) for variant in variants)
    if not identifiers and not _is_named(sought[0].person):
        text = "a question needs a family and given name, or a current identifier with a system"
        raise _unusable(text, "name")

    if names:
        patient["name"] = names[:names_max]
    raw = canonical(patient)
    if len(raw) > QUESTION_BYTES_MAX or any(excess(variant, at_ms) for variant in variants):
        raise _unusable("the names and identifiers are too long", "name")
    cut = []
    if len(names) > names_max:
        cut.append(f"{names_max} of {len(names)} names")
    if len(identifiers) > IDENTIFIERS_MAX:
        cut.append(f"{IDENTIFIERS_MAX} of {len(identifiers)} identifiers")
    return Question(sought, raw.decode(), tuple(cut))


def _usable_names(patient: _Element, at_ms: int) -> list[_Element]:
    """Returns the distinct full names. Without any, part of one can still rule out a match."""
    names = [_only(name, "family", "given") for name in patient.get("name", ())]
    # A maiden name often comes without the given names, because they have not changed.
    givens = next((_only(name, "given") for name in names if "given" in name), {})
    by_letters: dict[Demographics, _Element] = {}
    for name in filter(None, names):
        completed = givens | name
        by_letters.setdefault(_demographics({"name": [completed]}, at_ms), completed)
    full = [name for person, name in by_letters.items() if _is_named(person)]
    return full or list(by_letters.values())[:1]


def _usable_identifiers(patient: _Element, at_ms: int) -> list[_Element]:
    """Returns the distinct identifiers that are current, and have a system and a value."""
    by_number: dict[str, _Element] = {}
    for identifier in patient.get("identifier", ()):
        if "system" in identifier:
            for number in _demographics({"identifier": [identifier]}, at_ms).numbers:
                by_number.setdefault(number, _only(identifier, "system", "value"))
    return list(by_number.values())


def _described(patient: _Element, at_ms: int) -> Described:
    families = [name["family"] for name in patient.get("name", ()) if "family" in name]
    return Described(_demographics(patient, at_ms), tuple(families))


def _demographics(elements: _Element, at_ms: int) -> Demographics:
    person = demographics_of(elements | {"resourceType": "Patient"}, at_ms)
    assert person is not None, "a Patient has demographics"
    return person


def _is_named(person: Demographics) -> bool:
    return bool(person.families and person.givens)


def _only(value: _Element, *names: str) -> _Element:
    return {name: value[name] for name in names if name in value}


def _unusable(text: str, element: str) -> FhirProblem:
    fix = "send a Patient with a birth date, and a full name or an identifier"
    return problem(422, "match.question", text, f"Patient.{element}", fix=fix)
