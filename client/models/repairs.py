"""The API's types for repairing a patient's identity."""

from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Record
from chain.types import PrincipalId, RecordId
from ledger.schema.fields import CaseId
from ledger.schema.identity_change import ChangeStatus

CHOSEN_MAX: Final = 1_024


class DuplicateDocument(Record, frozen=True):
    """Two pseudonyms that may belong to the same person. `number` is true if they share an
    identifier, and false if they share only family name, birth date and sex. `differs` lists the
    Patient elements that conflict despite a shared identifier, which suggests that it is wrong."""

    patient: PrincipalId
    other: PrincipalId
    number: bool
    differs: tuple[str, ...]


class CorrectionDocument(Record, frozen=True):
    """An update of a Patient `record` that changed several personal details at once, and so may
    have replaced one person with another. `version` is the new version. `elements` lists the
    changed details, with `name` for the family name."""

    patient: PrincipalId
    record: RecordId
    version: int
    time_ms: int
    elements: tuple[str, ...]


class Duplicates(Record, frozen=True):
    duplicates: tuple[DuplicateDocument, ...]
    corrections: tuple[CorrectionDocument, ...]


class Merge(Record, frozen=True):
    """A request to merge or join two pseudonyms of one person. `into` is the pseudonym that stays
    in use after a merge, or the one on the card in a join."""

    patient: PrincipalId
    into: PrincipalId


class Separate(Record, frozen=True):
    """A request to separate two people who share the pseudonym `patient`. `other` is the second
    person's pseudonym, or null to register a new one. `records` move to `other`. If they include a
    Patient resource, so do all records that refer to it."""

    patient: PrincipalId
    other: PrincipalId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=CHOSEN_MAX)]


class ProposedMerge(Record, frozen=True):
    """The ID and status of a proposed merge or join. The status `unconfirmed` means that the merge
    is already in effect, although no privacy officer has confirmed it yet."""

    change: CaseId
    status: ChangeStatus


class ProposedSeparation(Record, frozen=True):
    """A proposed separation of two people who share a pseudonym. It has the identity change's ID,
    the second person's pseudonym, the records that will move there, and the records that could not
    be attributed to either person."""

    change: CaseId
    other: PrincipalId
    moved: tuple[RecordId, ...]
    unclear: tuple[RecordId, ...]


class NamedPatient(Record, frozen=True):
    """A patient whom a write named, with their patient numbers as `system|value`."""

    patient: PrincipalId
    numbers: tuple[str, ...]


class DoubtfulRecord(Record, frozen=True):
    """A record that may be filed with the wrong person. `named` has each patient that one of its
    versions was written for, and is empty if that is unknown. `type` is null if the record is too
    large to examine, or the caller may not read it."""

    record: RecordId
    type: str | None
    written_ms: int
    named: tuple[NamedPatient, ...]


class DoubtfulRecords(Record, frozen=True):
    records: tuple[DoubtfulRecord, ...]
