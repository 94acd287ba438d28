"""The messages that replicas exchange. Rule numbers refer to docs/internals/consensus.md.

A block is sent next to the message that names it (see `Packet`), never inside it. Signatures cover
only hashes, so signing takes constant time, and two conflicting proposals are evidence even without
their blocks.

A packet's signature therefore does not authenticate its block. The receiver compares the block with
the signed hash, and the transactions with the header's root, before it executes anything.

Every Status contains the certificate of its sender's tip. One message then proves that a node is
behind, and a member that merely claims a great height cannot stop another from voting.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.block import BLOCK_BYTES_MAX, Block
from chain.certificate import Certificate, Commit
from chain.codec import Codec, Record
from chain.keys import Domain
from chain.types import Hash, Height, MemberId, Signature, Unsigned
from chain.validators import VALIDATORS_MAX

VIEW_MAX: Final = 2**32
Phase = Literal["new", "accepted", "prepared", "view_change", "syncing", "abstaining"]


class PrePrepare(Record, frozen=True, tag="pre-prepare"):
    """The primary's proposal of a block for (height, view)."""

    height: Height
    view: Unsigned
    block_hash: Hash


class Prepare(Record, frozen=True, tag="prepare"):
    """A validator's vote that it accepted the proposal."""

    height: Height
    view: Unsigned
    block_hash: Hash


class SignedPrepare(Record, frozen=True):
    """A `Prepare` inside a prepared certificate."""

    sender: MemberId
    signature: Signature


class PreparedCertificate(Record, frozen=True):
    """Proof that a quorum of validators sent a Prepare vote for `block_hash` in `view`."""

    view: Unsigned
    block_hash: Hash
    prepares: Annotated[tuple[SignedPrepare, ...], Meta(max_length=VALIDATORS_MAX)]


class ViewChange(Record, frozen=True, tag="view-change"):
    """A request to move to `view`, with the sender's highest prepared certificate (PBFT §4.4)."""

    height: Height
    view: Unsigned
    prepared: PreparedCertificate | None


class SignedViewChange(Record, frozen=True):
    """A `ViewChange` inside a `NewView`."""

    sender: MemberId
    view_change: ViewChange
    signature: Signature


class NewView(Record, frozen=True, tag="new-view"):
    """A new primary's proposal, with the quorum of ViewChanges that justifies it (PBFT §4.4).

    `pre_prepare_signature` is the sender's signature over `PrePrepare(height, view, block_hash)`.
    """

    height: Height
    view: Unsigned
    view_changes: Annotated[tuple[SignedViewChange, ...], Meta(max_length=VALIDATORS_MAX)]
    block_hash: Hash
    pre_prepare_signature: Signature


class Status(Record, frozen=True, tag="status"):
    """A replica's heartbeat. `tip` is the certificate of the block before `height`.

    `heard` lists the members that the sender is directly connected to (rule 12). `sequence` always
    increases, so a replayed Status can be recognized. `needs_block` asks the others to decide
    `height` even without a transaction (rule 18). `clock_is_wrong` says that the sender rejects new
    blocks because of its own clock. It is used only to warn operators.
    """

    height: Height
    view: Unsigned
    phase: Phase
    tip: Certificate | None
    heard: Annotated[tuple[MemberId, ...], Meta(max_length=VALIDATORS_MAX)]
    sequence: Unsigned
    needs_block: bool = False
    clock_is_wrong: bool = False


Message = PrePrepare | Prepare | Commit | ViewChange | NewView | Status


class Signed(Record, frozen=True):
    """A consensus message and its author's signature, which also covers the network and message
    type."""

    sender: MemberId
    message: Message
    signature: Signature


class Packet(Record, frozen=True):
    """A signed consensus message, with the block that it refers to if the receiver needs it."""

    signed: Signed
    block: Block | None


MESSAGE: Final = Codec[Message](Message, name="message", bytes_max=8 << 20)
PACKET: Final = Codec[Packet](Packet, name="packet", bytes_max=BLOCK_BYTES_MAX + (8 << 20))

DOMAINS: Final[dict[type[Message], Domain]] = {
    PrePrepare: Domain.PRE_PREPARE,
    Prepare: Domain.PREPARE,
    Commit: Domain.COMMIT,
    ViewChange: Domain.VIEW_CHANGE,
    NewView: Domain.NEW_VIEW,
    Status: Domain.STATUS,
}
