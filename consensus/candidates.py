"""The candidate blocks of one height, and the state of their fetching and validation.

Each validation result records whether the timestamp was checked against the local clock, because a
block that failed only that check can still be proposed again or certified by others.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from chain.block import Block
from consensus.effects import Effect, FetchBlock, Validate
from consensus.timing import Backoff, Timing
from consensus.tip import Tip


@dataclass(frozen=True, slots=True)
class _Verdict:
    ok: bool
    fresh: bool


class Candidates:
    """The blocks proposed for the next height, by hash. Call `retain` to drop unneeded ones."""

    def __init__(self, tip: Tip, timing: Timing, emit: Callable[[Effect], None]) -> None:
        self._tip = tip
        self._timing = timing
        self._emit = emit
        self._blocks: dict[bytes, Block] = {}
        self._verdicts: dict[bytes, _Verdict] = {}
        self._checking: dict[bytes, bool] = {}
        self._fetching: dict[bytes, Backoff] = {}

    def add(self, block: Block) -> None:
        """Stores `block`. If it does not extend the tip, it is marked invalid without execution."""
        block_hash = block.header.hash
        if block_hash in self._blocks:
            return
        self._fetching.pop(block_hash, None)
        self._blocks[block_hash] = block
        if not self._tip.extended_by(block):
            self._verdicts[block_hash] = _Verdict(ok=False, fresh=False)

    def block(self, block_hash: bytes) -> Block | None:
        return self._blocks.get(block_hash)

    def is_fetching(self, block_hash: bytes) -> bool:
        """Returns whether the block has been requested and has not arrived."""
        return block_hash in self._fetching

    def trust(self, block_hash: bytes) -> None:
        """Marks a block as valid because this node built and executed it."""
        self._verdicts[block_hash] = _Verdict(ok=True, fresh=True)

    def record_verdict(self, block_hash: bytes, ok: bool) -> None:  # noqa: FBT001 - the verdict is the argument
        """Records whether a block is valid. Does nothing unless its validation was requested."""
        fresh = self._checking.pop(block_hash, None)
        if fresh is not None:
            self._verdicts[block_hash] = _Verdict(ok, fresh)

    def check(self, block_hash: bytes, now: float, *, fresh: bool) -> bool | None:
        """Returns whether the block is valid, or None while it is being fetched or validated. If
        `fresh` is set, its timestamp must also agree with the local clock."""
        verdict = self._verdicts.get(block_hash)
        if verdict is not None:
            if verdict.ok and (verdict.fresh or not fresh):
                return True
            if not verdict.ok and (fresh or not verdict.fresh):
                return False
        if block_hash not in self._blocks:
            self.fetch(block_hash, now)
        elif block_hash not in self._checking:
            self._checking[block_hash] = fresh
            self._emit(Validate(self._blocks[block_hash], fresh))
        return None

    def fetch(self, block_hash: bytes, now: float) -> None:
        """Requests the block unless it is stored or already requested."""
        if block_hash in self._blocks or block_hash in self._fetching:
            return
        interval_s = self._timing.retransmit_s
        self._fetching[block_hash] = Backoff(now + interval_s, interval_s)
        self._emit(FetchBlock(self._tip.header.height + 1, block_hash))

    def retry_fetches(self, now: float) -> None:
        """Requests missing blocks again if their retry delay has elapsed."""
        for block_hash, backoff in self._fetching.items():
            if backoff.passed(now, self._timing.backoff_s_max):
                self._emit(FetchBlock(self._tip.header.height + 1, block_hash))

    @property
    def deadline(self) -> float | None:
        """When to request a missing block again, or None if no block is being fetched."""
        if not self._fetching:
            return None
        return min(backoff.next_at for backoff in self._fetching.values())

    def retain(self, wanted: Collection[bytes]) -> None:
        """Forgets each block whose hash is not in `wanted`, and any fetch or validation of it."""
        self._blocks = {key: kept for key, kept in self._blocks.items() if key in wanted}
        self._verdicts = {key: kept for key, kept in self._verdicts.items() if key in wanted}
        self._checking = {key: kept for key, kept in self._checking.items() if key in wanted}
        self._fetching = {key: kept for key, kept in self._fetching.items() if key in wanted}

    def __len__(self) -> int:
        return len(self._blocks)
