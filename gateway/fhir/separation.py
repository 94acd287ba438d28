"""Separates the records of two people who were filed under one pseudonym."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Value, canonical, parse
from gateway.fhir.identity import record_id
from gateway.fhir.ownership import mentions, subjects
from gateway.fhir.references import references
from gateway.fhir.rewriting import split_suffix

_ID: Final = re.compile(rb"(?<![0-9a-f])(?:[0-9a-f]{64}|[0-9a-f]{32})(?![0-9a-f])")
"""Matches a record id or pseudonym anywhere in a resource."""


@dataclass(frozen=True, slots=True, repr=False)
class StoredRecord:
    """A record and the transaction that created it. `resource` is empty if it is not FHIR."""

    record: bytes
    transaction: bytes
    resource: dict[str, Value]

    def names(self) -> Iterator[str]:
        """Yields each form of reference to this record, by ledger id or client-assigned id."""
        kind, own_id = self.resource.get("resourceType"), self.resource.get("id")
        yield f"{kind}/{record_id(self.record)}"
        if isinstance(own_id, str):
            yield f"{kind}/{own_id}"
            yield f"urn:uuid:{own_id}"


@dataclass(frozen=True, slots=True)
class Separation:
    """How to split two people's mixed-up records. `moved` lists those that go to the other person,
    with Patient resources last. `unclear` lists those that could belong to either, which stay. It
    is empty if no Patient moves."""

    moved: tuple[bytes, ...]
    unclear: tuple[bytes, ...]


def separate_records(records: Sequence[StoredRecord], chosen: Collection[bytes]) -> Separation:
    """Decides which `records` filed under one pseudonym must move to a second person.

    Those in `chosen` always move. Any other record moves if the Patient that it is about moves. If
    its subject is missing or unclear, it is treated like the Patient written in the same
    transaction or, failing that, like the resources that refer to it.
    """
    patients = [candidate for candidate in records if _is_patient(candidate)]
    sides: dict[bytes, bool] = {patient.record: patient.record in chosen for patient in patients}
    sides |= dict.fromkeys(chosen, True)
    by_name = _sides(
        (name, sides[patient.record]) for patient in patients for name in patient.names()
    )
    by_transaction = _sides((patient.transaction, sides[patient.record]) for patient in patients)
    _decide(sides, records, by_name, _subjects)
    _decide(sides, records, by_transaction, lambda candidate: (candidate.transaction,))
    by_reference = _sides(
        (_bare(text), sides[candidate.record])
        for candidate in records
        if candidate.record in sides
        for _, text in references(candidate.resource)
    )
    _decide(sides, records, by_reference, StoredRecord.names)
    moving = sorted(
        (candidate for candidate in records if sides.get(candidate.record)), key=_is_patient
    )
    unclear = [candidate.record for candidate in records if candidate.record not in sides]
    divided = any(sides[patient.record] for patient in patients)
    return Separation(
        tuple(candidate.record for candidate in moving), tuple(unclear) if divided else ()
    )


def _sides(pairs: Iterable[tuple[str | bytes, bool]]) -> dict[str | bytes, set[bool]]:
    found: dict[str | bytes, set[bool]] = {}
    for name, side in pairs:
        found.setdefault(name, set()).add(side)
    return found


def _decide(
    sides: dict[bytes, bool],
    records: Iterable[StoredRecord],
    known: Mapping[str | bytes, set[bool]],
    names: Callable[[StoredRecord], Iterable[str | bytes]],
) -> None:
    """Assigns each of `records` to one of the two people being separated, and stores the result in
    `sides`. `names` returns a record's clues, such as its references, and `known` maps each clue to
    the people whom it indicates. Records whose clues are missing or conflict are skipped."""
    for candidate in records:
        found = {side for name in names(candidate) for side in known.get(name, ())}
        if len(found) == 1:
            sides.setdefault(candidate.record, *found)


def with_new_ids(content: bytes, moved: Mapping[bytes, bytes]) -> bytes:
    """Rewrites the record ids and pseudonyms in `content`. `moved` maps old ones to new."""

    def replaced(found: re.Match[bytes]) -> bytes:
        old = bytes.fromhex(found.group().decode())
        return moved.get(old, old).hex().encode()

    return _ID.sub(replaced, content)


def with_new_subject(content: bytes, former: bytes, subject: bytes) -> bytes:
    """Makes a moved resource about the Patient or pseudonym `subject`, if it is still about a
    Patient who stays under the pseudonym `former`."""
    staying = f"Patient/{former.hex()}"
    if staying.encode() not in content:
        return content
    resource = resource_in(content)
    found = [mention for _, mention, _ in mentions(resource)]
    outdated = [mention for mention in found if str(mention.get("reference")).startswith(staying)]
    for mention in outdated:
        mention.clear()  # Its display and identifier describe the other person too.
        mention["reference"] = f"Patient/{subject.hex()}"
    return canonical(resource) if outdated else content


def resource_in(content: bytes) -> dict[str, Value]:
    """Parses a record's content. The result is empty if that is not a JSON object."""
    try:
        value = parse(content)
    except InvalidMessage:
        return {}
    return value if isinstance(value, dict) else {}


def _is_patient(records: StoredRecord) -> bool:
    return records.resource.get("resourceType") == "Patient"


def _subjects(records: StoredRecord) -> Iterator[str]:
    for subject in subjects(records.resource):
        yield _bare(subject.reference)


def _bare(reference: str) -> str:
    return split_suffix(reference)[0].partition("/_history/")[0]
