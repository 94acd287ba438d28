"""Checks that the operations that clients performed on a register are linearizable.

The chain publishes the order of transactions, so no search is needed. Acknowledged writes must
respect real time in (height, index), an unacknowledged write appears at most once, every read
returns the value at the height that it reports, and a node's height never decreases.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf

Position = tuple[int, int]
"""A transaction's block height and index."""


@dataclass(frozen=True, slots=True)
class Write:
    """A write. `position` comes from its acknowledgment, and is None if there was none."""

    node: str
    transaction: bytes
    value: bytes
    begun_s: float
    ended_s: float
    position: Position | None


@dataclass(frozen=True, slots=True)
class Read:
    """A read in which `node` reported `value` at `height`."""

    node: str
    begun_s: float
    ended_s: float
    height: int
    value: bytes


@dataclass(frozen=True, slots=True)
class OnChain:
    """A committed transaction. If `ok` is false, the ledger rejected it and nothing changed."""

    position: Position
    transaction: bytes
    ok: bool


@dataclass(slots=True)
class History:
    """Finished operations in any order. `initial` is the register's value before all writes."""

    initial: bytes
    writes: list[Write] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)

    @property
    def acknowledged(self) -> list[Write]:
        """The writes that a node has confirmed as committed."""
        return [each for each in self.writes if each.position is not None]

    def violations(self, chain: Sequence[OnChain]) -> list[str]:
        """Returns one message for each observation that violates linearizability."""
        chain = sorted(chain, key=lambda each: each.position)
        positions = {each.transaction: each.position for each in chain}
        return [
            *_committed_twice(chain),
            *_misplaced(self.acknowledged, positions),
            *_against_real_time(self.writes, positions),
            *_wrong_reads(self, chain),
            *_premature_reads(self, positions),
            *_decreasing_heights(self),
        ]


def _committed_twice(chain: Iterable[OnChain]) -> list[str]:
    counts = Counter(each.transaction for each in chain)
    twice = (each for each, count in counts.items() if count > 1)
    return [f"{each.hex()[:8]} is committed {counts[each]} times" for each in twice]


def _misplaced(acknowledged: Iterable[Write], positions: dict[bytes, Position]) -> list[str]:
    return [
        f"{each.transaction.hex()[:8]} was acknowledged at {each.position} but is at {found}"
        for each in acknowledged
        if (found := positions.get(each.transaction)) != each.position
    ]


def _against_real_time(writes: Iterable[Write], positions: dict[bytes, Position]) -> list[str]:
    """Checks that a write that began after another was acknowledged comes later in the chain."""
    ended = sorted(
        (each.ended_s, positions[each.transaction])
        for each in writes
        if _is_acknowledged(each, positions)
    )
    times = [when for when, _ in ended]
    last_by_then = list(accumulate((position for _, position in ended), max))
    found = []
    for write in writes:
        position = positions.get(write.transaction)
        before = bisect_right(times, write.begun_s)
        if position is not None and before and last_by_then[before - 1] >= position:
            found.append(
                f"a write at {position} began after one at {last_by_then[before - 1]} had ended"
            )
    return found


def _is_acknowledged(write: Write, positions: dict[bytes, Position]) -> bool:
    return write.position is not None and write.transaction in positions


def _wrong_reads(history: History, chain: Iterable[OnChain]) -> list[str]:
    values = {each.transaction: each.value for each in history.writes}
    steps = [each for each in chain if each.ok and each.transaction in values]
    heights = [each.position[0] for each in steps]
    found = []
    for read in history.reads:
        done = bisect_right(heights, read.height)
        expected = values[steps[done - 1].transaction] if done else history.initial
        if read.value != expected:
            found.append(
                f"{read.node} read {read.value.hex()[-8:]} at height {read.height}, "
                f"where the register is {expected.hex()[-8:]}"
            )
    return found


def _premature_reads(history: History, positions: dict[bytes, Position]) -> list[str]:
    """Checks that no read saw a height that contains a write that had not yet begun."""
    first: dict[int, float] = {}
    for write in history.writes:
        if (position := positions.get(write.transaction)) is not None:
            first[position[0]] = max(first.get(position[0], -inf), write.begun_s)
    heights = sorted(first)
    begun = list(accumulate((first[each] for each in heights), max))
    found = []
    for read in history.reads:
        known = bisect_right(heights, read.height)
        if known and begun[known - 1] > read.ended_s:
            found.append(f"{read.node} knew height {read.height} before its write had begun")
    return found


def _decreasing_heights(history: History) -> list[str]:
    """Checks that no node reports a height below one that it has reported or acknowledged."""
    found = []
    for node in sorted({each.node for each in (*history.reads, *history.writes)}):
        shown = [(each.ended_s, each.height) for each in history.reads if each.node == node]
        shown += [
            (each.ended_s, each.position[0])
            for each in history.writes
            if each.node == node and each.position is not None
        ]
        shown.sort()
        times = [when for when, _ in shown]
        highest = list(accumulate((height for _, height in shown), max))
        for read in (each for each in history.reads if each.node == node):
            before = bisect_right(times, read.begun_s)
            if before and highest[before - 1] > read.height:
                found.append(f"{node} went back from {highest[before - 1]} to {read.height}")
    return found
