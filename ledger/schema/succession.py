"""Admissions, departures, and the handover of a former member's keys to its successor."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import Hash, MemberId, Milliseconds
from ledger.schema.fields import ProposalId
from ledger.schema.record import KeyRelease
from ledger.schema.recovery import KeyReseal
from ledger.schema.table import Table, binary

LOSS_MAX: Final = 1_000
Loss = Annotated[str, Meta(max_length=LOSS_MAX)]
"""A description of what is lost when a member leaves without a successor. Otherwise empty."""


class HandoverOffer(Record, frozen=True, tag="handover.offer"):
    """Seals a departing member's private encryption keys to its successor, in attachment `sealed`.

    `encryption_key` is the public half of the newest key.

    Sender: an administrator or service of the member that `proposal` would remove.
    """

    proposal: ProposalId
    encryption_key: EncryptionKey
    sealed: Hash


class HandoverAccept(Record, frozen=True, tag="handover.accept"):
    """Confirms that the attachment `sealed` can be decrypted and contains the offered key.

    Sender: an administrator or service of the successor.
    """

    proposal: ProposalId
    sealed: Hash


class KeyInherited(Record, frozen=True, tag="key.inherited"):
    """Performs a `key.release` or `key.reseal` for a category key of the former member `author`.

    Sender: an administrator, clinician or service of that member's successor.
    """

    author: MemberId
    action: KeyRelease | KeyReseal


SuccessionAction: TypeAlias = HandoverOffer | HandoverAccept | KeyInherited


class AdmissionEntry(Record, frozen=True):
    """The time at which an organization was admitted by vote. Founding members have none."""

    admitted_ms: Milliseconds


class HandoverEntry(Record, frozen=True):
    """A departing member's sealed keys, and whether its successor has accepted them."""

    encryption_key: EncryptionKey
    sealed: Hash
    accepted: bool


class FormerMemberEntry(Record, frozen=True):
    """An organization that was removed by vote. It has either a `successor`, to which its keys are
    sealed in the attachment `handover`, or a description of the `loss`."""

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
