"""How a hospital compares its patients with those that another hospital asks for or shares."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import product
from typing import Final, NamedTuple

from msgspec.structs import replace
lazy from rapidfuzz.distance import OSA

from gateway.fhir.demographics import Demographics, contradictions, issued_by, spellings
from gateway.fhir.search.text import fold
from ledger.schema.discovery import HITS_MAX, Grade

EDITED_LETTERS_MIN: Final = 4
"""A shorter name must be equal, because one edit often turns it into another name."""
_BEST_FIRST: Final[tuple[Grade, ...]] = ("certain", "probable", "possible")


class Described(NamedTuple):
    """One Patient's details. `written_families` still have the gaps between their words."""

    person: Demographics
    written_families: tuple[str, ...]


def grade(
    sought: Sequence[Described],
    people: Mapping[bytes, Sequence[Described]],
    systems: Collection[str],
) -> dict[bytes, Grade] | None:
    """Returns the hits among `people`, who are given by their IDs and all their Patients, or None
    if too many fit. `sought` describes the person once for each of their names. `systems` are the
    identifier systems that the hospital trusts."""
    hits: dict[bytes, Grade] = {}
    for patient, records in people.items():
        known = [record.person for record in records]
        grades = {_grade_person(name.person, known, systems) for name in sought}
        if best := next((found for found in _BEST_FIRST if found in grades), None):
            hits[patient] = best
    certain = [patient for patient, found in hits.items() if found == "certain"]
    if len(certain) == 1:
        return {certain[0]: "certain"}
    if all(found == "possible" for found in hits.values()):
        for patient, records in people.items():
            if any(_is_near(name, records, systems) for name in sought):
                hits[patient] = "possible"
    if len(hits) > HITS_MAX:
        return None
    if len(hits) > 1:
        return dict.fromkeys(hits, "possible")
    return hits


def shares_a_name(sought: Demographics, record: Demographics) -> bool:
    """Returns whether any names are alike. Without that, only an identifier can make a hit."""
    ours = _first_names(sought).union(spellings(sought.families))
    return _are_alike(ours, _first_names(record).union(spellings(record.families)))


def may_be_same(ours: Described, theirs: Described) -> bool:
    """Returns whether two Patients may describe one person. The family name may be a near miss. The
    given name may not, because twins' names often are."""
    first, second = ours.person, theirs.person
    if first.birth_date != second.birth_date or "gender" in contradictions(first, second):
        return False
    has_family = _are_alike(spellings(first.families), spellings(second.families))
    if not has_family and not _has_all_family_words(ours, theirs):
        return False
    return any(_has_given_names(name, second) for name in _by_name(first))


def _has_given_names(person: Demographics, other: Demographics) -> bool:
    """Returns whether the given names agree, although either side may have only some of them."""
    if not person.givens or not other.givens:
        return True
    person, variants = _aligned(person, [other])
    return any(
        not _further_names_differ(person, [variant])
        and (_goes_by(person, variant) or _goes_by(variant, person))
        for variant in variants
    )


def _goes_by(person: Demographics, other: Demographics) -> bool:
    """Returns whether the first given name of `person` is one of `other`, or its first initial."""
    initials = {name[:1] for name in spellings(other.givens[:1])}
    return not initials.union(spellings(other.givens)).isdisjoint(spellings(person.givens[:1]))


def _is_near(sought: Described, records: Sequence[Described], systems: Collection[str]) -> bool:
    """Returns whether a typing error or a changed family name can explain the differences. What
    tells namesakes and twins apart still counts: the sex, numbers and further given names."""
    person, known = sought.person, [record.person for record in records]
    if "gender" in contradictions(person, *known):
        return False
    born_then = [record for record in records if record.person.birth_date == person.birth_date]
    trusted = issued_by(person.numbers, systems)
    for record in born_then:
        if _has_first_name(person, record.person) and trusted.intersection(record.person.numbers):
            return True
    aligned, variants = _aligned(person, known)
    if _further_names_differ(aligned, variants) or _numbers_differ(person, known):
        return False
    return any(_has_near_name(sought, record) for record in born_then)


def _has_near_name(sought: Described, record: Described) -> bool:
    given, family = _first_names(sought.person), spellings(sought.person.families)
    their_given, their_family = _first_names(record.person), spellings(record.person.families)
    if _are_alike(given, their_given) and _are_alike(family, their_family):
        return True
    if _are_alike(given, their_family) and _are_alike(family, their_given):
        return True
    return _has_first_name(sought.person, record.person) and _has_all_family_words(sought, record)


def _has_all_family_words(first: Described, second: Described) -> bool:
    pairs = product(_family_words(first), _family_words(second))
    return any(ours <= theirs or theirs <= ours for ours, theirs in pairs)


def _has_first_name(sought: Demographics, record: Demographics) -> bool:
    return not _first_names(sought).isdisjoint(_first_names(record))


def _first_names(person: Demographics) -> set[str]:
    """Returns the first given name of each of a person's names, and all its given names as one."""
    found: set[str] = set()
    for variant in _by_name(person):
        found.update(spellings(variant.givens[:1]))
        found.add("".join(name.partition("|")[0] for name in variant.givens))
    return found - {""}


def _are_alike(ours: Iterable[str], theirs: Iterable[str]) -> bool:
    """Returns whether one of our names equals one of theirs, or is one edit away from it."""
    for first, second in product(ours, theirs):
        edits_max = 1 if min(len(first), len(second)) >= EDITED_LETTERS_MIN else 0
        if OSA.distance(first, second, score_cutoff=edits_max) <= edits_max:
            return True
    return False


def _family_words(described: Described) -> list[set[str]]:
    words = (set(re.findall(r"[^\W_]+", fold(name))) for name in described.written_families)
    return list(filter(None, words))


def _grade_person(
    sought: Demographics, records: Sequence[Demographics], systems: Collection[str]
) -> Grade | None:
    if contradictions(sought, *records):
        return None
    sought, records = _aligned(sought, records)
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


def _aligned(
    sought: Demographics, records: Sequence[Demographics]
) -> tuple[Demographics, list[Demographics]]:
    """Returns `sought`, and `records` once for each name, with their given names split alike."""
    variants = [variant for record in records for variant in _by_name(record)]
    variants = [_with_first_name_of(variant, [sought]) for variant in variants]
    return _with_first_name_of(sought, variants), variants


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
