"""Waiting for transactions and heights."""

import asyncio

from chain.block import OK
from chain.genesis import Parameters
from chain.transaction import SignedTransaction, Transaction
from ledger.prepare import Prepared
from ledger.rules import Lane
from node.backend import Committed, FreshBlock
from node.blocks.waiting import FRESH_BLOCKS_MAX, Waiting
from tests.support.signatures import BLANK_SIGNATURE

PLACE = Committed(4, 1, OK)


def block(height: int, *ids: bytes) -> FreshBlock:
    signed = SignedTransaction(b"", (), BLANK_SIGNATURE)
    body = Transaction(bytes(16), bytes(16), 0, (), ())
    prepared = [
        Prepared(b"", signed, body, each, (), Lane.NORMAL, 0, Parameters(rules_version=3))
        for each in ids
    ]
    return FreshBlock(height, height * 1_000, prepared, [OK] * len(ids))


def test_keeps_only_the_latest_blocks_in_memory() -> None:
    waiting = Waiting(3)
    for height in range(4, 6 + FRESH_BLOCKS_MAX):
        waiting.committed(block(height, b"a"))
    assert waiting.fresh(5) is None
    kept = [waiting.fresh(height) for height in range(6, 6 + FRESH_BLOCKS_MAX)]
    assert [each and each.height for each in kept] == list(range(6, 6 + FRESH_BLOCKS_MAX))


async def test_wakes_every_waiter_of_a_transaction() -> None:
    waiting = Waiting(3)
    first = asyncio.create_task(waiting.transaction(b"a", 10))
    second = asyncio.create_task(waiting.transaction(b"a", 10))
    await asyncio.sleep(0)
    waiting.committed(block(4, b"b", b"a"))
    assert await first == await second == PLACE
    assert waiting._count == 0
    assert not waiting._transactions


async def test_timeout_returns_none_and_cleans_up() -> None:
    waiting = Waiting(3)
    assert await waiting.transaction(b"a", 0) is None
    assert not waiting._transactions


async def test_yields_heights_without_gaps() -> None:
    waiting = Waiting(3)
    seen: list[int] = []

    async def follow() -> None:
        async for height in waiting.heights(after=1):
            seen.append(height)
            if height == 6:
                return

    task = asyncio.create_task(follow())
    await asyncio.sleep(0)
    assert seen == [2, 3]
    waiting.committed(block(4))
    waiting.committed(block(5))
    waiting.committed(block(6))
    await task
    assert seen == [2, 3, 4, 5, 6]
