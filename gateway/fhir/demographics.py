"""Decides whether two Patient resources describe the same person, for every kind of write.

The only proof of a match is a patient number: an identifier whose system the operator has
configured, or one of type MR or PI (HL7 v2-0203) from a configured assigner. Birth date, sex and
names can only rule out a match. Other identifiers, such as a family's policy number, prove nothing.
"""

import unicodedata
from collections.abc import Collection, Iterable, Iterator
from typing import Annotated, Final

from msgspec import Meta

from chain.exact_json import Value
from client.redacted import Redacted
from gateway.fhir.identity import instant
from gateway.fhir.r4 import R4
from gateway.fhir.search.text import fold

NUMBERS_MAX: Final = 64
NUMBER_CHARACTERS_MAX: Final = 512
NAMES_MAX: Final = 16
DETAILS: Final = ("birthDate", "gender", "name", "name.given")
"""The Patient elements that are compared to tell people apart. `name` is the family name."""
_BOOKKEEPING: Final = frozenset({"active", "id", "link", "meta", "resourceType", "text"})
_CHOICES: Final = R4.resources["Patient"].choices
_NAME_PARTS: Final = frozenset({"family", "given"})
_NUMBER_PARTS: Final = frozenset({"system", "type", "value"})
_ORDINARY_USES: Final = ("official", "usual")
_NUMBER_TYPES: Final = frozenset({"MR", "PI"})
_NUMBER_TYPE_SYSTEM: Final = "http://terminology.hl7.org/CodeSystem/v2-0203"
_SEXES: Final = frozenset({"female", "male", "other"})
"""The `gender` codes that are compared. "unknown" is left out, since it could be any of them."""
_SPELLED_OUT: Final = str.maketrans({"ä": "ae", "ö": "oe", "ü": "ue", "ø": "oe", "å": "aa"})
"""How systems without these letters write them, unless they just drop the accent."""

_Number = Annotated[str, Meta(max_length=NUMBER_CHARACTERS_MAX)]


class Demographics(Redacted, frozen=True):
    """The details that distinguish one person from another. Missing details are empty.

    `numbers` are the current patient numbers and `former` the past ones, each as `issuer|value`.
    A name with two spellings has both, as in `muller|mueller`.
    `elements` names the Patient's top-level elements that describe the person.
    `givens_by_name` has the given names of each name, if several names have any.
    """

    numbers: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    former: Annotated[tuple[_Number, ...], Meta(max_length=NUMBERS_MAX)]
    families: Annotated[tuple[str, ...], Meta(max_length=NAMES_MAX)]
    birth_date: Annotated[str, Meta(max_length=10)]
    sex: Annotated[str, Meta(max_length=6)]
    givens: Annotated[tuple[str, ...], Meta(max_length=NAMES_MAX)] = ()
    elements: tuple[str, ...] = ()
    givens_by_name: tuple[tuple[str, ...], ...] = ()

    def values(self, detail: str) -> tuple[str, ...]:
        """Returns this person's known values for the Patient element `detail`, such as `gender`."""
        values = ((self.birth_date,), (self.sex,), self.families, self.givens)
        return tuple(filter(None, values[DETAILS.index(detail)]))

    def similarity_keys(self) -> tuple[str, ...]:
        """Returns one "family name|birth date" string per family name, for finding patients who may
        be the same person. The result is empty if the full birth date is unknown."""
        if len(self.birth_date) < len("1970-01-01"):
            return ()
        return tuple(f"{family}|{self.birth_date}" for family in spellings(self.families))


def demographics_of(resource: dict[str, Value], at_ms: int) -> Demographics | None:
    """Returns the demographics in `resource` as of `at_ms`, or None if it is not a Patient."""
    if resource.get("resourceType") != "Patient":
        return None
    valid, former = _numbers(resource, at_ms)
    sex = _text(resource.get("gender"))
    return Demographics(
        valid[:NUMBERS_MAX],
        former[:NUMBERS_MAX],
        _names(resource, "family")[:NAMES_MAX],
        _text(resource.get("birthDate"))[:10],
        sex if sex in _SEXES else "",
        _names(resource, "given")[:NAMES_MAX],
        tuple(sorted({_CHOICES.get(name, name) for name in resource} - _BOOKKEEPING)),
        _givens_by_name(resource),
    )


