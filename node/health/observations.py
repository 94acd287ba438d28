"""Tracks the blocks that a node validated and proposed, its lag, and its overdue attachments.

`condition` decides from these whether the node is ready. Times are in monotonic seconds.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from node.health.condition import RECENT_S, Refused, StuckConsumer

ATTACHMENT_GRACE_S: Final = 10.0
"""How long a committed attachment may be missing before it is reported; it may be in transit."""
RECENT_ATTACHMENTS_MAX: Final = 16_384
"""A missing attachment is not reported until some time after its commit. This limits how many such
attachments are tracked. It is high because an observer initially lacks all of a new block's."""
UNACCEPTED_MIN: Final = 2
"""How many of a node's proposals must fail in a row before it warns. One is normal."""


class Observations:
    """Recent events that affect a node's readiness. At first, the node counts as not caught up."""

    def __init__(self, now_s: float) -> None:
        self._behind_since: float | None = float("-inf")
        self._last_block_s = now_s
        self._verdicts: dict[bytes, str | None] = {}
        """For each block at the current height, this node's rejection code, or None if valid."""
        self._refused: tuple[int, str, float] | None = None
        self._proposed: bytes | None = None
        """The hash of the block that this node built for the current height."""
        self._unaccepted_count = 0
        self._unaccepted_s = now_s
        self._recent: deque[tuple[float, bytes]] = deque(maxlen=RECENT_ATTACHMENTS_MAX)
        self._lagging: dict[tuple[str, int], float] = {}
        """When each block consumer that is behind was first seen at its current height."""

    def record_verdict(self, block_hash: bytes, code: str | None) -> None:
        """Records the result of validating a proposed block: the error `code`, or None if it was
        valid."""
        self._verdicts[block_hash] = code

    def proposed(self, block_hash: bytes) -> None:
        """Records that this node built a block for the current height."""
        self._proposed = block_hash

    def decided(
        self, height: int, block_hash: bytes, missing: Sequence[bytes], now_s: float
    ) -> None:
        """Records a committed block and its attachments that are `missing` locally."""
        self._last_block_s = now_s
        if block_hash in self._verdicts:
            code = self._verdicts[block_hash]
            self._refused = None if code is None else (height, code, now_s)
        self._verdicts.clear()
        if self._proposed is not None:
            is_accepted = self._proposed == block_hash
            self._unaccepted_count = 0 if is_accepted else self._unaccepted_count + 1
            self._unaccepted_s, self._proposed = now_s, None
        self._recent.extend((now_s, digest) for digest in missing)

    def behind_s(self, now_s: float, *, is_behind: bool) -> float | None:
        """Records whether the node lags behind its peers. Returns for how many seconds it has
        lagged, or None if it is caught up."""
        if not is_behind:
            self._behind_since = None
            return None
        if self._behind_since is None:
            self._behind_since = now_s
        return now_s - self._behind_since

    def stuck(self, heights: Mapping[str, int], tip: int, now_s: float) -> StuckConsumer | None:
        """Records the block consumers' `heights`. Returns the consumer that has been behind `tip`
        without progress for the longest time, or None if none is behind."""
        self._lagging = {
            place: self._lagging.get(place, now_s) for place in heights.items() if place[1] < tip
        }
        found = (StuckConsumer(*place, now_s - since_s) for place, since_s in self._lagging.items())
        return max(found, key=lambda stuck: (stuck.for_s, -stuck.height), default=None)

    def idle_s(self, now_s: float) -> float:
        """Returns the seconds since the last committed block."""
        return now_s - self._last_block_s

    def refused(self, now_s: float) -> Refused | None:
        """Returns the latest decided block that this node validated, if it found that block
        invalid, and otherwise None."""
        if self._refused is None:
            return None
        height, code, at_s = self._refused
        return Refused(height, code, now_s - at_s)

    def has_lost_proposals(self, now_s: float) -> bool:
        """Returns whether several of this node's proposals in a row have failed recently."""
        return self._unaccepted_count >= UNACCEPTED_MIN and now_s - self._unaccepted_s < RECENT_S

    def late(self, missing: int, is_awaited: Callable[[bytes], bool], now_s: float) -> int:
        """Returns how many of the `missing` committed attachments are overdue, excluding recent
        ones that may be in transit. `is_awaited` tells whether a given hash is still missing."""
        since_s = now_s - ATTACHMENT_GRACE_S
        in_transit = [
            recent for recent in self._recent if recent[0] >= since_s and is_awaited(recent[1])
        ]
        self._recent = deque(in_transit, maxlen=RECENT_ATTACHMENTS_MAX)
        return max(missing - len(in_transit), 0)
