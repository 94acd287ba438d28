"""Tests that concurrent accesses are logged in batches and that an invalid one affects no other."""

import asyncio

import pytest

from chain.errors import InvalidMessage, Rejected
from client.builder import AccessClaim
from gateway.core.chain import NoQuorum
from gateway.records.access_log import WAITING_MAX, AccessLogger, Logged
from ledger.access import patient_queries
from node.backend import Busy
from tests.gateway.harness import SOON_S, Harness
from tests.support.waiting import async_until


def own(harness: Harness, record: bytes) -> AccessClaim:
    """Returns the claim for hospital A reading its own record."""
    reader = harness.a.clinician.principal
    return AccessClaim(harness.anna.principal, reader, "TREAT", "author", records=(record,))


def without_consent(harness: Harness, record: bytes) -> AccessClaim:
    """Returns a claim that cites a consent that does not exist."""
    return AccessClaim(
        harness.anna.principal,
        harness.a.clinician.principal,
        "TREAT",
        "consent",
        bytes(48),
        records=(record,),
    )


def transactions(harness: Harness) -> list[int]:
    """Returns the number of accesses in each block that logged any."""
    counts = []
    for height in range(1, harness.height() + 1):
        header = harness.solo.store.header(height)
        assert header is not None
        state = harness.solo.store.state
        found = patient_queries.accesses_of(state, harness.anna.principal, 1_000)
        here = [each for each, _ in found if each[16:24] == header.timestamp_ms.to_bytes(8, "big")]
        counts.append(len(here))
    return [each for each in counts if each]


async def test_access_is_sent_immediately_when_idle(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    (logged,) = await logger.log([own(harness, record)])
    assert isinstance(logged, Logged)
    entry = patient_queries.access(harness.solo.store.state, logged.access)
    assert entry is not None
    assert entry.records == (record,)
    place = harness.solo.store.find_transaction(logged.transaction)
    assert place == (logged.height, 0)
    assert await logger.log([]) == ()


async def test_accesses_during_a_commit_form_the_next_batch(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    harness.solo.autocommit = False
    first = asyncio.create_task(logger.log([own(harness, record)]))
    await async_until(lambda: len(harness.solo._pool) == 1)
    others = [asyncio.create_task(logger.log([own(harness, record)])) for _ in range(5)]
    await asyncio.sleep(0)
    assert len(harness.solo._pool) == 1
    harness.solo.commit()
    await first
    await async_until(lambda: len(harness.solo._pool) == 1)
    harness.solo.commit()
    outcomes = [(await each)[0] for each in others]
    assert len({each.transaction for each in outcomes if isinstance(each, Logged)}) == 1
    assert len({each.access for each in outcomes if isinstance(each, Logged)}) == 5
    assert transactions(harness) == [1, 5]


async def test_invalid_access_does_not_affect_its_batch(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    claims = [own(harness, record), without_consent(harness, record), own(harness, record)]
    first, second, third = await logger.log(claims)
    assert isinstance(first, Logged)
    assert isinstance(second, Rejected)
    assert second.code == "access.basis_not_active"
    assert isinstance(third, Logged)
    assert len(harness.accesses()) == 2


async def test_batch_respects_the_transaction_weight_limit(harness: Harness) -> None:
    records = await harness.register(*[bytes([number]) for number in range(128)])
    logger = AccessLogger(harness.a.chain)
    claim = AccessClaim(
        harness.anna.principal,
        harness.a.clinician.principal,
        "TREAT",
        "author",
        records=tuple(records),
    )
    outcomes = await logger.log([claim] * 20)
    assert all(isinstance(each, Logged) for each in outcomes)
    counts = transactions(harness)
    assert sum(counts) == 20
    assert max(counts) == 1_024 // (4 + 2 * 128)


@pytest.mark.threads
async def test_every_caller_gets_no_quorum(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain, commit_s=0.02)
    harness.solo.autocommit = False
    waiting = [asyncio.create_task(logger.log([own(harness, record)])) for _ in range(3)]
    outcomes = await asyncio.gather(*waiting, return_exceptions=True)
    assert [type(each) for each in outcomes] == [NoQuorum] * 3
    harness.solo.autocommit = True
    harness.solo.commit()
    logger._commit_s = SOON_S
    assert isinstance((await logger.log([own(harness, record)]))[0], Logged)


async def test_canceled_reader_does_not_affect_others(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    harness.solo.autocommit = False
    first = asyncio.create_task(logger.log([own(harness, record)]))
    await async_until(lambda: len(harness.solo._pool) == 1)
    sender = asyncio.create_task(logger.log([own(harness, record)]))
    await asyncio.sleep(0)
    other = asyncio.create_task(logger.log([own(harness, record)]))
    waits = asyncio.create_task(logger.log([own(harness, record)]))
    await asyncio.sleep(0)
    waits.cancel()
    harness.solo.commit()
    await first
    await async_until(lambda: len(harness.solo._pool) == 1)
    sender.cancel()  # This caller is also sending for the other one.
    await async_until(lambda: len(harness.solo._pool) == 2)
    harness.solo.commit()
    assert isinstance((await other)[0], Logged)
    for cancelled in (sender, waits):
        with pytest.raises(asyncio.CancelledError):
            await cancelled
    assert not logger._waiting
    assert not logger._is_sending


async def test_reports_a_busy_node_and_an_invalid_transaction(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    harness.solo.busy = Busy("mempool.full", "the mempool is full")
    with pytest.raises(Busy):
        await logger.log([own(harness, record)])
    harness.solo.busy = None
    malformed = AccessClaim(
        harness.anna.principal, bytes(16), "TREAT", "author", records=(bytes(32),)
    )
    with pytest.raises(InvalidMessage):
        await logger.log([malformed])


async def test_waiting_accesses_are_limited(harness: Harness) -> None:
    (record,) = await harness.register(b"text")
    logger = AccessLogger(harness.a.chain)
    with pytest.raises(Busy) as busy:
        await logger.log([own(harness, record)] * (WAITING_MAX + 1))
    assert busy.value.code == "access.too_many_waiting"
