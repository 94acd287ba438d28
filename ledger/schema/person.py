"""Which patients are one person, and records that are moved between two who were mixed up."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Milliseconds, PrincipalId, RecordId
from ledger.schema.fields import Version
from ledger.schema.table import (
    Table,
    binary,
)


class PatientMerge(Record, frozen=True, tag="patient.merge"):
    """`patient` and `into` are one person; `into` is used from now on.

    `actor` decided it: the sender, or somebody of its organization for whom a service signs.
    """

    patient: PrincipalId
    into: PrincipalId
    actor: PrincipalId


class PatientSeparate(Record, frozen=True, tag="patient.separate"):
    """`patient` and `other` are two people, whose records were mixed up. Ends all epochs of both.
    For `actor` see `PatientMerge`."""

    patient: PrincipalId
    other: PrincipalId
    actor: PrincipalId


class RecordMove(Record, frozen=True, tag="record.move"):
    """`record` is about the other of two people who were separated. Its author has put all its
    versions again as `to`, up to `version`; those of `record` are erased."""

    record: RecordId
    version: Version
    to: RecordId


PersonAction: TypeAlias = PatientMerge | PatientSeparate | RecordMove
"""Every kind of action of this module."""

LINKS_MAX: Final = 16
"""Links of one patient to others."""

LinkKind = Literal["replaced-by", "replaces", "separated"]
"""The first two as in FHIR's Patient.link."""


class PatientLink(Record, frozen=True):
    """What a patient is to `other`, and who of which hospital said so."""

    other: PrincipalId
    kind: LinkKind
    organization: MemberId
    actor: PrincipalId
    linked_ms: Milliseconds


class PatientLinksEntry(Record, frozen=True):
    """A patient's links, by the id of the other. At most one is `replaced-by`, and whoever has that
    one replaces nobody."""

    links: Annotated[tuple[PatientLink, ...], Meta(max_length=LINKS_MAX)]


class MovedEntry(Record, frozen=True):
    """Where a record was before: accesses that were logged until then name `record`."""

    record: RecordId
    moved_ms: Milliseconds


PATIENT_LINKS: Final = Table("patient-links/", PatientLinksEntry, binary("patient"))
"""Links between patients that were merged or separated."""
MOVED: Final = Table("moved-record/", MovedEntry, binary("record"))
"""The previous id of each moved record."""
