"""Detects a primary that omits a transaction it could include (rule 21 of
docs/internals/consensus.md).

The node reports committed blocks and each sender's oldest valid pending transaction in each lane. A
block *skips* such a transaction if it leaves the transaction out and either has room for it, gives
another member far more weight, or includes one from the same member that has no higher priority and
arrived at least `censorship_ms` (a network parameter) later. Smaller delays prove nothing, because
transactions reach nodes in different orders. The primary is suspected once two of its blocks have
skipped a transaction and `censorship_ms` has passed since the first of them. A backlog alone is not
censorship.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

WATCHED_MEMBER_MAX: Final = 256
"""The maximum number of pending transactions per member that are monitored for censorship."""
PASSED_OVER_BLOCKS: Final = 2


class WatchedTransaction(NamedTuple):
    """A pending transaction that is monitored for censorship. It reached this node at `received_s`.
    A lower `lane` number means a higher priority."""

    id: bytes
    member: str
    lane: int
    size_bytes: int
    weight: int
    received_s: float


@dataclass(frozen=True, slots=True)
class CommittedBlock:
    """A summary of a committed block, for judging whether it unfairly left out a transaction.

    `received_s` maps each (member, lane) to the time at which this node received the block's
    last-arriving transaction from that member in that lane. `weights` is the total weight of each
    member's transactions, and `weight_max` is the weight of the heaviest transaction.
    """

    proposer: str
    transaction_ids: Sequence[bytes]
    received_s: Mapping[tuple[str, int], float]
    weights: Mapping[str, int]
    weight_max: int
    free_transactions: int
    free_bytes: int
    free_weight: int


@dataclass(slots=True)
class _Watched:
    transaction: WatchedTransaction
    primary: str = ""
    skips: int = 0
    report_at: int = PASSED_OVER_BLOCKS
    """The number of skips at which `take_skipped` next returns this transaction."""
    blocks: int = 0
    """The number of blocks from the current primary that have skipped this transaction."""
    passed_at: float = 0.0
    voted: set[str] = field(default_factory=set)


class CensorshipWatch:
    """Detects a primary that keeps leaving valid pending transactions out of its blocks."""

    def __init__(self, timeout_s: float = 5.0) -> None:
        self.timeout_s = timeout_s
        self._watched: dict[bytes, _Watched] = {}
        self._counts: Counter[str] = Counter()
        """How many pending transactions of each member are being monitored for censorship."""
        self._passed: dict[bytes, _Watched] = {}

    def watch(self, transaction: WatchedTransaction) -> None:
        """Starts monitoring `transaction`, its sender's oldest in its lane, for censorship."""
        if (
            transaction.id not in self._watched
            and self._counts[transaction.member] < WATCHED_MEMBER_MAX
        ):
            self._watched[transaction.id] = _Watched(transaction)
            self._counts[transaction.member] += 1

    def unwatch(self, transaction_id: bytes) -> None:
        """Stops monitoring a transaction for censorship, once it is committed, expired or
        invalid."""
        if (watched := self._watched.pop(transaction_id, None)) is not None:
            self._counts[watched.transaction.member] -= 1
            self._passed.pop(transaction_id, None)

    def committed(self, block: CommittedBlock, now: float) -> None:
        """Notes each transaction that is monitored for censorship and that `block` skipped."""
        if not self._watched:
            return
        for transaction_id in block.transaction_ids:
            self.unwatch(transaction_id)
        # Thousands of transactions share a few (member, lane) groups, so compute each group once.
        overtakers: dict[tuple[str, int], float] = {}
        most_weight = max(block.weights.values(), default=0)
        for transaction_id, watched in self._watched.items():
            transaction = watched.transaction
            group = transaction.member, transaction.lane
            if group not in overtakers:
                overtakers[group] = _latest_from(group, block.received_s)
            later_s = overtakers[group] - transaction.received_s
            # An honest primary always serves the member with the least weight so far. Others can
            # lead by about one transaction, but not by a multiple of that.
            ahead = max(block.weight_max, transaction.weight)
            is_starved = most_weight > 2 * (block.weights.get(transaction.member, 0) + ahead)
            if later_s >= self.timeout_s or _fits(transaction, block) or is_starved:
                self._pass_over(transaction_id, watched, block.proposer, now)

    def take_skipped(self) -> list[bytes]:
        """Returns the IDs of the pending transactions that several blocks have skipped. Skips are
        normal on a busy network, so an ID is returned again only when they have doubled."""
        due = [passed for passed in self._passed.values() if passed.skips >= passed.report_at]
        for passed in due:
            passed.report_at = 2 * passed.skips
        return [passed.transaction.id for passed in due]

    def suspect(self, now: float) -> str | None:
        """Returns the primary's member ID if its blocks have left out a transaction repeatedly and
        for too long, or else None. A primary is reported only once for each transaction."""
        for watched in self._passed.values():
            if (
                watched.blocks >= PASSED_OVER_BLOCKS
                and now - watched.passed_at >= self.timeout_s
                and watched.primary not in watched.voted
            ):
                watched.voted.add(watched.primary)
                return watched.primary
        return None

    def _pass_over(
        self, transaction_id: bytes, watched: _Watched, proposer: str, now: float
    ) -> None:
        if watched.primary != proposer:
            watched.primary, watched.blocks, watched.passed_at = proposer, 0, now
        watched.skips += 1
        watched.blocks += 1
        self._passed[transaction_id] = watched

    def __contains__(self, transaction_id: bytes) -> bool:
        return transaction_id in self._watched

    def __len__(self) -> int:
        return len(self._watched)


def _fits(transaction: WatchedTransaction, block: CommittedBlock) -> bool:
    return (
        block.free_transactions > 0
        and block.free_bytes >= transaction.size_bytes
        and block.free_weight >= transaction.weight
    )


def _latest_from(group: tuple[str, int], latest: Mapping[tuple[str, int], float]) -> float:
    """Returns the latest arrival time in `latest` for the member of `group`, in its lane or a
    lower-priority one. `group` and the keys of `latest` are (member, lane) pairs."""
    member, lane = group
    times = [at for (other, behind), at in latest.items() if other == member and behind >= lane]
    return max(times, default=float("-inf"))
