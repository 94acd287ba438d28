"""The vote record: what a replica must persist before it sends a vote.

The record is replaced atomically. After a restart, the replica either repeats a recorded vote byte
for byte or stays silent (rule 17 of docs/internals/consensus.md). Blocks are stored separately, by
hash.
"""

from typing import Final

from chain.block import Header
from chain.codec import Codec, Record
from chain.types import Hash, Height, Unsigned
from consensus.messages import PreparedCertificate, Signed


class Accepted(Record, frozen=True):
    """The one proposal for which this replica sent a Prepare in `view`."""

    view: Unsigned
    block_hash: Hash


class VoteRecord(Record, frozen=True):
    """This replica's votes at `height`.

    `view` is the highest view that it voted in or requested. `proposal` is its own PrePrepare or
    NewView, `prepared` its highest prepared certificate and `view_change` its latest ViewChange.
    `committed` means that the Commit for `prepared` may have been sent. The blocks that `proposal`
    and `prepared` name are written to disk with the record.

    `sealed` is the block of a recovery statement that this validator has signed since those votes.
    The replica casts no vote up to that block's height (rule 29).
    """

    height: Height
    view: Unsigned
    accepted: Accepted | None = None
    proposal: Signed | None = None
    prepared: PreparedCertificate | None = None
    committed: bool = False
    view_change: Signed | None = None
    sealed: Header | None = None

    def sealed_from(self, height: int) -> Header | None:
        """Returns the `sealed` block if it is at `height` or above, or else None."""
        return self.sealed if self.sealed is not None and self.sealed.height >= height else None


VOTE_RECORD: Final = Codec[VoteRecord](VoteRecord, name="vote_record", bytes_max=16 << 20)
