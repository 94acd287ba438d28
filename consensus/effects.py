"""The effects that a replica asks the engine to perform.

The engine completes each effect before it starts the next. *Persist before send* (rule 16 of
docs/internals/consensus.md) depends on this order.
"""

from chain.block import Block
from chain.certificate import Certificate
from chain.codec import Value
from consensus.messages import Message, Packet
from consensus.votes import VoteRecord


class Persist(Value, frozen=True):
    """Writes new `blocks` and then the vote `record` to disk and syncs. A failure stops the node.

    `keep` has the hashes of other stored blocks that are still needed. The rest may be deleted.
    """

    record: VoteRecord
    blocks: tuple[Block, ...]
    keep: tuple[bytes, ...]


class Send(Value, frozen=True):
    """Sends a packet to one member, or does nothing if that member is not connected."""

    to: str
    packet: Packet


class Broadcast(Value, frozen=True):
    """Sends a packet to every connected member, including observers, which also count votes."""

    packet: Packet


class Validate(Value, frozen=True):
    """Asks the engine to check and execute `block`, and then to call `Replica.validated`.

    If `fresh` (newly built, not re-proposed), its timestamp must also agree with the local clock.
    """

    block: Block
    fresh: bool


class Finalize(Value, frozen=True):
    """Asks the engine to write a decided block to disk, and then to call `Replica.adopt`."""

    block: Block
    certificate: Certificate


class FetchBlock(Value, frozen=True):
    """Asks the engine to fetch a proposed or decided block from any peer, and then to call
    `Replica.fetched`. The replica repeats this effect with backoff until the block arrives."""

    height: int
    block_hash: bytes


class CatchUp(Value, frozen=True):
    """Asks the engine to download blocks, because peers have decided this height or a later one.

    `certificate` is the proof that the peer `source` sent. If it is for a later height, it cannot
    be verified yet, so it is only a hint and does not stop this replica from voting.
    """

    certificate: Certificate
    source: str


class PollPeers(Value, frozen=True):
    """Asks peers whether they have decided the current height, in case this node missed it."""


class SendDecided(Value, frozen=True):
    """Sends the decided block at `height`, with its certificate, to the member `to` (rule 10)."""

    to: str
    height: int


class Regossip(Value, frozen=True):
    """Asks the engine to announce its pending transactions to all peers again."""


class Distrust(Value, frozen=True):
    """Durably marks the vote record as untrustworthy, because a vote signed with this node's key
    contradicts it (rule 28). The replica abstains from now on."""

    vote: Message


Effect = (
    Persist
    | Send
    | Broadcast
    | Validate
    | Finalize
    | FetchBlock
    | CatchUp
    | PollPeers
    | SendDecided
    | Regossip
    | Distrust
)
