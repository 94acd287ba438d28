"""The interface through which the HTTP API and the gateway use a node."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Protocol

from prometheus_client import CollectorRegistry

from chain.block import Result
from chain.codec import Value
from chain.errors import Kind, MedlockError
from chain.genesis import Genesis
from chain.readiness import SignedReadiness
from client.models.node import ActivitySample, NodeStatus, PeerStatus
from client.wire import BEHIND
from consensus.evidence import VerifiedEvidence
from ledger.actions import Action
from ledger.prepare import Prepared
from limits.usage import Tables
from node.health.condition import Freshness, Reason
from p2p.wire import ReplicaReport
from storage.attachments import AttachmentStore
from storage.protocols import StateSnapshot, Store
from supply.view.answers.findings import Finding
from supply.view.snapshot import Snapshot

CONFIRM_TRIES_MAX: Final = 5
"""How many times a request asks the validators to confirm that this node has every block, before it
treats the node as behind. Each attempt waits up to one second."""
VIEW_WAIT_S: Final = 2.0
"""How long a request waits for the supply view to reach the node's last block."""


class Busy(MedlockError):  # noqa: N818 - names the condition
    """The node is temporarily overloaded. The caller should retry after `retry_after_s`."""

    kind = Kind.UNAVAILABLE

    def __init__(self, code: str, cause: str, retry_after_s: int = 1) -> None:
        super().__init__(code, cause)
        self.retry_after_s = retry_after_s


class Recovering(Busy):
    """The node may have lost writes that it had acknowledged, so it serves no data."""

    def __init__(self) -> None:
        cause = "this node was restored or is new, and may lack data that it has served before"
        super().__init__("node.recovering", cause)


class Behind(Busy):
    """Replaces a `rejection` that a block which the node lacks could change."""

    def __init__(self, rejection: MedlockError) -> None:
        cause = f"this node may lack recent blocks, so its answer ({rejection.code}) is not final"
        super().__init__(BEHIND, cause)


class ViewUnavailable(Busy):
    """The node's supply view cannot answer now, for example because it is being rebuilt."""

    fix = "try again shortly or at another node; the node's operator can see why in medlock status"

    def __init__(self, cause: str = "this node's supply view is being rebuilt") -> None:
        super().__init__("supply.view_unavailable", cause, retry_after_s=5)


class CopiesRemainError(Exception):
    """Raised when a member cannot attest an erasure, because it has copies of content that only its
    operator can delete. Unlike `Busy`, this error does not hold up later erasures."""

    code = "erasure.withheld"


class NotReady(MedlockError):  # noqa: N818 - names the condition
    """Raised when the node could not currently vote on a block."""

    code, kind = "node.not_ready", Kind.UNAVAILABLE
    fix = "run medlock why-stalled to see which votes are missing"
    retry_after_s = 1


@dataclass(frozen=True, slots=True)
class Committed:
    """The position of a committed transaction on the chain, and whether it succeeded."""

    height: int
    index: int
    result: Result


class FollowedAction(Value, frozen=True):
    """A successfully executed action. `transaction` is the index of its transaction in the block,
    `position` its index in that transaction, and `sender` the transaction's signer."""

    transaction: int
    position: int
    sender: bytes
    action: Action


@dataclass(frozen=True)
class FreshBlock:
    """A recently committed block whose transactions are still decoded in memory."""

    height: int
    timestamp_ms: int
    transactions: Sequence[Prepared]
    results: Sequence[Result]

    @cached_property
    def actions(self) -> list[FollowedAction]:
        """The block's successful actions, in order."""
        committed = enumerate(zip(self.transactions, self.results, strict=True))
        return [
            FollowedAction(number, position, prepared.transaction.sender, action)
            for number, (prepared, result) in committed
            if result.ok
            for position, action in enumerate(prepared.actions)
        ]


