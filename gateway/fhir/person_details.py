"""Chooses the ID, name and number that stand for a person wherever staff see one."""

from collections.abc import Collection
from typing import Final

from chain.exact_json import Number, Value
from client.bundle import objects_at
from client.redacted import Redacted
from gateway.fhir.demographics import shown_number
from gateway.fhir.names import EXTENSION, Resource, part
from ledger.identity.links import person_of
from ledger.identity.persons import hospital_of, id_in_use
from ledger.ids import emergency_summary, owner_of
from ledger.schema.record import RECORD
from ledger.state import EntryReader
from ledger.succession import acting_for

_USES: Final = ("official", "usual", "", "temp", "nickname", "anonymous", "maiden", "old")
"""The uses of a name, from the best to the worst for telling who someone is."""


class PersonDetails(Redacted, frozen=True):
    """What one Patient says about its person, as written. Missing details are empty.
    `name_index` is the position of `name` among the Patient's names."""

    name: str
    birth_date: str
    sex: str
    number: str
    name_index: int


def details_of(patient: Resource, systems: Collection[str], at_ms: int) -> PersonDetails:
    """Returns the official name of the untrusted `patient` and its number, preferably from one of
    the hospital's identifier `systems`."""
    names = [name for _, name in objects_at(patient, ("name",))]
    best = min(names, key=_name_rank, default={})
    return PersonDetails(
        _spoken(best),
        _words(patient.get("birthDate")),
        _words(patient.get("gender")),
        shown_number(patient, systems, at_ms),
        names.index(best) if names else 0,
    )


def _name_rank(name: Resource) -> tuple[bool, bool, int]:
    use = _words(name.get("use"))
    has_ended = any("end" in period for _, period in objects_at(name, ("period",)))
    is_former = has_ended or use in {"maiden", "old"}
    return not _spoken(name), is_former, _USES.index(use) if use in _USES else len(_USES)


def _spoken(name: Resource) -> str:
    given = name.get("given")
    givens = given if isinstance(given, list) else [given]
    return _words(*givens, name.get("family")) or _words(name.get("text"))


def _words(*values: Value) -> str:
    return " ".join(value for value in values if isinstance(value, str)).strip()


def rank_of(state: EntryReader, record: bytes, member: str) -> int:
    """Ranks the Patient `record` for the staff of `member`. Of a person's Patients, the readable
    one with the lowest rank stands for them. Anyone can write a Patient, so those by an ID's own
    hospital come first. Rank 0 is such a Patient under the ID in use, outside the summary."""
    owner, entry = owner_of(record), RECORD.get(state, record)
    author = entry and entry.organization
    is_foreign = not author or (acting_for(state, author) or author) != hospital_of(state, owner)
    is_merged = person_of(state, owner).survivor(owner) != owner
    is_elsewhere = id_in_use(state, owner, member) != owner
    content = entry.content if entry else None
    is_summary = content is not None and content.category == emergency_summary(owner)
    return 8 * is_foreign + 4 * is_merged + 2 * is_elsewhere + is_summary


def person_extension(
    state: EntryReader, record: bytes, member: str, details: PersonDetails
) -> Resource:
    """Returns the extension of a search entry that says whom its Patient, `record`, describes."""
    owner = owner_of(record)
    texts = {
        "id": id_in_use(state, owner, member).hex(),
        "name": details.name,
        "birth_date": details.birth_date,
        "sex": details.sex,
        "number": details.number,
    }
    parts: list[Value] = [part(name, valueString=text) for name, text in texts.items() if text]
    parts += [
        part("name_index", valueInteger=Number(str(details.name_index))),
        part("rank", valueInteger=Number(str(rank_of(state, record, member)))),
        part("merged", valueBoolean=person_of(state, owner).survivor(owner) != owner),
    ]
    return part(f"{EXTENSION}person", extension=parts)
