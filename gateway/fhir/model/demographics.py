"""Decides whether two Patient resources describe the same person, for every kind of write.

The only proof is a patient number: an identifier of type MR or PI (HL7 v2-0203) whose system or
assigner the operator has configured. Birth date, sex and family name can only contradict it. Other
identifiers, such as an insurance policy that a family shares, prove nothing.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Annotated, Final

from msgspec import Meta

from client.fhir_json import Value
from client.redacted import Redacted
from gateway.fhir.model.identity import instant
from gateway.fhir.model.search.text import fold

NUMBERS_MAX: Final = 64
NUMBER_CHARACTERS_MAX: Final = 512
FAMILIES_MAX: Final = 16
_NUMBER_TYPES: Final = frozenset({"MR", "PI"})
_NUMBER_TYPE_SYSTEM: Final = "http://terminology.hl7.org/CodeSystem/v2-0203"
_SEXES: Final = frozenset({"female", "male", "other"})
"""The `gender` codes that are compared. "unknown" is left out, since it could be any of them."""

_Number = Annotated[str, Meta(max_length=NUMBER_CHARACTERS_MAX)]


class Demographics(Redacted, frozen=True):
    """The details that distinguish one person from another. Missing details are empty.

    `numbers` are the current patient numbers and `former` the past ones, each as `issuer|value`.
    """

    numbers: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    former: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    families: Annotated[tuple[str, ...], Meta(max_length=FAMILIES_MAX)]
    birth_date: Annotated[str, Meta(max_length=10)]
    sex: Annotated[str, Meta(max_length=6)]

    def similarity_keys(self) -> tuple[str, ...]:
        """Returns one "family name|birth date|sex" string per family name, for finding possible
        duplicate patients. Returns none if the full birth date or the sex is unknown."""
        if len(self.birth_date) < len("1970-01-01") or not self.sex:
            return ()
        return tuple(f"{each}|{self.birth_date}|{self.sex}" for each in self.families)


def demographics_of(resource: dict[str, Value], at_ms: int) -> Demographics | None:
    """Returns the demographics in `resource` as of `at_ms`, or None if it is not a Patient."""
    if resource.get("resourceType") != "Patient":
        return None
    today = instant(at_ms)[:10]
    valid: dict[str, None] = {}
    former: dict[str, None] = {}
    for each in _objects(resource.get("identifier")):
        number = _number(each)
        if number is not None:
            (valid if _is_valid(each, today) else former)[number] = None
    families = {
        letters: None
        for each in _objects(resource.get("name"))
        if (letters := _letters(_text(each.get("family"))))
    }
    sex = _text(resource.get("gender"))
    return Demographics(
        tuple(valid)[:NUMBERS_MAX],
        tuple(former)[:NUMBERS_MAX],
        tuple(families)[:FAMILIES_MAX],
        _text(resource.get("birthDate"))[:10],
        sex if sex in _SEXES else "",
    )


def contradictions(one: Demographics, other: Demographics) -> tuple[str, ...]:
    """Returns the Patient elements, other than identifiers, in which the two people differ."""
    found = []
    dates = sorted((one.birth_date, other.birth_date), key=len)
    if dates[0] and not dates[1].startswith(dates[0]):
        found.append("birthDate")
    if one.sex and other.sex and one.sex != other.sex:
        found.append("gender")
    if one.families and other.families and set(one.families).isdisjoint(other.families):
        found.append("name")
    return tuple(found)


def issued_by(numbers: Iterable[str], systems: Collection[str]) -> frozenset[str]:
    """Returns the patient numbers whose issuer is one of the identifier `systems`."""
    return frozenset(each for each in numbers if each.rpartition("|")[0] in systems)


def identity_conflicts(
    current: Demographics, new: Demographics, systems: Collection[str], *, correcting: bool
) -> tuple[str, ...]:
    """Returns the Patient elements which show that `new` and `current` are different people.

    If both have patient numbers from `systems`, they must share one, even a former one. Birth date,
    sex and family name must agree, except that one of them may change if `correcting` is true.
    """
    before = issued_by(current.numbers, systems)
    after = issued_by(new.numbers, systems)
    if before and after and before.isdisjoint((*new.numbers, *new.former)):
        return ("identifier",)
    found = contradictions(current, new)
    return () if correcting and len(found) <= 1 else found


def format_number(issuer: str, value: str) -> str:
    """Formats a patient number as it is stored in `Demographics`."""
    # Escape "|" so that a value cannot imitate another issuer; the last "|" is the separator.
    return f"{issuer}|{value.strip().replace('|', '%7C')}"


def _number(identifier: dict[str, Value]) -> str | None:
    value = _text(identifier.get("value")).strip()
    issuer = _text(identifier.get("system")) or _assigner(identifier.get("assigner"))
    if not value or not issuer or not _is_number_of_patient(identifier.get("type")):
        return None
    number = format_number(issuer, value)
    return number if len(number) <= NUMBER_CHARACTERS_MAX else None


def _assigner(reference: Value) -> str:
    """Returns the assigning organization's identifier, or else its display name."""
    if not isinstance(reference, dict):
        return ""
    identifier = reference.get("identifier")
    named = _text(identifier.get("value")) if isinstance(identifier, dict) else ""
    return named or _text(reference.get("display"))


def _is_number_of_patient(kind: Value) -> bool:
    codings = _objects(kind.get("coding") if isinstance(kind, dict) else None)
    return any(
        each.get("system") == _NUMBER_TYPE_SYSTEM and each.get("code") in _NUMBER_TYPES
        for each in codings
    )


def _is_valid(identifier: dict[str, Value], today: str) -> bool:
    """Returns whether a patient number is usable: not old, expired or temporary (and so reused)."""
    if identifier.get("use") in {"old", "temp"}:
        return False
    period = identifier.get("period")
    end = _text(period.get("end"))[:10] if isinstance(period, dict) else ""
    return not end or end >= today[: len(end)]


def _letters(name: str) -> str:
    """Strips case, accents, spaces and punctuation, so that O'Brien equals OBRIEN."""
    return "".join(each for each in fold(name) if each.isalnum())


def _objects(value: Value) -> Iterator[dict[str, Value]]:
    for each in value if isinstance(value, list) else ():
        if isinstance(each, dict):
            yield each


def _text(value: Value) -> str:
    return value if isinstance(value, str) else ""
