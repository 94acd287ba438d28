"""Abstention after a lost vote record (rule 18 of docs/internals/consensus.md).

A replica without its vote record could contradict its earlier votes, so it must not vote until it
is past every height at which it may have voted. To find that height, it collects the tips of
`n-quorum+f+1` other validators. That many include an honest validator from every quorum. If the
replica voted at height h, a quorum had voted on h-1 and so had committed h-2. The highest reported
tip is therefore at least h-2, and the replica waits for two more blocks. Only a heartbeat received
directly from its author counts, because the tips must date from after the loss. Otherwise, a
Byzantine node could end the abstention early by replaying an old heartbeat.
"""

from chain.validators import ValidatorSet
from consensus.messages import Status
from consensus.tip import Tip

HEIGHTS_BEYOND = 2


def statuses_needed(validators: ValidatorSet) -> int:
    """Returns how many other validators must report their latest block before a replica that lost
    its vote record can know at which height it may vote again."""
    return validators.n - validators.quorum + validators.f + 1


class Abstention:
    """Determines the height at which a replica that lost its vote record may vote again."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._proven: dict[str, int] = {}
        self.ends_at: int | None = None

    def prove(self, member: str, status: Status, tip: Tip) -> None:
        """Records the tip that `member` reported in `status`, a heartbeat sent directly to this
        replica. A report more than one block past this replica's own `tip` is ignored, because the
        replica does not know which validators had to sign that block."""
        validators = tip.validators
        tip_height = status.tip.height if status.tip is not None else 0
        is_verified = status.height == tip_height + 1 and tip_height <= tip.header.height + 1
        is_another = member != self._me and member in validators
        if not (is_verified and is_another) or self.ends_at is not None:
            return
        self._proven[member] = max(tip_height, self._proven.get(member, 0))
        heights = [height for name, height in self._proven.items() if name in validators]
        if len(heights) >= statuses_needed(validators):
            self.ends_at = max(heights) + HEIGHTS_BEYOND

    def reach(self, before: Tip, tip: Tip) -> bool:
        """Handles a new latest block, `tip`, and returns whether this replica may vote again.

        If the validator set differs from that of the previous tip, `before`, the tips reported by
        peers are discarded and collected from the new set. If this replica voted after the change,
        its abstention cannot have ended yet: an honest validator then reported a tip at most one
        block before the change, and the abstention lasts for two blocks past that tip.
        """
        if before.validators != tip.validators:
            self._proven.clear()
            self.ends_at = None
        return self.is_over(tip.header.height)

    def is_over(self, tip_height: int) -> bool:
        """Returns whether a replica that lost its vote record may vote again. It can have voted at
        most two blocks past the highest tip that peers reported after the loss, so its own
        `tip_height` must reach that height."""
        return self.ends_at is not None and tip_height >= self.ends_at
