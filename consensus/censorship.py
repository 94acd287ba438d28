"""Whether a primary leaves out a transaction that it could have taken (rule 21 of
docs/consensus.md).

The shell tells which transactions are admissible here and the next of their sender, and what was
committed. A transaction is passed over by a block that had room for it; that carries one of the
same member, of no higher priority, which was received here at least `timeout_s` later; or that
gives another member far more. A few moments say nothing, for transactions reach members in
different orders, and in a backlog those moments become minutes. Two blocks of one primary, and
`timeout_s` after the first of them, are reason to ask for another primary, once for each
transaction and primary: a backlog is not censorship.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

WATCHED_MEMBER_MAX: Final = 256
"""Transactions of one member that are watched."""
PASSED_OVER_BLOCKS: Final = 2


class WatchedTransaction(NamedTuple):
    """An admissible transaction that has been here since `received_s`, signed for `member`. A lower
    `lane` goes first. `weight` is in the ledger's unit."""

    id: bytes
    member: str
    lane: int
    size_bytes: int
    weight: int
    received_s: float


@dataclass(frozen=True, slots=True)
class CommittedBlock:
    """What a block took, and what it had room for still. Weights are in the ledger's unit.

    `received_s` tells, for each member and lane, when the youngest transaction that it took was
    received here; `weights` how much it took of each member; `weight_max` that of the heaviest.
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
    blocks: int = 0
    passed_at: float = 0.0
    voted: set[str] = field(default_factory=set)


class CensorshipWatch:
    """The longest-held admissible transactions of each member. Times are seconds of `now`."""

    def __init__(self, timeout_s: float = 5.0) -> None:
        self.timeout_s = timeout_s
        self._watched: dict[bytes, _Watched] = {}
        self._counts: Counter[str] = Counter()
        """Of those watched, by member."""
        self._passed: dict[bytes, _Watched] = {}

    def watch(self, transaction: WatchedTransaction) -> None:
        """No other transaction of its sender goes before this one."""
        if (
            transaction.id not in self._watched
            and self._counts[transaction.member] < WATCHED_MEMBER_MAX
        ):
            self._watched[transaction.id] = _Watched(transaction)
            self._counts[transaction.member] += 1

    def unwatch(self, transaction_id: bytes) -> None:
        """It expired, or is admissible no longer."""
        if (watched := self._watched.pop(transaction_id, None)) is not None:
            self._counts[watched.transaction.member] -= 1
        self._passed.pop(transaction_id, None)

    def committed(self, block: CommittedBlock, now: float) -> None:
        """A block was decided: what it carries is no longer watched, the rest is compared."""
        if not self._watched:
            return
        for transaction_id in block.transaction_ids:
            self.unwatch(transaction_id)
        # Thousands may be watched, of a few members: what these are compared with is found once.
        overtakers: dict[tuple[str, int], float] = {}
        most_weight = max(block.weights.values(), default=0)
        for transaction_id, watched in self._watched.items():
            transaction = watched.transaction
            group = transaction.member, transaction.lane
            if group not in overtakers:
                overtakers[group] = _latest_from(group, block.received_s)
            later_s = overtakers[group] - transaction.received_s
            # An honest primary always takes next what is of the member that has got the least
            # weight, as far as it knows and it fits: others may be ahead by one transaction, or by
            # the weight of this one, and not by several times as much.
            ahead = max(block.weight_max, transaction.weight)
            is_starved = most_weight > 2 * (block.weights.get(transaction.member, 0) + ahead)
            if later_s >= self.timeout_s or _fits(transaction, block) or is_starved:
                self._pass_over(transaction_id, watched, block.proposer, now)

    def suspect(self, now: float) -> str | None:
        """A primary to ask away, told once for each transaction and primary."""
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
    """When the youngest carried transaction of that member, of no higher priority than that lane,
    was received."""
    member, lane = group
    times = [at for (other, behind), at in latest.items() if other == member and behind >= lane]
    return max(times, default=float("-inf"))
