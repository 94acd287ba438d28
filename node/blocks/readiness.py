"""A node's word that it is ready to vote: with a key that it holds, on the block after its tip.

The ledger counts on it when validators change: a consortium that lets in a member who is not there,
or lets one go while the others are not, stops. So a node says it only where it would vote at
once (rule 25 of docs/consensus.md).
"""

from collections.abc import Sequence

from chain.keys import SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from consensus.replica import Replica


def readiness(
    replica: Replica, keys: Sequence[SigningKey], genesis_hash: bytes, at_ms: int, rules: int
) -> tuple[SignedReadiness, ...]:
    """The word for each of `keys`, which this node holds; `at_ms` is when it says so, `rules` the
    highest version of the rules that it has."""
    height = replica.tip.header.height
    return tuple(
        sign_readiness(Readiness(replica.me, key.public, height, at_ms, rules), key, genesis_hash)
        for key in keys
    )
