"""Merging and separating patient identities, and moving records between patients."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.fields import AccessId, CaseId, Version
from ledger.schema.table import Table, binary

MOVE_VERSIONS_MAX: Final = 128
"""The maximum number of versions that one step of a move erases."""
UNFINISHED_COPIES_MAX: Final = 4
"""The maximum number of patients to whom a move of one record can begin."""
MOVED_RECORDS_MAX: Final = 1_024
MovedRecords = Annotated[tuple[RecordId, ...], Meta(max_length=MOVED_RECORDS_MAX)]
"""A sorted list of distinct records that a separation moves."""


class PatientMerge(Record, frozen=True, tag="patient.merge"):
    """Proposes a merge of the patient into `into`, which is another id of the same person.

    `actor` is the proposer, or None if the gateway sends the merge for an admission feed.
    Such a merge takes effect at once if none of the patients involved has keys. Otherwise it is
    only proposed.

    Sender: an administrator, clinician or gateway of the hospital that registered both.
    """

    change: CaseId
    actor: PrincipalId | None
    into: PrincipalId


class PatientSeparate(Record, frozen=True, tag="patient.separate"):
    """Proposes to separate the patient from `other`, and to move `records` to `other`.

    The hospital must have written these records, and the proposer, `actor`, must be permitted to
    read them for treatment. If records move, the patient's denials are copied to `other`. A further
    separation of the same two patients can move more records, and any hospital that wrote some can
    propose it. If `other` was joined to the patient, the hospital of `other` can undo the join this
    way, without records. If it has left with no successor, any data controller can.

    Sender: an administrator, clinician or gateway of the hospital that registered both.
    """

    change: CaseId
    actor: PrincipalId
    other: PrincipalId
    records: MovedRecords


class RecordMove(Record, frozen=True, tag="record.move"):
    """Takes one step of moving a record to another patient after the separation `change`.

    The author has copied the versions up to `version` to the new record `to`. If the record has
    later ones, the copy is marked as unfinished. Otherwise it replaces the original. `access` is a
    logged read of the record by the change's proposer, who must still be permitted to read it.

    One step erases at most `MOVE_VERSIONS_MAX` of the original's versions. Further steps, which
    have no `access`, erase the rest.

    Sender: the gateway of the author's organization.
    """

    change: CaseId
    access: AccessId | None
    record: RecordId
    version: Version
    to: RecordId


PersonAction: TypeAlias = PatientMerge | PatientSeparate | RecordMove

LINKS_MAX: Final = 16
"""The maximum number of other ids to which merges, separations and joins can link one patient."""
PERSON_IDS_MAX: Final = LINKS_MAX + 1
"""The maximum number of ids that merges and joins can combine into one person."""
JOINED_IDS_MAX: Final = 12
"""How many of a person's ids can be joined. The rest are reserved for the card's hospital."""

LinkKind = Literal["replaced-by", "replaces", "separated", "joined", "joins"]
"""How two patient ids are related. The first two values come from FHIR's Patient.link. A hospital's
id has a `joined` link to the id on the patient's card, which has a `joins` link back."""


class PatientLink(Record, frozen=True):
    """A patient's merge, separation or join with `other`, made by the identity change `change`.

    The link carries authority from `from_ms` on, and its waiting period ends at `settled_ms`.
    """

    other: PrincipalId
    kind: LinkKind
    organization: MemberId
    change: CaseId
    linked_ms: Milliseconds
    from_ms: Milliseconds
    settled_ms: Milliseconds


class PatientLinksEntry(Record, frozen=True):
    """A patient's direct links, sorted by the other patient's id. At most one is `replaced-by`.
    `recovered_ms` is the time of the patient's latest key recovery or withdrawal, or 0."""

    links: Annotated[tuple[PatientLink, ...], Meta(max_length=LINKS_MAX)]
    recovered_ms: Milliseconds


class MovedEntry(Record, frozen=True):
    """A record's id before it moved to another patient. Earlier accesses refer to that id.

    `moved_ms` is None while the copy lacks versions. `unerased` is the number of the original's
    versions, counted from the first, whose ciphertext has yet to be erased.
    """

    record: RecordId
    moved_ms: Milliseconds | None
    unerased: Unsigned


class CopiesEntry(Record, frozen=True):
    """The copies begun of a record. It has several only if a move was abandoned for another."""

    records: Annotated[tuple[RecordId, ...], Meta(max_length=UNFINISHED_COPIES_MAX)]


PATIENT_LINKS: Final = Table("patient-links/", PatientLinksEntry, binary("patient"))
"""Links between patients that were merged, separated or joined."""
MOVED: Final = Table("moved-record/", MovedEntry, binary("record"))
"""The id that each record had before a separation moved it to another patient."""
COPIES: Final = Table("record-copies/", CopiesEntry, binary("record"))
"""The copies that were begun of each record that moves in several steps."""
