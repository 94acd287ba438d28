"""When members came and went, and what a successor takes over from a former member."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import Hash, MemberId, Milliseconds
from ledger.schema.fields import ProposalId
from ledger.schema.record import KeyRelease
from ledger.schema.recovery import KeyReseal
from ledger.schema.table import (
    Table,
    binary,
)

LOSS_MAX: Final = 1_000
Loss = Annotated[str, Meta(max_length=LOSS_MAX)]
"""Says what is lost with a member that has no successor; empty if it has one."""


class HandoverOffer(Record, frozen=True, tag="handover.offer"):
    """The member that `proposal` would release seals its private encryption keys to the successor,
    in the attachment `sealed`. `encryption_key` is the public key of the newest one."""

    proposal: ProposalId
    encryption_key: EncryptionKey
    sealed: Hash


class HandoverAccept(Record, frozen=True, tag="handover.accept"):
    """The successor states that it has opened `sealed`, and found the key that the offer names."""

    proposal: ProposalId
    sealed: Hash


class KeyInherited(Record, frozen=True, tag="key.inherited"):
    """A successor gives out a category key of the former member `author`, by the rules that applied
    to that member."""

    author: MemberId
    action: KeyRelease | KeyReseal


SuccessionAction: TypeAlias = HandoverOffer | HandoverAccept | KeyInherited
"""Every kind of action of this module."""


class AdmissionEntry(Record, frozen=True):
    """When a vote admitted an organization. Members of genesis have no such entry."""

    admitted_ms: Milliseconds


class HandoverEntry(Record, frozen=True):
    """The latest offer for a proposal."""

    encryption_key: EncryptionKey
    sealed: Hash
    accepted: bool


class FormerMemberEntry(Record, frozen=True):
    """An organization that a vote has released. It has either a `successor`, to which its keys are
    sealed in the attachment `handover`, or a `loss`."""

    organization: MemberId
    left_ms: Milliseconds
    successor: MemberId | None
    handover: Hash | None
    loss: Loss


ADMISSION: Final = Table("admission/", AdmissionEntry, binary("organization"))
"""The time at which each organization was admitted by vote."""
HANDOVER: Final = Table("handover/", HandoverEntry, binary("proposal"))
"""The keys of a departing member, sealed to its successor."""
FORMER_MEMBER: Final = Table("former-member/", FormerMemberEntry, binary("organization"))
"""Organizations that were removed by vote. Each also has a permanent suspension."""