class Backend(Protocol):
    """A running node, as seen by its API."""

    me: str
    replica: int
    """The node's number within its member `me`."""
    version: str
    genesis: Genesis
    store: Store
    attachments: AttachmentStore
    objects_url: str | None
    registry: CollectorRegistry
    tables: Tables

    async def submit(self, raw: bytes, attachments: Sequence[bytes]) -> bytes:
        """Admits a signed transaction with its inline `attachments`, and returns its ID.

        Raises `InvalidMessage` if it is malformed, badly signed or expired, `Rejected` if the
        ledger would reject it now or the supply view refuses it, or `Busy` if it should be sent
        again later, for example because the mempool is full or the node is stopping. Resubmitting
        is not an error.
        """

    async def submit_many(
        self, submissions: Sequence[tuple[bytes, Sequence[bytes]]]
    ) -> list[bytes | Exception]:
        """Submits a batch and returns an ID or an exception for each transaction, in order."""

    async def committed(self, transaction_id: bytes, timeout_s: float) -> Committed | None:
        """Waits for the transaction to commit. Returns None after `timeout_s`.

        Raises `InvalidMessage` if it hits a defect or a parameter change invalidates it, `Rejected`
        if its sender is suspended, and `Busy` if the node is overloaded. If it expires or is
        evicted from the mempool, the wait times out.
        """

    def pending(self, transaction_id: bytes) -> bool:
        """Returns whether the transaction is in the mempool."""

    def is_replicating(self, transaction_id: bytes) -> bool:
        """Returns whether the transaction is pending, a quorum is connected, and peers are still
        fetching its attachments from this node."""

    async def confirm_current(self) -> bool:
        """Returns whether the store has every block that any node had committed before this call.
        Asks the validators, and returns False if a quorum does not confirm it within a second."""

    async def receipt(self, transaction_id: bytes) -> bytes | None:
        """Returns the encoded receipt, or None if the transaction is not committed."""

    def heights(self, after: int) -> AsyncIterator[int]:
        """Yields every height above `after` as it is committed, without gaps or end."""

    def fresh(self, height: int) -> FreshBlock | None:
        """Returns the block at `height` if it is recent enough to be cached, otherwise None."""

    async def read_goods[T](
        self, read: Callable[[Snapshot, StateSnapshot], T], *, wait_s: float = VIEW_WAIT_S
    ) -> T:
        """Calls `read` in a worker thread, with the supply view and a state that is no older.

        Waits up to `wait_s` for the view to reach the node's last block, and otherwise sets the
        snapshot's `is_behind`. Raises `ViewUnavailable` if there is no usable view.
        """

    async def try_goods(self, sender: bytes, actions: Sequence[Action]) -> list[Finding]:
        """Returns the findings that the principal `sender` would get for `actions`, and records
        nothing. Raises `ViewUnavailable` if the view is behind, or would park the actions."""

    def announce(self, attachments: Sequence[bytes]) -> None:
        """Announces to the validators that this node stores the attachments of a transaction that
        is about to be submitted. They fetch the attachments when they receive the transaction."""

    def uploaded(self, attachment: bytes, size: int) -> None:
        """Asks the validators to copy an uploaded attachment, given its hash and byte size."""

    async def obtain(self, hashes: Sequence[bytes], *, required: bool = True) -> None:
        """Fetches, verifies and stores the committed attachments in `hashes` that this node lacks.
        Call it before reading a record's ciphertext. Unknown hashes are ignored.

        Raises `Busy` within five seconds if they do not arrive. If `required` is False, a missing
        attachment causes `Busy` only if this node is configured to fetch it on demand. Any other
        missing attachment may be lost at every node, and must not block other reads.
        """

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        """Runs blocking storage or cryptographic work in a worker thread."""

    def reading(self, hashes: Iterable[bytes]) -> AbstractContextManager[None]:
        """Returns a context manager for code that reads these attachments in worker threads. If any
        of them is in the object store, that code gets a separate thread pool, so that a slow object
        store delays no other work."""

    async def finish_erasures(self, erasure: bytes | None = None) -> None:
        """Returns once this node has no copy of an erased attachment, on disk or in its object
        store. Raises `Busy` if the object store cannot confirm that.

        Before attesting an erasure, pass its ID as `erasure`. The whole object store is then
        checked for erased objects that have reappeared, and `CopiesRemainError` is raised if the
        node has content that only its operator can delete.
        """

    def status(self) -> NodeStatus:
        """Returns the response body of `GET /v1/status`."""

    def consensus(self) -> dict[str, Any]:
        """Returns the response body of `GET /v1/consensus`."""

    def activity(self) -> tuple[ActivitySample, ...]:
        """Returns recent throughput, commit latency and mempool size, for `GET /v1/activity`."""

    def peers(self) -> list[PeerStatus]:
        """Returns the response body of `GET /v1/peers`."""

    def send_report(self, report: ReplicaReport) -> None:
        """Sends a gateway's report to the connected replicas of this node's member."""

    def on_report(self, listener: Callable[[int, ReplicaReport], None]) -> None:
        """Calls `listener` with the number and report of each other replica of this member."""

    def dial_replicas(self, addresses: Mapping[int, str]) -> None:
        """Keeps the node connected to its member's replicas at these addresses, by number."""

    def reasons(self) -> tuple[Reason, ...]:
        """Returns the reasons that the node is not ready; empty if it is healthy."""

    def list_evidence(self) -> tuple[VerifiedEvidence, ...]:
        """Returns the evidence of equivocation that the node has stored."""

    def freshness(self) -> Freshness:
        """Returns whether the node may lack blocks, as far as it knows without asking. Every
        interface asks this before it answers."""

    def can_commit(self) -> bool:
        """Returns whether the node is a member, is caught up and can reach a quorum."""

    def is_behind(self) -> bool:
        """Returns whether the node may lack a decided block at this moment, however briefly."""

    def readiness(self) -> tuple[SignedReadiness, ...]:
        """Returns a signed readiness statement for each of this node's consensus keys.

        Raises `NotReady` if the node could not vote on the next block.
        """


async def is_current(confirm_current: Callable[[], Awaitable[bool]]) -> bool:
    """Returns whether a quorum confirms that this node has every committed block, including any
    that revokes a permission. Makes a few attempts with `Backend.confirm_current`."""
    for _ in range(CONFIRM_TRIES_MAX):
        if await confirm_current():
            return True
    return False
