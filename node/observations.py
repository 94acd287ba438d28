"""What a node notices about itself as time passes: what its verdicts and its proposals came to, how
long it has been behind, which attachments are late. `node.condition` says what follows from it.

Times are seconds of a monotonic clock, given by the caller.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from node.condition import Refused, Unaccepted

ATTACHMENT_GRACE_S: Final = 10.0
"""A block may be decided without this node's vote, while its attachments are on their way."""
RECENT_ATTACHMENTS_MAX: Final = 256
"""Above that, those of the latest blocks count as late at once."""


class Observations:
    """The memory of one run. A node is behind until it has heard where the others are."""

    def __init__(self, now_s: float) -> None:
        self._behind_since: float | None = float("-inf")
        self._last_block_s = now_s
        self._verdicts: dict[bytes, str | None] = {}
        """Of the height being decided: why this node refused a block, or None where it did not."""
        self._refused: tuple[int, str, float] | None = None
        self._proposed: bytes | None = None
        """The own block for the height being decided."""
        self._unaccepted_count = 0
        self._unaccepted_s = now_s
        self._recent: deque[tuple[float, bytes]] = deque(maxlen=RECENT_ATTACHMENTS_MAX)

    def record_verdict(self, block_hash: bytes, code: str | None) -> None:
        """This node would vote for the block, or refuses it as `code` says. The last word counts:
        a block that is proposed again may be judged anew."""
        self._verdicts[block_hash] = code

    def proposed(self, block_hash: bytes) -> None:
        """This node has built a block for the height being decided."""
        self._proposed = block_hash

    def decided(
        self, height: int, block_hash: bytes, missing: Sequence[bytes], now_s: float
    ) -> None:
        """A block is committed, and `missing` are those of its attachments that are not here."""
        self._last_block_s = now_s
        if block_hash in self._verdicts:
            code = self._verdicts[block_hash]
            self._refused = None if code is None else (height, code, now_s)
        self._verdicts.clear()
        if self._proposed is not None:
            is_accepted = self._proposed == block_hash
            self._unaccepted_count = 0 if is_accepted else self._unaccepted_count + 1
            self._unaccepted_s, self._proposed = now_s, None
        self._recent.extend((now_s, each) for each in missing)

    def behind_s(self, now_s: float, *, is_behind: bool) -> float | None:
        """How long the node has been behind, as far as it was asked; None where it is not."""
        if not is_behind:
            self._behind_since = None
            return None
        if self._behind_since is None:
            self._behind_since = now_s
        return now_s - self._behind_since

    def idle_s(self, now_s: float) -> float:
        """How long no block has come."""
        return now_s - self._last_block_s

    def refused(self, now_s: float) -> Refused | None:
        """The latest decided block, if this node had refused it; of those that it judged."""
        if self._refused is None:
            return None
        height, code, at_s = self._refused
        return Refused(height, code, now_s - at_s)

    def unaccepted(self, now_s: float) -> Unaccepted | None:
        """The own proposals since the last one that was decided."""
        if not self._unaccepted_count:
            return None
        return Unaccepted(self._unaccepted_count, now_s - self._unaccepted_s)

    def late(self, missing: int, is_awaited: Callable[[bytes], bool], now_s: float) -> int:
        """How many of the `missing` attachments have been so for longer than a moment."""
        while self._recent and self._recent[0][0] < now_s - ATTACHMENT_GRACE_S:
            self._recent.popleft()
        return missing - sum(is_awaited(each) for _, each in self._recent) if missing else 0
