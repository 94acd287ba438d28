"""Admissions, departures, and the handover of a former member's keys to its successor."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, Unsigned
from chain.validators import VALIDATORS_MAX
from ledger.schema.fields import ProposalId
from ledger.schema.record import KeyGrant
from ledger.schema.recovery import KeyReseal
from ledger.schema.table import Table, binary

LOSS_MAX: Final = 1_000
Loss = Annotated[str, Meta(max_length=LOSS_MAX)]
"""A description of what is lost when a member leaves without a successor or without handing over
all of its keys. Otherwise empty."""
HANDOVER_KEYS_MAX: Final = 64
"""The maximum number of keys in a handover, which is also the most that a wallet can store."""
KeyHashes = Annotated[tuple[Hash, ...], Meta(max_length=HANDOVER_KEYS_MAX)]


class KeyRange(Record, frozen=True):
    """An inclusive range of an organization's encryption keys, which are numbered from 1."""

    first: Unsigned
    last: Unsigned


class HandoverOffer(Record, frozen=True, tag="handover.offer"):
    """Seals a departing member's private encryption keys to its successor, in attachment `sealed`.

    `keys` lists the hashes of their public keys. It must include every key that the member has had,
    except those that the proposal declares lost.

    Sender: an administrator or the gateway of the member that the approved `proposal` removes.
    """

    proposal: ProposalId
    keys: KeyHashes
    sealed: Hash


class HandoverAccept(Record, frozen=True, tag="handover.accept"):
    """Confirms that the attachment `sealed` contains a departing member's keys, and removes that
    member as the approved `proposal` says.

    Sender: an administrator or the gateway of the successor.
    """

    proposal: ProposalId
    sealed: Hash


class KeyInherited(Record, frozen=True, tag="key.inherited"):
    """Grants a category key of the former member `author` to a reader, or seals it to a patient's
    new key. `action` is the grant that the author would have sent.

    Sender: the gateway of that member's successor.
    """

    author: MemberId
    action: KeyGrant | KeyReseal


SuccessionAction: TypeAlias = HandoverOffer | HandoverAccept | KeyInherited


class AdmissionEntry(Record, frozen=True):
    """The time at which an organization was admitted by vote. Founding members have none."""

    admitted_ms: Milliseconds


class HandoverEntry(Record, frozen=True):
    """A departing member's private encryption keys, as last offered to its successor."""

    keys: KeyHashes
    sealed: Hash


class FormerMemberEntry(Record, frozen=True):
    """An organization that was removed by vote. If it has a `successor`, its keys are sealed to
    that member in the attachment `handover`. `loss` says what data, if any, was lost with it."""

    organization: MemberId
    left_ms: Milliseconds
    successor: MemberId | None
    handover: Hash | None
    loss: Loss


class GoneEntry(Record, frozen=True):
    """A member that the recovery statement in block `height` declared permanently gone.
    `declared_by` lists the members that signed it."""

    height: Unsigned
    declared_by: Annotated[tuple[MemberId, ...], Meta(max_length=VALIDATORS_MAX)]


GONE: Final = Table("gone/", GoneEntry, binary("organization"))
"""Members that were declared permanently gone. They count in no vote until they are reinstated."""
ADMISSION: Final = Table("admission/", AdmissionEntry, binary("organization"))
"""The time at which each organization joined the consortium by vote."""
HANDOVER: Final = Table("handover/", HandoverEntry, binary("proposal"))
"""The keys of a departing member, sealed to its successor."""
FORMER_MEMBER: Final = Table("former-member/", FormerMemberEntry, binary("organization"))
"""Organizations that were removed by vote. Each also has a permanent suspension."""
