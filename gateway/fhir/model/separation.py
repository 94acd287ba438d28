"""Tells the records of two people apart who shared one pseudonym."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from client.fhir_json import Value
from gateway.fhir.model.identity import pseudonym, record_id
from gateway.fhir.model.ownership import subjects
from gateway.fhir.model.references import references
from gateway.fhir.model.rewriting import split_suffix
from ledger.ids import owner_of

_ID: Final = re.compile(rb"(?<![0-9a-f])(?:[0-9a-f]{64}|[0-9a-f]{32})(?![0-9a-f])")
"""A record or a pseudonym, wherever it stands."""


@dataclass(frozen=True, slots=True, repr=False)
class StoredRecord:
    """A record of a pseudonym. `transaction` is the one that brought it; `resource` is empty if
    it is none of FHIR's."""

    record: bytes
    transaction: bytes
    resource: dict[str, Value]

    def names(self) -> Iterator[str]:
        """How others refer to it: by its id here, or by the one with which it was sealed."""
        kind, own_id = self.resource.get("resourceType"), self.resource.get("id")
        yield f"{kind}/{record_id(self.record)}"
        if isinstance(own_id, str):
            yield f"{kind}/{own_id}"
            yield f"urn:uuid:{own_id}"


@dataclass(frozen=True, slots=True)
class Separation:
    """`moved` belong to the other person, their Patient resources last. `unclear` do not say to
    which of the two, and stay."""

    moved: tuple[bytes, ...]
    unclear: tuple[bytes, ...]


def separate_records(held: Sequence[StoredRecord], chosen: Collection[bytes]) -> Separation:
    """Which of `held` belong to the other person if `chosen` do.

    With a Patient goes what is about it. What names neither Patient goes with the one that came in
    the same transaction, or with what refers to it.
    """
    patients = [each for each in held if _is_patient(each)]
    sides: dict[bytes, bool] = {each.record: each.record in chosen for each in patients}
    sides |= dict.fromkeys(chosen, True)
    by_name = _sides((name, sides[each.record]) for each in patients for name in each.names())
    by_transaction = _sides((each.transaction, sides[each.record]) for each in patients)
    _decide(sides, held, by_name, _subjects)
    _decide(sides, held, by_transaction, lambda each: (each.transaction,))
    by_reference = _sides(
        (_bare(text), sides[each.record])
        for each in held
        if each.record in sides
        for _, text in references(each.resource)
    )
    _decide(sides, held, by_reference, StoredRecord.names)
    moving = sorted((each for each in held if sides.get(each.record)), key=_is_patient)
    unclear = [each.record for each in held if each.record not in sides]
    divided = any(sides[each.record] for each in patients)
    return Separation(tuple(each.record for each in moving), tuple(unclear) if divided else ())


def _sides(told: Iterable[tuple[str | bytes, bool]]) -> dict[str | bytes, set[bool]]:
    """On which sides each name is found."""
    found: dict[str | bytes, set[bool]] = {}
    for name, side in told:
        found.setdefault(name, set()).add(side)
    return found


def _decide(
    sides: dict[bytes, bool],
    held: Iterable[StoredRecord],
    known: Mapping[str | bytes, set[bool]],
    names: Callable[[StoredRecord], Iterable[str | bytes]],
) -> None:
    """Adds those of `held` to `sides` whose `names` are known on one side only."""
    for each in held:
        found = {side for name in names(each) for side in known.get(name, ())}
        if len(found) == 1:
            sides.setdefault(each.record, *found)


def with_new_ids(content: bytes, moved: Mapping[bytes, bytes]) -> bytes:
    """`content` with the new ids of the records in `moved`, and of their patient."""
    ids = {record_id(old).encode(): record_id(new).encode() for old, new in moved.items()}
    for old, new in moved.items():
        ids[pseudonym(owner_of(old)).encode()] = pseudonym(owner_of(new)).encode()
    return _ID.sub(lambda found: ids.get(found.group(), found.group()), content)


def _is_patient(held: StoredRecord) -> bool:
    return held.resource.get("resourceType") == "Patient"


def _subjects(held: StoredRecord) -> Iterator[str]:
    for each in subjects(held.resource):
        yield _bare(each.reference)


def _bare(reference: str) -> str:
    """Without a version, and without what follows "#"."""
    return split_suffix(reference)[0].partition("/_history/")[0]
