"""Who a Patient resource is about, and whether two of them are about one person.

The one place that decides this, for every way in. Proof is a number that HL7 marks as a medical
record number or an internal number of the patient (v2-0203: MR, PI), with the system or assigner
that issued it, if the operator has named that system. Birth date, sex and family name can only
contradict it. Anything else, such as an insurance policy that a family shares, proves nothing.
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
"""`unknown` contradicts nothing."""

_Number = Annotated[str, Meta(max_length=NUMBER_CHARACTERS_MAX)]


class Demographics(Redacted, frozen=True):
    """What tells one person from another.

    `numbers` are "issuer|value" of the numbers that are valid, `former` of those that were. What a
    resource does not say is empty.
    """

    numbers: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    former: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    families: Annotated[tuple[str, ...], Meta(max_length=FAMILIES_MAX)]
    birth_date: Annotated[str, Meta(max_length=10)]
    sex: Annotated[str, Meta(max_length=6)]

    def similarity_keys(self) -> tuple[str, ...]:
        """What somebody else with the same family name, birth date and sex has too; empty where one
        of these is not known. A hint, and no proof."""
        if len(self.birth_date) < len("1970-01-01") or not self.sex:
            return ()
        return tuple(f"{each}|{self.birth_date}|{self.sex}" for each in self.families)


def demographics_of(resource: dict[str, Value], at_ms: int) -> Demographics | None:
    """What `resource`, written at `at_ms`, says of its patient; None if it is no Patient."""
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
    """The elements of Patient in which the two differ, apart from their numbers."""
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
    """Those of `numbers` that one of `systems` has issued."""
    return frozenset(each for each in numbers if each.rpartition("|")[0] in systems)


def identity_conflicts(
    current: Demographics, new: Demographics, systems: Collection[str], *, correcting: bool
) -> tuple[str, ...]:
    """The elements by which `new`, written over `current`, is about somebody else; none if both are
    about one person.

    They need a number in common if both have one; a former one will do. Otherwise nothing may
    differ, unless the writer is `correcting` what they have read: then one element may.
    """
    before = issued_by(current.numbers, systems)
    after = issued_by(new.numbers, systems)
    if before and after and before.isdisjoint((*new.numbers, *new.former)):
        return ("identifier",)
    found = contradictions(current, new)
    return () if correcting and len(found) <= 1 else found


def format_number(issuer: str, value: str) -> str:
    """A number as `Demographics` spells it."""
    # A value cannot spell another issuer: only the last bar separates the two.
    return f"{issuer}|{value.strip().replace('|', '%7C')}"


def _number(identifier: dict[str, Value]) -> str | None:
    value = _text(identifier.get("value")).strip()
    issuer = _text(identifier.get("system")) or _assigner(identifier.get("assigner"))
    if not value or not issuer or not _is_number_of_patient(identifier.get("type")):
        return None
    number = format_number(issuer, value)
    return number if len(number) <= NUMBER_CHARACTERS_MAX else None


def _assigner(reference: Value) -> str:
    """An organization by its identifier, or by its name."""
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
    """False for an earlier number, and for one that is temporary and will be somebody else's."""
    if identifier.get("use") in {"old", "temp"}:
        return False
    period = identifier.get("period")
    end = _text(period.get("end"))[:10] if isinstance(period, dict) else ""
    return not end or end >= today[: len(end)]


def _letters(name: str) -> str:
    """A name without case, accents, spaces and punctuation: O'Brien is OBRIEN."""
    return "".join(each for each in fold(name) if each.isalnum())


def _objects(value: Value) -> Iterator[dict[str, Value]]:
    for each in value if isinstance(value, list) else ():
        if isinstance(each, dict):
            yield each


def _text(value: Value) -> str:
    return value if isinstance(value, str) else ""
