"""Keeps the attachment store in step with the chain.

The attachment store records the last block that it has processed, which may be behind or ahead of
the tip. Every attachment committed up to that block is stored, awaited, set to be fetched on demand
or, if it has a tombstone, marked as erased. Readers therefore never have to look for a tombstone.

The position is stored with the attachments because they can be restored by themselves. With a
position kept elsewhere, erased content could come back and be served.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Final

from chain.block import Header, Result
from chain.transaction import BODY, SIGNED, AttachmentRef, Transaction
from ledger.actions import decode_action
from ledger.ids import owner_of
from ledger.queries import organization_of_owner, principal
from ledger.rules import attachments_of
from ledger.schema.care import ERASURE, TOMBSTONE
from ledger.schema.record import RecordAmend, RecordPut, RecordReseal, SourcePut
from ledger.state import decoded
from node.operator.errors import AttachmentsOfOtherHistory, store_error
from storage.attachments import ERASED_BATCH_MAX, AttachmentStore
from storage.errors import StoreDamaged
from storage.protocols import Position, Store

_LOG: Final = logging.getLogger("medlock.node")
Skipped = Callable[[Transaction], Collection[bytes]]
"""A function that returns those of a transaction's attachments that are fetched only on demand."""


def foreign_content(store: Store, me: str, transaction: Transaction) -> set[bytes]:
    """Returns the hashes of the patient records that `transaction` writes, unless its sender
    belongs to this node's member, `me`.

    A node with `storage.keep = "own"` fetches these attachments only when someone reads them.
    """
    state = decoded(store.state)
    sender = principal(state, transaction.sender) if transaction.attachments else None
    if sender is None or sender.organization == me:
        return set()
    records: set[bytes] = set()
    others: set[bytes] = set()
    for raw in transaction.actions:
        action = decode_action(raw, "action")
        is_about_patient = isinstance(action, SourcePut) or (
            isinstance(action, RecordPut | RecordAmend | RecordReseal)
            and organization_of_owner(state, owner_of(action.record)) is None
        )
        named = [digest for _, digest in attachments_of(action)]
        (records if is_about_patient else others).update(named)
    return records - others


def tombstones(keys: Iterable[bytes]) -> list[bytes]:
    """Returns the hashes of the attachments that have a tombstone among the state's `keys`."""
    prefix = TOMBSTONE.prefix
    return [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]


def erased_by(store: Store, erasure: bytes) -> list[bytes]:
    """Returns the hashes of the erased attachments that may belong to the erasure with the ID
    `erasure`. Unless that erasure is for named records, the result includes all of the patient's
    erased attachments. Reads every tombstone."""
    entry = ERASURE.get(decoded(store.state), erasure)
    # A tombstone names only its first erasure, so a wide erasure matches all of the patient's.
    start = erasure if entry and entry.records else owner_of(erasure)
    pairs = store.state.scan(TOMBSTONE.prefix)
    return tombstones(key for key, raw in pairs if TOMBSTONE.decode(raw).erasure.startswith(start))


def follow_block(
    attachments: AttachmentStore,
    header: Header,
    transactions: Iterable[Transaction],
    results: Sequence[Result],
    skipped: Skipped | None = None,
) -> tuple[list[bytes], list[bytes]]:
    """Marks the attachments of a durable block as committed, and drops those that only rejected
    transactions use. Returns the hashes of all the committed attachments, and then the hashes of
    those that this node still has to fetch.

    Given a transaction, `skipped` returns the attachments that are fetched only on demand. Raises
    `OperatorError` if the attachment store has processed another block at this height.
    """
    kept: list[AttachmentRef] = []
    rejected: list[AttachmentRef] = []
    remote: dict[bytes, int] = {}
    for transaction, result in zip(transactions, results, strict=True):
        if result.ok:
            kept += transaction.attachments
        elif result.code != "gateway.fenced":  # A fenced write names its attachments again.
            rejected += transaction.attachments
        if skipped is not None and result.ok:
            left = skipped(transaction)
            remote |= {ref.hash: ref.size for ref in transaction.attachments if ref.hash in left}
    hashes = {ref.hash: None for ref in kept}
    _check_history(attachments.position, header)
    missing = attachments.mark_committed(hashes, Position(header.height, header.hash), remote)
    attachments.drop(ref.hash for ref in rejected if ref.hash not in hashes)
    return list(hashes), missing


def catch_up_attachments(
    store: Store, attachments: AttachmentStore, tip: Header, skipped: Skipped | None
) -> None:
    """Updates the attachment store with the blocks up to `tip` that it has not processed yet, and
    with all erasures. Given a transaction, `skipped` returns the attachments that are fetched only
    on demand. Call this before the node serves anything. Raises `OperatorError` if the attachment
    store has processed a block that contradicts the chain."""
    check_same_history(store, attachments)
    position = attachments.position
    if skipped is None and attachments.has_remote:
        # The node now keeps everything, so it goes through all blocks again. The stored position
        # must stay, because it reveals content of blocks that the chain lacks.
        position = Position()
    if position.block_hash == tip.hash:
        return
    # Blocks do not list their tombstones, so these come from the state.
    keys = (key for key, _ in store.state.scan(TOMBSTONE.prefix))
    while batch := tombstones(islice(keys, ERASED_BATCH_MAX)):
        attachments.erase(batch)
    if position.height < tip.height:
        _LOG.info("updating the attachments from block %d to %d", position.height, tip.height)
    for height in range(position.height + 1, tip.height + 1):
        block, results = store.block(height), store.results(height)
        if block is None or results is None:
            lost = StoreDamaged("store.block_lost", f"part of block {height} is missing")
            raise store_error(lost)
        transactions = [BODY.decode(SIGNED.decode(raw).body) for raw in block.transactions]
        follow_block(attachments, block.header, transactions, results, skipped)


def check_same_history(store: Store, attachments: AttachmentStore) -> None:
    """Raises `OperatorError` if `attachments` has processed a block that contradicts `store`."""
    position = attachments.position
    if (reached := store.header(position.height)) is not None:
        _check_history(position, reached)


def _check_history(position: Position, header: Header) -> None:
    if position.contradicts(header):
        raise AttachmentsOfOtherHistory(
            f"attachments/ and data/ come from chains that differ at block {header.height}"
        )
