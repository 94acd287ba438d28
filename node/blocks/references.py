"""Which attachments the transactions of a block refer to."""

from collections.abc import Iterable, Sequence

from chain.block import Result
from chain.transaction import BODY, SIGNED, AttachmentRef, Transaction
from storage.attachments import AttachmentStore
from storage.protocols import Store


def attachments_of(
    transactions: Iterable[Transaction], results: Sequence[Result]
) -> tuple[list[bytes], list[bytes]]:
    """The attachments that a block commits to, and those that only its rejected transactions
    name."""
    kept: list[AttachmentRef] = []
    rejected: list[AttachmentRef] = []
    for transaction, result in zip(transactions, results, strict=True):
        (kept if result.ok else rejected).extend(transaction.attachments)
    hashes = {ref.hash: None for ref in kept}
    return list(hashes), list({ref.hash: None for ref in rejected if ref.hash not in hashes})


def settle_tip(store: Store, attachments: AttachmentStore) -> None:
    """Marks the attachments of the latest block as committed, in case a crash came before the
    mark."""
    tip = store.tip()
    assert tip is not None, "a node runs on a store with a genesis block"
    height = tip.header.height
    block, results = store.block(height), store.results(height)
    if block is None or results is None:
        return  # The genesis block has no transactions.
    transactions = [BODY.decode(SIGNED.decode(raw).body) for raw in block.transactions]
    kept, _ = attachments_of(transactions, results)
    attachments.mark_committed(kept)
