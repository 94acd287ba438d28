"""Tests `Chain`, through which the gateway reads from its node and commits transactions."""

import asyncio
import re
from pathlib import Path

import pytest

from chain.errors import InvalidMessage, Rejected
from client.wallets.wallet import card, new_wallet
from gateway.core.chain import VALIDITY_MS, NoQuorum
from gateway.core.contents import Sealed
from ledger import queries
from node.backend import Busy
from tests.gateway.harness import DAY_MS, Harness
from tests.node.api.solo import QUOTA_BYTES
from tests.support.waiting import async_until


async def test_commit_returns_the_position_in_the_chain(harness: Harness) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(b"content", harness.general)
    height = harness.height()
    committed = await harness.a.chain.commit(builder)
    assert (committed.height, committed.index, committed.result.ok) == (height + 1, 0, True)


async def test_resending_a_transaction_is_idempotent(harness: Harness) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(b"content", harness.general)
    built = harness.a.chain.sign(builder)
    first = await harness.a.chain.send(built)
    assert await harness.a.chain.send(built) == first


async def test_validity_starts_at_the_next_block_time(
    harness: Harness,
) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(b"content", harness.general)
    harness.clock.now_s -= DAY_MS / 1_000  # The local clock is behind the chain's.
    assert harness.a.chain.next_block_ms() > harness.clock.now_ms
    built = harness.a.chain.sign(builder)
    tip = harness.solo.store.tip()
    assert tip is not None
    limit = harness.a.chain.next_block_ms() + VALIDITY_MS
    assert limit == tip.header.timestamp_ms + 1 + VALIDITY_MS
    assert (await harness.a.chain.send(built)).result.ok


@pytest.mark.threads
async def test_ledger_rejection_on_admission_or_in_the_block_is_raised(harness: Harness) -> None:
    (record,) = await harness.register(b"content")
    builder = harness.b.chain.builder()
    builder.retract(record, 2)
    with pytest.raises(Rejected) as refused:
        await harness.b.chain.commit(builder)
    assert refused.value.code == "record.not_author"
    # Both pass admission, but only one can succeed in the block.
    harness.solo.autocommit = False
    sending = []
    for _ in range(2):
        builder = harness.a.chain.builder()
        builder.retract(record, 2)
        sending.append(asyncio.create_task(harness.a.chain.commit(builder)))
    await async_until(lambda: len(harness.solo._pool) == 2)
    harness.solo.commit()
    outcomes = await asyncio.gather(*sending, return_exceptions=True)
    codes = [each.code for each in outcomes if isinstance(each, Rejected)]
    assert codes == ["record.retracted"]


async def test_large_attachments_are_uploaded_first(harness: Harness) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    record = builder.put(bytes(300_000), harness.general)
    built = harness.a.chain.sign(builder)
    await harness.a.chain.send(built)
    assert [size for _, size in harness.solo.offers] == [len(built.attachments[0])]
    (opened,) = await harness.a.reader.open(harness.a.requester(), [record])
    assert len(opened.content) == 300_000


async def test_rejects_attachments_over_quota_or_erased(harness: Harness) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(bytes(QUOTA_BYTES * 4 // 10), harness.general)
    builder.put(bytes(QUOTA_BYTES * 3 // 10), harness.general)
    with pytest.raises(Busy) as full:
        await harness.a.chain.commit(builder)
    assert full.value.code == "attachment.quota"
    builder = harness.a.chain.builder()
    builder.put(bytes(300_000), harness.general)
    built = harness.a.chain.sign(builder)
    harness.solo.attachments.erase(built.hashes)
    with pytest.raises(InvalidMessage) as erased:
        await harness.a.chain.send(built)
    assert erased.value.code == "attachment.erased"


async def test_without_a_quorum_nothing_is_sent(harness: Harness) -> None:
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(b"content", harness.general)
    harness.solo.is_ready = False
    with pytest.raises(NoQuorum) as stalled:
        await harness.a.chain.commit(builder)
    assert not stalled.value.submitted
    assert not harness.solo._pool
    harness.solo.is_ready, harness.solo.autocommit = True, False
    with pytest.raises(NoQuorum) as late:
        await harness.a.chain.commit(builder, timeout_s=0.01)
    assert late.value.submitted
    assert len(harness.solo._pool) == 1


async def test_distinguishes_an_invalid_transaction_from_a_busy_node(harness: Harness) -> None:
    unregistered = new_wallet("service", "hospital-a", harness.hospitals.random)
    builder = harness.builder(unregistered)
    builder.enroll(card(new_wallet("clinician", "hospital-a", harness.hospitals.random)))
    with pytest.raises(InvalidMessage) as unknown:
        await harness.a.chain.commit(builder)
    assert unknown.value.code == "transaction.unknown_sender"
    await harness.register()
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.put(b"content", harness.general)
    harness.solo.busy = Busy("mempool.full", "the mempool is full")
    with pytest.raises(Busy):
        await harness.a.chain.commit(builder)


async def test_only_an_obtained_attachment_can_be_read(harness: Harness) -> None:
    (record,) = await harness.register(b"{}")
    entry = queries.record(harness.a.chain.state, record)
    assert entry is not None
    assert harness.general is not None
    sealed = Sealed(record, entry, harness.general)
    digest = sealed.content.ciphertext
    assert (await harness.a.chain.obtain([digest])).open(sealed)[0] == b"{}"
    other = await harness.a.chain.obtain([bytes(32)])
    for read in (
        lambda: other.open(sealed),
        lambda: next(other.chunks(sealed)),
        lambda: other.raw(digest),
    ):
        with pytest.raises(AssertionError, match="must be obtained"):
            read()


def test_only_core_reaches_the_node() -> None:
    """A handler may use its call's backend only for threads, and the node's name and version."""
    gateway = Path(__file__).parents[2] / "gateway"
    stores = r"backend\.(store|attachments)|\bContents\(|\b(Attachment|Ledger)Store\b|: Store\b"
    backend = r"(?<!from node)\._?backend\b(?!\.(in_thread|me|version)\b)|: (Node)?Backend\b"
    found = []
    for path in set(gateway.rglob("*.py")) - set(gateway.glob("core/*.py")):
        # The modules at the top assemble the gateway, so they pass the backend on.
        banned = stores if path.parent == gateway else f"{stores}|{backend}"
        found += [(path, each[0]) for each in re.finditer(banned, path.read_text())]
    assert found == [], "use Chain instead"
