"""Tests that accesses made without a quorum are all committed, in order, once there is one."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest

from chain.keys import SigningKey
from gateway.core.chain import NoQuorum
from gateway.records import deferred as module
from gateway.records.deferred import DeferredAccesses, LineRejectedError
from gateway.records.local_log import LOG_FILE
from ledger.access import patient_queries
from ledger.schema.consent import AccessLog, LocalLogEntry
from tests.gateway.harness import Harness
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "POLL_S", 0.005)
    monkeypatch.setattr(module, "RETRY_S_MAX", 0.01)


def committer(harness: Harness) -> DeferredAccesses:
    return DeferredAccesses(harness.a.chain, harness.a.local_log)


@asynccontextmanager
async def running(deferred: DeferredAccesses) -> AsyncIterator[None]:
    task = asyncio.create_task(deferred.run())
    try:
        yield
    finally:
        task.cancel()
        (outcome,) = await asyncio.gather(task, return_exceptions=True)
        assert isinstance(outcome, asyncio.CancelledError), outcome


async def read_without_quorum(harness: Harness, record: bytes, times: int = 1) -> None:
    harness.solo.is_ready = False
    for _ in range(times):
        await harness.a.reader.open(harness.a.requester(), [record])
    harness.solo.is_ready = True


def known(harness: Harness) -> int:
    return patient_queries.local_log(harness.solo.store.state, "hospital-a").entries


async def test_deferred_accesses_are_committed_in_order(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    deferred = committer(harness)
    async with running(deferred):
        await read_without_quorum(harness, record, times=3)
        await async_until(lambda: known(harness) == 3 and deferred.document()["waiting"] == 0)
    found = [each.deferred for each in harness.accesses()]
    assert len(found) == 3
    assert all(each is not None for each in found)
    state = harness.solo.store.state
    assert harness.a.local_log.pending(patient_queries.local_log(state, "hospital-a")) == ()
    assert deferred.document() == {"waiting": 0, "problem": None}


async def test_transactions_are_bounded(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TRANSACTION_ACCESSES_MAX", 4)
    (record,) = await harness.register(TEXT)
    await read_without_quorum(harness, record, times=10)
    before = harness.height()
    await committer(harness).commit_all()
    assert known(harness) == 10
    assert harness.height() == before + 3


async def test_deferred_accesses_wait_for_a_quorum(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    deferred = committer(harness)
    await read_without_quorum(harness, record)
    harness.solo.is_ready = False
    with pytest.raises(NoQuorum):
        await deferred.commit_all()
    assert deferred.document()["waiting"] == 1
    harness.solo.is_ready = True
    async with running(deferred):
        await async_until(lambda: known(harness) == 1)


async def test_late_commit_is_not_mistaken_for_tampering(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    await read_without_quorum(harness, record, times=2)
    deferred = committer(harness)
    look = deferred._pending
    moved = False

    async def late(entry: LocalLogEntry) -> tuple[AccessLog, ...]:
        """Commits the first pending line behind the caller's back, as an earlier attempt could."""
        nonlocal moved
        waiting = await look(entry)
        if not moved:
            moved = True
            builder = harness.a.chain.builder()
            builder.add(waiting[0])
            assert (await harness.finish(builder)).ok
        return waiting

    deferred._pending = late  # type: ignore[method-assign]
    await deferred.commit_all()
    assert known(harness) == 2


async def test_tampering_is_reported_and_no_line_is_skipped(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    (record,) = await harness.register(TEXT)
    await read_without_quorum(harness, record, times=2)
    path = harness.a.directory / LOG_FILE
    raw = bytearray(path.read_bytes())
    raw[-40] ^= 1
    path.write_bytes(raw)
    deferred = committer(harness)
    attempts = deferred.commit_all = AsyncMock(wraps=deferred.commit_all)  # type: ignore[method-assign]
    async with running(deferred):
        await async_until(lambda: deferred.document()["problem"] is not None)
        await async_until(lambda: attempts.await_count > 2)
    assert "line 2" in deferred.document()["problem"]
    assert known(harness) == 2
    errors = [each for each in caplog.records if "cannot commit deferred accesses" in each.msg]
    assert len(errors) == 1, "an unchanged problem is logged once"


async def test_lines_wait_while_the_gateway_may_not_sign(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    (record,) = await harness.register(TEXT)
    await read_without_quorum(harness, record, times=2)
    staff = harness.hospitals.staff["hospital-a"]
    builder = harness.builder(staff["administrator"])
    builder.rotate_keys(staff["service"].principal, SigningKey(b"n" * 32), None, 0)
    assert (await harness.finish(builder)).ok
    deferred = committer(harness)
    with pytest.raises(LineRejectedError):
        await deferred.commit_all()
    async with running(deferred):
        await async_until(lambda: deferred.document()["problem"] is not None)
    assert "rejected a line" in deferred.document()["problem"]
    assert deferred.document()["waiting"] == 2
    assert any("rejected a line" in each.getMessage() for each in caplog.records)
