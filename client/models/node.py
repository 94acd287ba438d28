"""Responses about a node itself."""

from typing import Annotated, Any, Final, TypedDict

from msgspec import Meta

from chain.codec import Record
from chain.genesis import Genesis
from chain.lineage import Checkpoint
from chain.peers import REPLICAS_MAX
from chain.readiness import SignedReadiness
from chain.types import (
    DAY_MS,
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

ADVANCED_MS_MAX: Final = 36_500 * DAY_MS


class NetworkInfo(Record, frozen=True):
    """The network and member that a node belongs to. `clock_ms` is the node's current time, which
    it uses to validate sign-in JWTs. `development` is true on test networks. `block_ms` is the
    time of the next block, which is later than `clock_ms` while block time stands still, and by
    `advanced_ms` on a test network whose clocks were moved forward."""

    chain_id: ChainId
    genesis_hash: Hash
    member: MemberId
    name: str
    token_endpoint: str
    clock_ms: Milliseconds
    development: bool
    block_ms: Milliseconds
    advanced_ms: Milliseconds = 0


class ChainTime(Record, frozen=True):
    """The height and timestamp of the node's latest block. Clients compute a transaction's expiry
    from this timestamp if it is ahead of their own clock."""

    height: Height
    timestamp_ms: Milliseconds


class TimeProof(Record, frozen=True):
    """The node's latest block, with all that a client needs to verify it from the genesis hash."""

    genesis: Genesis
    checkpoint: Checkpoint


class ReadinessStatements(Record, frozen=True):
    """A node's signed statements that it is ready to vote, one for each of its consensus keys. The
    deciding vote on a change of the validator set or of the rules version must include them."""

    readiness: tuple[SignedReadiness, ...]


class ConflictingVote(Record, frozen=True):
    """One of two conflicting votes. `signature` covers the bytes in `signed`."""

    block_hash: Hash
    signed: HexBytes
    signature: Signature


class Equivocation(Record, frozen=True):
    """Two `votes` that `member` signed for different blocks at the same height and view. `kind` is
    `pre-prepare`, `prepare` or `commit`. `key` is the member's consensus key at `height`."""

    member: MemberId
    kind: str
    height: Height
    view: Unsigned
    key: PublicKey
    votes: tuple[ConflictingVote, ...]


class EvidenceList(Record, frozen=True):
    """All evidence of equivocation that the node has recorded."""

    evidence: tuple[Equivocation, ...]


# Status and peers are dictionaries, because the command line passes them on as JSON.
class DiskStatus(TypedDict):
    """A node's disk usage. `days_left` estimates the time until it stops accepting writes."""

    level: str
    free_percent: int
    days_left: int | None


class MempoolSize(TypedDict):
    """The number and total size of the transactions that are waiting to be committed."""

    transactions: int
    bytes: int


class SupplyViewStatus(TypedDict):
    """The node's view of the goods. `state` is `starting`, `following`, `rebuilding` or `failing`.
    `height` is the last block that it has, and `parked` counts the facts that it has yet to run."""

    state: str
    height: int
    parked: int


class NodeStatus(TypedDict):
    """A node's position on the chain and in consensus, and its health.

    `reasons` lists why the node is not ready. `tables` shows how full each of its size-limited
    queues and caches is. `rules` has the rules version and each peer's software version.
    `caught_up` is true if a quorum of connected validators has reported no later block.
    `native_library` is true if the node verifies signatures in batches. Hashes are in hex.
    `epcis_policy` and `epcis_visibility` are the member's defaults for captured events.
    """

    chain_id: str
    genesis_hash: str
    node: str
    height: int
    block_hash: str
    state_root: str
    timestamp_ms: int
    view: int
    phase: str
    primary: str
    validators: list[str]
    quorum: int
    peers: list[str]
    mempool: MempoolSize
    evidence: int
    equivocators: list[str]
    vote_override: dict[str, Any] | None
    attachments_missing: int
    objects_backlog: int
    supply_view: SupplyViewStatus
    disk: DiskStatus | None
    syncing: bool
    caught_up: bool
    validator_removal: dict[str, Any] | None
    reasons: list[dict[str, Any]]
    warnings: list[dict[str, Any]]
    rules: dict[str, Any]
    tables: list[dict[str, Any]]
    epcis_policy: str
    epcis_visibility: str
    gateway: dict[str, Any] | None
    version: str
    native_library: bool


class PeerStatus(TypedDict):
    """The status of the link to another member's node. `connected` is true if both the consensus
    and bulk data connections are open, and `cut` if a simulated partition blocks them."""

    member: str
    connected: bool
    channels: list[str]
    address: str | None
    connected_s: float | None
    last_heard_s: float | None
    round_trip_ms: float | None
    bytes_in: int
    bytes_out: int
    queue_bytes: int
    score: float
    banned_s: float | None
    disk: DiskStatus | None
    cut: bool
    last_error: str | None


class PeerList(TypedDict):
    peers: list[PeerStatus]


class ActivitySample(Record, frozen=True):
    """A node's activity in the five seconds or so up to `time_ms`. All values are null if the node
    could not measure, for example because it was paused.

    `commit_latency_ms` is the longest time that one of a block's transactions spent in the node's
    mempool, averaged over the blocks. It is null if no transaction from the mempool was committed.
    """

    time_ms: Milliseconds
    transactions_per_s: float | None
    commit_latency_ms: float | None
    mempool_transactions: Unsigned | None


class Activity(Record, frozen=True):
    """A node's recent activity, oldest sample first."""

    samples: tuple[ActivitySample, ...]


class ReplicaStatus(TypedDict):
    """One of a member's nodes. `state` is "ready", "down" or the code of the reason that it is not
    ready. `writes` is true for the holder of the fencing token. `differs` names the operator's
    files in which it differs from the replica that answers."""

    number: int
    address: str | None
    state: str
    height: int | None
    software: str | None
    writes: bool
    differs: list[str]


class ReplicaList(TypedDict):
    replicas: list[ReplicaStatus]


class RemovedReplica(Record, frozen=True):
    """A replica whose directory and database have been destroyed."""

    number: Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]


class NewReplica(Record, frozen=True):
    """A replica, and the HOST:PORT at which its member's other nodes reach it."""

    number: Annotated[int, Meta(ge=1, le=REPLICAS_MAX)]
    address: str


class AdvanceClock(Record, frozen=True):
    """A request to a development node to be `advanced_ms` ahead of the real time in all. With
    `commit`, it then commits a block, which other nodes accept only if they are as far ahead."""

    advanced_ms: Annotated[int, Meta(ge=0, le=ADVANCED_MS_MAX)]
    commit: bool
