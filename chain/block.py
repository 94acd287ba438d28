"""Blocks: an ordered batch of transactions and a header that commits to them and their effects.

The header omits the consensus view, so a block that is proposed again after a view change keeps its
hash.
"""

from collections.abc import Sequence
from functools import cached_property, lru_cache
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.merkle import MerkleTree, root_of_equal
from chain.transaction import TRANSACTION_BYTES_MAX
from chain.types import ChainId, Hash, Height, MemberId, Milliseconds

BLOCK_BYTES_MAX: Final = 16 << 20
BLOCK_TRANSACTIONS_MAX: Final = 65_536
ZERO_HASH: Final = bytes(32)

_TransactionBytes = Annotated[bytes, Meta(max_length=TRANSACTION_BYTES_MAX + 128)]


class Header(Record, frozen=True, dict=True, gc=True):
    """The part of a block that validators sign. It has the Merkle roots of the transactions, of
    their results (in the same order), of the state *after* the block, and of the hashes of all
    earlier blocks (see `chain.history`)."""

    chain_id: ChainId
    height: Height
    parent_hash: Hash
    timestamp_ms: Milliseconds
    proposer: MemberId
    transaction_root: Hash
    result_root: Hash
    state_root: Hash
    validators_hash: Hash
    next_validators_hash: Hash
    history_root: Hash

    @cached_property
    def hash(self) -> bytes:
        """The block hash: SHA-256 of the encoded header."""
        return sha256(HEADER.encode(self)).digest()


class Block(Record, frozen=True):
    """A header and its transactions, each a canonically encoded `SignedTransaction`."""

    header: Header
    transactions: Annotated[tuple[_TransactionBytes, ...], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]


class Result(Record, frozen=True):
    """The outcome of a transaction: `ok`, or a rejection code and the offending field."""

    code: Annotated[str, Meta(max_length=64)]
    field: Annotated[str, Meta(max_length=256)]

    @property
    def ok(self) -> bool:
        return self.code == "ok"


OK: Final = Result("ok", "")
HEADER: Final = Codec[Header](Header, name="header", bytes_max=1_024)
BLOCK: Final = Codec[Block](Block, name="block", bytes_max=BLOCK_BYTES_MAX)
RESULT: Final = Codec[Result](Result, name="result", bytes_max=512)
_OK_LEAF: Final = RESULT.encode(OK)


def result_tree(results: Sequence[Result]) -> MerkleTree:
    """Returns the Merkle tree of a block's transaction results. Its root goes in the header."""
    return MerkleTree([_OK_LEAF if result is OK else RESULT.encode(result) for result in results])


@lru_cache(maxsize=1)
def transaction_root(transactions: tuple[bytes, ...]) -> bytes:
    """Returns the Merkle root of a block's encoded transactions. The latest root is cached, because
    a node needs it to check a proposed block and again to rebuild its header."""
    return MerkleTree(transactions).root


def result_root(results: Sequence[Result]) -> bytes:
    """Returns the Merkle root of a block's transaction results."""
    if results.count(OK) == len(results):
        return root_of_equal(_OK_LEAF, len(results))
    return result_tree(results).root
