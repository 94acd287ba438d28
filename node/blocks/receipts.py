"""Builds receipts for committed transactions from the store."""

from functools import lru_cache, partial
from typing import Final

from chain.block import Block, Result, result_tree
from chain.certificate import Certificate
from chain.merkle import MerkleTree
from chain.receipt import RECEIPT, Receipt
from storage.protocols import Store

BLOCKS_CACHED_MAX: Final = 8


class _Proven:
    """A block with the Merkle trees of its transactions and results, shared by all its receipts."""

    def __init__(self, block: Block, results: tuple[Result, ...], certificate: Certificate) -> None:
        self.block = block
        self.results = results
        self.certificate = certificate
        self.transactions = MerkleTree(block.transactions)
        self.outcomes = result_tree(results)


class ReceiptWriter:
    """Builds receipts. Several threads may call it concurrently."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._proven = lru_cache(BLOCKS_CACHED_MAX)(partial(_read_block, store))

    def write(self, transaction_id: bytes) -> bytes | None:
        """Returns the encoded receipt, or None if the transaction is not committed."""
        position = self._store.find_transaction(transaction_id)
        if position is None:
            return None
        height, index = position
        proven = self._proven(height)
        receipt = Receipt(
            proven.block.transactions[index],
            proven.results[index],
            proven.transactions.sides(index),
            proven.transactions.path(index),
            proven.outcomes.path(index),
            proven.block.header,
            proven.certificate,
            self._store.lineage_steps(height),
        )
        return RECEIPT.encode(receipt)


def _read_block(store: Store, height: int) -> _Proven:
    block = store.block(height)
    certificate = store.certificate(height)
    assert block is not None, "the block of an indexed transaction is missing"
    results = store.results(height)
    assert certificate is not None, "the certificate of a committed block is missing"
    assert results is not None, "the results of a committed block are missing"
    return _Proven(block, results, certificate)
