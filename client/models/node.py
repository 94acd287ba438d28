"""Responses about a node itself."""

from chain.codec import Record
from chain.readiness import SignedReadiness
from chain.types import (
    ChainId,
    Hash,
    Height,
    MemberId,
    Milliseconds,
    PublicKey,
    Signature,
    Unsigned,
)
from client.models.paging import HexBytes


class NetworkInfo(Record, frozen=True):
    """The network and member that a node belongs to. `clock_ms` is the clock against which the node
    checks assertions. `development` is true on test networks."""

    chain_id: ChainId
    genesis_hash: Hash
    member: MemberId
    name: str
    token_endpoint: str
    clock_ms: Milliseconds
    development: bool


class ChainTime(Record, frozen=True):
    """The timestamp of the node's latest block. When it is ahead of the client's clock, periods
    such as a transaction's validity count from this timestamp."""

    height: Height
    timestamp_ms: Milliseconds


class ReadinessStatements(Record, frozen=True):
    """A node's signed statements that it is ready to vote, one for each of its consensus keys.
    Votes that change the validator set must include them."""

    readiness: tuple[SignedReadiness, ...]


class ConflictingVote(Record, frozen=True):
    """One of two conflicting votes. `signature` covers the bytes in `signed`."""

    block_hash: Hash
    signed: HexBytes
    signature: Signature


class Equivocation(Record, frozen=True):
    """Two `votes` that `member` signed for different blocks at the same height and view. `kind` is
    pre-prepare, prepare or commit. `key` is the member's consensus key at `height`."""

    member: MemberId
    kind: str
    height: Height
    view: Unsigned
    key: PublicKey
    votes: tuple[ConflictingVote, ...]


class EvidenceList(Record, frozen=True):
    """All evidence of equivocation that the node has recorded."""

    evidence: tuple[Equivocation, ...]
