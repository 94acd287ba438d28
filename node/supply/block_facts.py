"""Turns the successful actions of committed blocks into facts. All functions block."""

from typing import Final

from chain.block import BLOCK
from chain.transaction import BODY, SIGNED
from ledger.actions import decode_action, kind_of
from ledger.state import decoded
from node.backend import FreshBlock
from storage.protocols import Store
from supply.view.conversion import ACTIONS, committed_facts
from supply.view.facts import BlockFacts, Fact

BATCH_BLOCKS: Final = 256
BATCH_BYTES: Final = 1 << 20
"""A batch of stored blocks ends once it has this size, which bounds the memory of its facts."""
_KINDS: Final = frozenset(ACTIONS)
_TAGS: Final = tuple(str(kind.__struct_config__.tag).encode() for kind in ACTIONS)


def has_goods(block: FreshBlock) -> bool:
    """Returns whether `block` may have facts. This is quick enough for the event loop."""
    return any(type(followed.action) in _KINDS for followed in block.actions)


def without_facts(store: Store, height: int) -> BlockFacts:
    """Returns what moves a view's position to `height`, and adds nothing to it."""
    return _block_facts(store, height, [])


def fresh_batch(store: Store, block: FreshBlock) -> list[BlockFacts]:
    """Returns the facts of a block that is still decoded."""
    state = decoded(store.state)
    facts: list[Fact] = []
    for followed in block.actions:
        if type(followed.action) in _KINDS:
            transaction_id = block.transactions[followed.transaction].id
            facts += committed_facts(
                state,
                transaction_id,
                followed.position,
                followed.sender,
                followed.action,
                block.timestamp_ms,
            )
    return [_block_facts(store, block.height, facts)]


def stored_batch(store: Store, first: int, last: int) -> list[BlockFacts]:
    """Reads some blocks from height `first` on, up to `last` at most. Returns those that have
    facts, and always the last one that it read."""
    batch = []
    size = 0
    height = first
    for height in range(first, min(first + BATCH_BLOCKS, last + 1)):
        encoded = store.block_bytes(height)
        assert encoded is not None, "a committed block is missing from the store"
        if facts := _stored_facts(store, height, encoded):
            batch.append(_block_facts(store, height, facts))
        size += len(encoded)
        if size >= BATCH_BYTES:
            break
    if not batch or batch[-1].height < height:
        batch.append(without_facts(store, height))
    return batch


def _stored_facts(store: Store, height: int, encoded: bytes) -> list[Fact]:
    # Most blocks have only patient records, and searching them is much cheaper than decoding.
    if not any(tag in encoded for tag in _TAGS):
        return []
    block = BLOCK.decode(encoded)
    results = store.results(height)
    assert results is not None, "the results of a committed block are missing"
    state = decoded(store.state)
    facts: list[Fact] = []
    for raw, result in zip(block.transactions, results, strict=True):
        if not result.ok:
            continue
        signed = SIGNED.decode(raw)
        body = BODY.decode(signed.body)
        transaction_id = signed.id
        for index, raw_action in enumerate(body.actions):
            if kind_of(raw_action) in _KINDS:
                action = decode_action(raw_action, "actions")
                facts += committed_facts(
                    state, transaction_id, index, body.sender, action, block.header.timestamp_ms
                )
    return facts


def _block_facts(store: Store, height: int, facts: list[Fact]) -> BlockFacts:
    header = store.header(height)
    assert header is not None, "a committed block's header is missing"
    return BlockFacts(height, header.hash, tuple(facts))
