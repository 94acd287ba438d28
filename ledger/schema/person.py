"""Merging and separating patient identities, and moving records between patients."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Milliseconds, PrincipalId, RecordId
from ledger.schema.fields import Version
from ledger.schema.table import Table, binary


class PatientMerge(Record, frozen=True, tag="patient.merge"):
    """Declares that `patient` and `into` are the same person, and retires their category keys.

    `into` is the id to use from now on. `actor` made the decision: either the sender, or a
    colleague on whose behalf a service signs.

    Sender: an administrator, clinician or service of the hospital that registered both.
    """

    patient: PrincipalId
    into: PrincipalId
    actor: PrincipalId


class PatientSeparate(Record, frozen=True, tag="patient.separate"):
    """Declares that `patient` and `other` are different people, and retires their category keys.

    `actor` has the same meaning as in `patient.merge`.

    Sender: an administrator, clinician or service of the hospital that registered both.
    """

    patient: PrincipalId
    other: PrincipalId
    actor: PrincipalId


class RecordMove(Record, frozen=True, tag="record.move"):
    """Erases a record that was filed under the wrong one of two separated patients.

    Its author must first have rewritten all versions, up to `version`, under the id `to`.

    Sender: an administrator, clinician or service of the author's organization.
    """

    record: RecordId
    version: Version
    to: RecordId


PersonAction: TypeAlias = PatientMerge | PatientSeparate | RecordMove

LINKS_MAX: Final = 16
"""The maximum number of other ids that one patient can be merged with or separated from."""

LinkKind = Literal["replaced-by", "replaces", "separated"]
"""How two patient ids are related. The first two values come from FHIR's Patient.link."""


class PatientLink(Record, frozen=True):
    """A merge with or separation from the patient `other`, and who recorded it."""

    other: PrincipalId
    kind: LinkKind
    organization: MemberId
    actor: PrincipalId
    linked_ms: Milliseconds


class PatientLinksEntry(Record, frozen=True):
    """A patient's merges and separations, sorted by the other patient's id. A patient who was
    merged into another has one `replaced-by` link and no `replaces` links."""

    links: Annotated[tuple[PatientLink, ...], Meta(max_length=LINKS_MAX)]


class MovedEntry(Record, frozen=True):
    """The previous id of a moved record. Accesses logged before the move refer to that id."""

    record: RecordId
    moved_ms: Milliseconds


PATIENT_LINKS: Final = Table("patient-links/", PatientLinksEntry, binary("patient"))
"""Links between patients that were merged or separated."""
MOVED: Final = Table("moved-record/", MovedEntry, binary("record"))
"""The previous id of each moved record."""