def _givens_by_name(patient: dict[str, Value]) -> tuple[tuple[str, ...], ...]:
    names = list(_objects(patient.get("name")))
    if len(names) < 2:
        return ()
    found = (_names({"name": [name]}, "given")[:NAMES_MAX] for name in names)
    distinct = tuple(dict.fromkeys(filter(None, found)))
    return distinct[:NAMES_MAX] if len(distinct) > 1 else ()


def excess(patient: dict[str, Value], at_ms: int) -> str | None:
    """Describes what `patient` has too many of to fit into its demographics, if anything."""
    if any(len(numbers) > NUMBERS_MAX for numbers in _numbers(patient, at_ms)):
        return f"more than {NUMBERS_MAX} current or former identifiers"
    if any(len(_names(patient, part)) > NAMES_MAX for part in ("family", "given")):
        return f"more than {NAMES_MAX} different family or given names"
    return None


def contradictions(person: Demographics, *others: Demographics) -> tuple[str, ...]:
    """Returns the details, such as `birthDate`, in which `person` differs from a second
    person. Further arguments describe that second person, and each may be incomplete."""

    def differs(detail: str) -> bool:
        ours = person.values(detail)
        theirs = [value for other in others for value in other.values(detail)]
        agrees = _implies(detail, ours, theirs) or _implies(detail, theirs, ours)
        return bool(ours and theirs) and not agrees

    return tuple(filter(differs, DETAILS))


def changes(current: Demographics, new: Demographics) -> tuple[str, ...]:
    """Returns the details, such as `birthDate`, that `new` contradicts, omits or makes less precise
    compared with `current`."""
    return tuple(
        detail
        for detail in DETAILS
        if (before := current.values(detail)) and not _implies(detail, new.values(detail), before)
    )


def losses(current: Demographics, new: Demographics) -> tuple[str, ...]:
    """Returns the details, such as `birthDate`, that lose a value if `new` replaces `current`.
    Dropping just one of several names counts as a loss."""
    return tuple(
        detail
        for detail in DETAILS
        if not all(_implies(detail, new.values(detail), (held,)) for held in current.values(detail))
    )


def says_less(current: Demographics, new: Demographics, systems: Collection[str]) -> bool:
    """Returns whether replacing a Patient's `current` demographics with `new` would lose a birth
    date, sex, name, patient number or whole element, such as `address`. Whole elements do not
    count if `new` gives an unnamed patient a name, because `with_known_elements` keeps them. A
    patient number from one of the identifier `systems` counts as lost even if another replaces it.
    """
    before, after = (*current.numbers, *current.former), (*new.numbers, *new.former)
    is_named_now = bool(new.families) and not current.families
    return (
        len(after) < len(before)
        or not issued_by(before, systems).issubset(after)
        or not (is_named_now or set(current.elements).issubset(new.elements))
        or bool(losses(current, new))
    )


def with_known_elements(
    posted: dict[str, Value], stored: dict[str, Value], *, keeps_stored: bool
) -> dict[str, Value]:
    """Returns the `posted` Patient with the elements that only the `stored` one has. With
    `keeps_stored`, it replaces none of the others either, except for the details and numbers."""
    replaced = set(map(_element, posted))
    if keeps_stored:
        replaced &= {*DETAILS, "identifier"}
    replaced |= {"id", "meta", "text"}  # These describe the stored version, and not the person.
    kept = {name: value for name, value in stored.items() if _element(name) not in replaced}
    taken = set(map(_element, kept))
    return {name: value for name, value in posted.items() if _element(name) not in taken} | kept


def _element(name: str) -> str:
    """Returns the element that a JSON name belongs to, as `deceased` for `_deceasedDateTime`."""
    name = name.removeprefix("_")
    return _CHOICES.get(name, name)


def beyond(patient: dict[str, Value], known: Demographics, at_ms: int) -> dict[str, Value]:
    """Returns the elements of `patient` that may say more than the `known` demographics do."""
    posted = demographics_of(patient, at_ms)
    assert posted is not None, "only a Patient has demographics"
    new_details = set(losses(posted, known))
    covered = {"id", "meta", "resourceType", "text"} | ({"birthDate", "gender"} - new_details)
    if new_details.isdisjoint({"name", "name.given"}) and _has_only(patient, "name", _NAME_PARTS):
        covered.add("name")
    known_numbers = set(posted.numbers).intersection((*known.numbers, *known.former))
    are_all_known = len(known_numbers) == len(list(_objects(patient.get("identifier"))))
    if are_all_known and _has_only(patient, "identifier", _NUMBER_PARTS):
        covered.add("identifier")
    rest = {name: value for name, value in patient.items() if name not in covered}
    if isinstance(meta := patient.get("meta"), dict) and "security" in meta:
        rest["meta"] = {"security": meta["security"]}
    return rest


