"""Merging and separating patient identities, and moving records between patients."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Milliseconds, PrincipalId, RecordId
from ledger.schema.fields import AccessId, CaseId, Version
from ledger.schema.table import Table, binary

MOVED_RECORDS_MAX: Final = 1_024
MovedRecords = Annotated[tuple[RecordId, ...], Meta(max_length=MOVED_RECORDS_MAX)]
"""A sorted list of distinct records that a separation moves."""


class PatientMerge(Record, frozen=True, tag="patient.merge"):
    """Proposes that the patient and `into` are the same person. `into` is the id to use afterward.

    `actor` is None if a service sends the merge for the hospital's admission feed. Such a merge
    takes effect at once if none of the patients involved has keys. Otherwise it is proposed like
    any other.

    Sender: an administrator, clinician or gateway of the hospital that registered both.
    """

    change: CaseId
    actor: PrincipalId | None
    into: PrincipalId


class PatientSeparate(Record, frozen=True, tag="patient.separate"):
    """Proposes that the patient and `other` are different people, and that `records` are `other`'s.

    The hospital must have written these records, and `actor` must be permitted to read them for
    treatment. If records move, the patient's denials are copied to `other`. A further separation
    of the same two patients can move more records, and any hospital that wrote some can propose it.
    If `other` was joined to the patient, its hospital can undo the join in this way.

    Sender: an administrator, clinician or gateway of the hospital that registered both.
    """

    change: CaseId
    actor: PrincipalId
    other: PrincipalId
    records: MovedRecords


class RecordMove(Record, frozen=True, tag="record.move"):
    """Erases a record that the completed separation or join `change` assigns to the other patient.

    Its author must first have rewritten all versions, up to `version`, under the id `to`. `access`
    is a logged read of the record by the change's proposer, who must still be permitted to
    read it.

    Sender: the gateway of the author's organization.
    """

    change: CaseId
    access: AccessId
    record: RecordId
    version: Version
    to: RecordId


PersonAction: TypeAlias = PatientMerge | PatientSeparate | RecordMove

LINKS_MAX: Final = 16
"""The maximum number of other ids that one patient can be merged with or separated from."""

LinkKind = Literal["replaced-by", "replaces", "separated", "joined"]
"""How two patient ids are related. The first two values come from FHIR's Patient.link. Only the id
whose records move has a `joined` link."""


class PatientLink(Record, frozen=True):
    """A merge, separation or join with the patient `other`, and the identity change behind it."""

    other: PrincipalId
    kind: LinkKind
    organization: MemberId
    change: CaseId
    linked_ms: Milliseconds


class PatientLinksEntry(Record, frozen=True):
    """A patient's links, sorted by the other patient's id. A patient who was
    merged into another has one `replaced-by` link and no `replaces` links."""

    links: Annotated[tuple[PatientLink, ...], Meta(max_length=LINKS_MAX)]


class MovedEntry(Record, frozen=True):
    """A record's id before it moved to another patient. Earlier accesses refer to that id."""

    record: RecordId
    moved_ms: Milliseconds


PATIENT_LINKS: Final = Table("patient-links/", PatientLinksEntry, binary("patient"))
"""Links between patients that were merged, separated or joined."""
MOVED: Final = Table("moved-record/", MovedEntry, binary("record"))
"""The id that each record had before a separation or join moved it to another patient."""
