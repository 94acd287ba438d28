"""Tells this software's votes from the old release's, at the height of the switch (ADR 0048).

The vote record cannot say who wrote it, because the old release must still be able to read it. So
the vote store separately lists the blocks for which this software has voted at that height.
"""

from consensus.messages import NewView, PrePrepare
from consensus.votes import VoteRecord


def voted_blocks(record: VoteRecord, height: int) -> set[bytes]:
    """Returns the hashes of the blocks at `height` or above that `record` binds its validator to.

    A request for another view names no block. The last nodes to stop always make one, because they
    no longer hear from the primary.
    """
    hashes: set[bytes] = set()
    if (sealed := record.sealed_from(height)) is not None:
        hashes.add(sealed.hash)
    if record.height < height:
        return hashes
    if record.accepted is not None:
        hashes.add(record.accepted.block_hash)
    if record.prepared is not None:
        hashes.add(record.prepared.block_hash)
    if record.proposal is not None and isinstance(record.proposal.message, PrePrepare | NewView):
        hashes.add(record.proposal.message.block_hash)
    return hashes