def _has_only(patient: dict[str, Value], element: str, parts: frozenset[str]) -> bool:
    """Returns whether the names or identifiers have no other `parts`, except an ordinary `use`."""
    for value in _objects(patient.get(element)):
        others = value.keys() - parts
        if value.get("use") in _ORDINARY_USES:
            others.remove("use")
        if others:
            return False
    return True


def includes(whole: Value, part: Value) -> bool:
    """Returns whether the JSON value `whole` has everything in `part`, in any order."""
    if isinstance(whole, dict) and isinstance(part, dict):
        return all(includes(whole.get(name), value) for name, value in part.items())
    if isinstance(whole, list) and isinstance(part, list):
        return all(any(includes(item, wanted) for item in whole) for wanted in part)
    return whole == part


def _implies(detail: str, precise: Collection[str], vague: Collection[str]) -> bool:
    """Returns whether a value in `precise` equals one in `vague`, for a Patient `detail` such as
    `gender`. For a birth date or given name, it may also extend it, as `1980-05` does `1980`."""
    precise, vague = spellings(precise), spellings(vague)
    if detail in {"birthDate", "name.given"}:
        return any(value.startswith(vague) for value in precise)
    return not set(precise).isdisjoint(vague)


def spellings(values: Collection[str]) -> tuple[str, ...]:
    """Returns every spelling of the names in `values`."""
    return tuple("|".join(values).split("|")) if values else ()


def is_unnamed(person: Demographics, placeholders: Iterable[str]) -> bool:
    """Returns whether the first given name of `person` is one of `placeholders`."""
    return bool(person.givens) and person.givens[0] in map(_comparable, placeholders)


def proof_of(resource: dict[str, Value]) -> tuple[frozenset[tuple[str, str]], str]:
    """Returns the details by which Patients from two hospitals are compared: the set of normalized
    (family, given) names that have both parts, and the full birth date or `""`."""
    names = set()
    for human_name in _objects(resource.get("name")):
        given = human_name.get("given")
        words = "".join(map(_text, given)) if isinstance(given, list) else ""
        names.add((_letters(_text(human_name.get("family"))), _letters(words)))
    born = _text(resource.get("birthDate"))
    return frozenset(filter(all, names)), born if len(born) == len("1970-01-01") else ""


def unproven(patient: dict[str, Value], other: dict[str, Value], at_ms: int) -> tuple[str, ...]:
    """Returns the elements, such as `birthDate`, that prevent two hospitals' Patients from being
    accepted as the same person at `at_ms`. Hospitals share no patient number, so besides having no
    contradiction, both Patients must have the same full name and birth date."""
    (names, born), (other_names, other_born) = proof_of(patient), proof_of(other)
    first, second = demographics_of(patient, at_ms), demographics_of(other, at_ms)
    found = set(contradictions(first, second) if first and second else ())
    if names.isdisjoint(other_names):
        found.add("name")
    if not born or born != other_born:
        found.add("birthDate")
    return tuple(sorted(found))


def issued_by(numbers: Iterable[str], systems: Collection[str]) -> frozenset[str]:
    """Returns the patient numbers whose issuer is one of the identifier `systems`."""
    return frozenset(number for number in numbers if number.rpartition("|")[0] in systems)


def identity_conflicts(
    current: Demographics, new: Demographics, systems: Collection[str], *, changes_max: int
) -> tuple[str, ...]:
    """Returns the Patient elements whose change from `current` to `new` suggests another person.

    The result is empty if the update is plausible. That requires that at most `changes_max` of
    birth date, sex, family name and given name change, and not all of them. Patient numbers from
    the identifier `systems` may not all be replaced. Removing them all counts as one change.
    """
    found = changes(current, new)
    before = issued_by(current.numbers, systems)
    if before and before.isdisjoint((*new.numbers, *new.former)):
        if issued_by(new.numbers, systems):
            return ("identifier",)
        found += ("identifier",)
    identifying = DETAILS if current.givens else DETAILS[:-1]
    return found if len(found) > changes_max or set(identifying).issubset(found) else ()


