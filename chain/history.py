"""The history tree: an RFC 6962 Merkle tree whose leaves are the block hashes, in height order.

Each header has the root of the tree over all earlier blocks, so one trusted header confirms any of
them without relying on their signatures.

That matters because a receipt must stay verifiable for longer than its validators' keys stay
secret. With only parent hashes, linking an old block to a checkpoint would take every header
between them. The two heights determine the shape of a proof, so it cannot move a block to another
height. A proof is separate from its receipt, which is issued before the checkpoint exists.
"""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta

from chain.block import Header
from chain.codec import Record
from chain.errors import InvalidMessage
from chain.merkle import verify_path
from chain.types import Hash, Height


class HistoryProof(Record, frozen=True):
    """Proof that the history root of the block at height `at` has `block_hash` at `height`. `path`
    is the audit path, from the leaf up (RFC 6962 §2.1.1)."""

    height: Height
    block_hash: Hash
    at: Height
    path: Annotated[tuple[Hash, ...], Meta(max_length=64)]

    def proven_hash(self, height: int, later: Header) -> bytes:
        """Returns the hash of block `height` on the chain that leads to the block `later`.

        Raises `InvalidMessage` (`history.*`) if this proof is invalid or links other heights.
        """
        if self.height != height:
            cause = f"the history proof is for block {self.height}, not for block {height}"
            raise InvalidMessage("history.other_block", "history.height", cause)
        if self.at != later.height:
            cause = f"the history proof leads to block {self.at}, not to block {later.height}"
            raise InvalidMessage("history.other_checkpoint", "history.at", cause)
        # The sides follow from the two heights, so a proof cannot move a block to another height.
        lefts = [sibling.start < height for sibling in siblings(height, self.at)]
        sides = sum(is_left << depth for depth, is_left in enumerate(lefts))
        fits = height < self.at and len(lefts) == len(self.path)
        if not fits or not verify_path(self.block_hash, sides, self.path, later.history_root):
            cause = f"the history proof does not lead to the history root of block {self.at}"
            raise InvalidMessage("history.wrong_path", "history.path", cause)
        return self.block_hash


def siblings(height: int, size: int) -> Iterator[range]:
    """Yields the heights under each node on the audit path of block `height`, from the leaf up, in
    the history tree of `size` blocks."""
    for level in range((size - 1).bit_length()):
        start = ((height >> level) ^ 1) << level
        if start < size:
            yield range(start, min(start + (1 << level), size))