def format_number(issuer: str, value: str) -> str:
    """Formats a patient number as it is stored in `Demographics`."""
    # Escape "|" so that a value cannot imitate another issuer; the last "|" is the separator.
    return f"{issuer}|{value.strip().replace('|', '%7C')}"


def _numbers(patient: dict[str, Value], at_ms: int) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the distinct current and former numbers of `patient` as of `at_ms`."""
    today = instant(at_ms)[:10]
    valid: dict[str, None] = {}
    former: dict[str, None] = {}
    for identifier in _objects(patient.get("identifier")):
        number = _number(identifier)
        if number is not None:
            (valid if _is_valid(identifier, today) else former)[number] = None
    return tuple(valid), tuple(former)


def shown_number(patient: dict[str, Value], systems: Collection[str], at_ms: int) -> str:
    """Returns the current number of `patient` from one of the identifier `systems`, or else one
    that is marked as a patient number. Any other, such as an insurer's, would mislead."""
    today = instant(at_ms)[:10]
    valid = [found for found in _objects(patient.get("identifier")) if _is_valid(found, today)]
    own = [found for found in valid if issued_by((_number(found) or "",), systems)]
    marked = [found for found in valid if _is_number_of_patient(found.get("type"))]
    return next((_text(found.get("value")).strip() for found in (*own, *marked)), "")


def _number(identifier: dict[str, Value]) -> str | None:
    value = _text(identifier.get("value")).strip()
    issuer = _text(identifier.get("system"))
    # An assigner issues many kinds of identifiers, but a system has only one.
    if not issuer and _is_number_of_patient(identifier.get("type")):
        issuer = _assigner(identifier.get("assigner"))
    if not value or not issuer:
        return None
    number = format_number(issuer, value)
    return number if len(number) <= NUMBER_CHARACTERS_MAX else None


def _assigner(reference: Value) -> str:
    """Returns the identifier, or else the name, of the issuer of a patient number."""
    if not isinstance(reference, dict):
        return ""
    identifier = reference.get("identifier")
    named = _text(identifier.get("value")) if isinstance(identifier, dict) else ""
    return named or _text(reference.get("display"))


def _is_number_of_patient(kind: Value) -> bool:
    codings = _objects(kind.get("coding") if isinstance(kind, dict) else None)
    return any(
        coding.get("system") == _NUMBER_TYPE_SYSTEM and coding.get("code") in _NUMBER_TYPES
        for coding in codings
    )


def _is_valid(identifier: dict[str, Value], today: str) -> bool:
    """Returns False for an old, expired or temporary patient number. Temporary ones get reused."""
    if identifier.get("use") in {"old", "temp"}:
        return False
    period = identifier.get("period")
    end = _text(period.get("end"))[:10] if isinstance(period, dict) else ""
    return not end or end >= today[: len(end)]


def _names(patient: dict[str, Value], part: str) -> tuple[str, ...]:
    """Returns the distinct family or given names of `patient`, reduced to their letters."""
    written: list[Value] = []
    for human_name in _objects(patient.get("name")):
        names = human_name.get(part)
        if isinstance(names, list):
            written += names
        else:
            written.append(names)
    letters = (_comparable(_text(name)) for name in written)
    return tuple(dict.fromkeys(filter(None, letters)))


def _comparable(name: str) -> str:
    """Returns the letters of `name`, in both spellings if it has umlauts. Reading every "ae" as "a"
    instead would confuse Michaela with Michala."""
    plain = _letters(name)
    if name.isascii():
        return plain
    spelled_out = _letters(unicodedata.normalize("NFC", name.lower()).translate(_SPELLED_OUT))
    return plain if spelled_out == plain else f"{plain}|{spelled_out}"


def _letters(name: str) -> str:
    """Strips case, accents, spaces and punctuation, so that O'Brien equals OBRIEN."""
    return "".join(filter(str.isalnum, fold(name)))


def _objects(value: Value) -> Iterator[dict[str, Value]]:
    if not isinstance(value, list):
        return
    for member in value:
        if isinstance(member, dict):
            yield member


def _text(value: Value) -> str:
    return value if isinstance(value, str) else ""
