"""Tests that repeated reads rely on the first one's log entry and do not wait for a block."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from unittest.mock import AsyncMock, Mock

import pytest

from chain.keys import SigningKey
from client.builder import Provision
from gateway.core.errors import Denied, Erased, Unavailable
from gateway.records import local_log
from gateway.records.deferred import GATHER_MS, DeferredAccesses
from gateway.records.local_log import LOG_FILE, LocalLogBroken
from gateway.records.permissions import Requester
from ledger.access import patient_queries, task_queries
from ledger.access.accesses import REPEAT_MS
from ledger.access.local_log import EMPTY
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.consent import AccessEntry
from node.api.routes.alerts import subjects_of
from tests.gateway.harness import Harness
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


async def chart(harness: Harness, size: int = 3) -> tuple[list[bytes], bytes]:
    """Returns Anna's records and her consent, after hospital B has read the first record."""
    records = await harness.register(*[TEXT] * size)
    assert harness.general is not None
    consent = await harness.grant(standing=(harness.general,))
    assert await blocks_for(harness, records[0]) == 1
    return records, consent


async def blocks_for(harness: Harness, record: bytes, requester: Requester | None = None) -> int:
    """Reads `record` at hospital B, and returns how many blocks that took."""
    before = harness.height()
    (opened,) = await harness.b.reader.open(requester or harness.b.requester(), [record])
    assert opened.content == TEXT
    return harness.height() - before


def committer(harness: Harness) -> DeferredAccesses:
    return DeferredAccesses(harness.b.chain, harness.b.local_log)


async def committed(harness: Harness) -> list[AccessEntry]:
    """Commits hospital B's local log, and returns the entries of repeated reads on the chain."""
    await committer(harness).commit_all()
    return [each for each in on_chain(harness) if each.deferred]


def on_chain(harness: Harness) -> list[AccessEntry]:
    found = patient_queries.accesses_of(harness.solo.store.state, harness.anna.principal, 1_000)
    return [entry for _, entry in found]


def restart(harness: Harness) -> None:
    """Replaces hospital B's gateway without letting it write anything."""
    harness.b.local_log.close()
    harness.b = harness.hospital("hospital-b")


async def test_dozens_of_reads_become_one_entry(harness: Harness) -> None:
    records, _ = await chart(harness, 40)
    assert [await blocks_for(harness, each) for each in records] == [0] * 40
    before = harness.height()
    (entry,) = await committed(harness)
    assert harness.height() == before + 1
    assert (entry.records, entry.basis, entry.reads) == (tuple(sorted(records)), "consent", 40)
    state = harness.solo.store.state
    page = task_queries.staff_accesses(state, "hospital-b", 10)
    assert task_queries.access_counts(state, page, 0) == (
        task_queries.AccessCount("TREAT", "consent", False, 41, 1, 1),
    )


async def test_merged_entries_keep_every_record_and_the_order_of_the_log(harness: Harness) -> None:
    records, _ = await chart(harness, 130)
    own = await harness.put(TEXT, await harness.open_category(hospital=harness.b), harness.b)
    for part in (records[:100], records[100:]):
        await harness.b.reader.open(harness.b.requester(), part)
    harness.solo.is_ready = False
    await blocks_for(harness, own)
    harness.solo.is_ready = True
    await blocks_for(harness, records[0])
    entries = await committed(harness)
    assert sorted(len(each.records) for each in entries) == [1, 1, 30, 100]
    assert harness.b.local_log.problem is None
    assert patient_queries.local_log(harness.solo.store.state, "hospital-b").entries == 4


async def test_repeated_reads_are_gathered_before_they_are_committed(harness: Harness) -> None:
    records, _ = await chart(harness)
    await blocks_for(harness, records[1])
    await committer(harness).commit_all(GATHER_MS)
    assert len(on_chain(harness)) == 1
    harness.clock.now_s += GATHER_MS / 1_000 + 1
    await committer(harness).commit_all(GATHER_MS)
    assert len(on_chain(harness)) == 2


async def test_log_shrinks_although_reads_never_pause(harness: Harness) -> None:
    records, _ = await chart(harness)
    for each in records:
        await blocks_for(harness, each)
    log, path = harness.b.local_log, harness.b.directory / LOG_FILE
    lines, size = log.pending(EMPTY), path.stat().st_size
    await committer(harness)._commit(lines[:2])
    assert path.stat().st_size < size / 2
    restart(harness)
    assert sum(each.reads for each in await committed(harness)) == 3


async def test_repeated_reads_raise_no_alert(harness: Harness) -> None:
    records, _ = await chart(harness)
    await blocks_for(harness, records[1])
    state = harness.solo.store.state
    (line,) = harness.b.local_log.pending(patient_queries.local_log(state, "hospital-b"))
    assert subjects_of(line, harness.clock.now_ms, state) == ()


async def test_other_reads_wait_for_a_block(harness: Harness) -> None:
    records, _ = await chart(harness)
    key = await harness.open_category()
    harness.b.vault.store_write_keys(key)
    assert await blocks_for(harness, await harness.put(TEXT, key)) == 1
    assert await blocks_for(harness, records[0], harness.b.requester("HPAYMT")) == 1
    service = Requester(harness.b.chain.wallet.principal, "TREAT")
    assert await blocks_for(harness, records[0], service) == 1


async def test_repeated_reads_do_not_extend_the_five_minutes(harness: Harness) -> None:
    records, _ = await chart(harness)
    harness.clock.now_s += REPEAT_MS / 1_000 - 1
    assert await blocks_for(harness, records[0]) == 0
    harness.clock.now_s += 2
    assert await blocks_for(harness, records[0]) == 1
    harness.clock.now_s += 24 * 3_600
    assert len(await committed(harness)) == 1


@pytest.mark.threads
async def test_read_that_needs_another_key_is_logged_on_the_chain(harness: Harness) -> None:
    await chart(harness)
    assert harness.general is not None
    fresh = await harness.rotate(harness.general)
    record = await harness.put(TEXT, fresh)
    async with asyncio.TaskGroup() as tasks:
        before = harness.height()
        reading = tasks.create_task(blocks_for(harness, record))
        await async_until(lambda: harness.height() > before or reading.done())
        found = patient_queries.accesses_of(harness.solo.store.state, harness.anna.principal, 9)
        await harness.grant_key(next(at for at, it in found if record in it.records), fresh)
    assert await blocks_for(harness, record) == 0


async def revoke(harness: Harness, consent: bytes) -> None:
    await harness.revoke(consent)


async def deny(harness: Harness, _: bytes) -> None:
    builder = harness.builder(harness.anna)
    builder.grant_consent(harness.anna.principal, harness.b.clinician.principal, Provision("deny"))
    assert (await harness.finish(builder)).ok


async def erase(harness: Harness, _: bytes) -> None:
    case = new_case_id(harness.anna.principal, bytes(16), harness.anna.principal)
    assert (await harness.submit(harness.anna, ErasureRequest(case, None, ()))).ok
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    assert (await harness.submit(administrator, ErasureApprove(case))).ok


@pytest.mark.parametrize("end", [revoke, deny, erase])
async def test_next_read_is_denied_and_earlier_ones_reach_the_chain(
    harness: Harness, end: Callable[[Harness, bytes], Awaitable[None]]
) -> None:
    records, consent = await chart(harness)
    assert await blocks_for(harness, records[1]) == 0
    await end(harness, consent)
    with pytest.raises((Denied, Erased)):
        await blocks_for(harness, records[1])
    assert [each.records for each in await committed(harness)] == [(records[1],)]


async def test_unconfirmed_read_waits_for_a_block(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    confirm = AsyncMock(return_value=False)
    monkeypatch.setattr(harness.b.chain, "confirm_current", confirm)
    records, _ = await chart(harness)
    assert confirm.await_count == 0, "a first read must not wait for a round"
    assert await blocks_for(harness, records[1]) == 1
    assert confirm.await_count == 1


@pytest.mark.guarantee("G18")
@pytest.mark.parametrize("how", ["open", "open_version", "open_groups", "stream", "log_search"])
async def test_read_is_decided_after_the_confirmation(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    (record, *_), consent = await chart(harness)
    reader, requester, anna = harness.b.reader, harness.b.requester(), harness.anna.principal
    assert (await reader.log_search(requester, [anna]))[0]

    async def catch_up() -> bool:
        await revoke(harness, consent)
        return True

    monkeypatch.setattr(harness.b.chain, "confirm_current", catch_up)
    if how == "log_search":
        assert await reader.log_search(requester, [anna]) == (frozenset(), {})
        return
    arguments = {"open": ([record],), "open_groups": (anna,)}.get(how, (record, 1))
    with pytest.raises(Denied):
        await getattr(reader, how)(requester, *arguments)


async def test_killed_gateway_loses_no_read(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    records, _ = await chart(harness)
    assert await blocks_for(harness, records[1]) == 0
    restart(harness)
    # The gateway is killed again after the commit, before it can note that in its log.
    monkeypatch.setattr(harness.b.local_log, "committed", Mock(side_effect=OSError))
    with pytest.raises(OSError):
        await committed(harness)
    restart(harness)
    assert [each.records for each in await committed(harness)] == [(records[1],)]


async def test_full_log_makes_reads_wait_for_a_block(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_log, "REPEATED_LINES_MAX", 2)
    records, _ = await chart(harness)
    assert [await blocks_for(harness, each) for each in records] == [0, 0, 1]
    await committed(harness)
    assert await blocks_for(harness, records[0]) == 0


@pytest.mark.parametrize("kept", [0, 60, -1])
async def test_truncated_log_loses_nothing_while_the_gateway_runs(
    harness: Harness, kept: int
) -> None:
    records, _ = await chart(harness)
    await blocks_for(harness, records[1])
    path = harness.b.directory / LOG_FILE
    path.write_bytes(path.read_bytes()[:kept])
    await blocks_for(harness, records[2])
    with pytest.raises(LocalLogBroken):
        await committed(harness)
    assert {each for entry in on_chain(harness) for each in entry.records} == set(records)
    assert await blocks_for(harness, records[1]) == 1


@pytest.mark.parametrize("damage", ["truncated", "yesterday"])
async def test_damaged_log_is_detected_at_startup(
    harness: Harness, damage: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    records, _ = await chart(harness)
    await blocks_for(harness, records[2])
    folder, backup = harness.b.directory, tmp_path_factory.mktemp("backup")
    copies = [shutil.copy(each, backup) for each in folder.glob("local.*")]
    await blocks_for(harness, records[1])
    if damage == "truncated":
        shutil.copy(backup / LOG_FILE, folder)
    else:
        await committed(harness)
        for each in copies:
            shutil.copy(each, folder)
    restart(harness)
    assert harness.b.local_log.problem is not None
    assert [await blocks_for(harness, each) for each in records] == [1, 1, 1]


async def test_blocked_service_cannot_repeat_reads(harness: Harness) -> None:
    records, _ = await chart(harness)
    staff = harness.hospitals.staff["hospital-b"]
    builder = harness.builder(staff["administrator"])
    builder.rotate_keys(staff["service"].principal, SigningKey(b"n" * 32), None, 0)
    assert (await harness.finish(builder)).ok
    with pytest.raises(Unavailable):
        await blocks_for(harness, records[0])


async def test_reader_who_fills_the_table_of_recent_reads_evicts_only_their_own(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.records.recent_reads.RECENT_MAX", 8)
    restart(harness)
    records, _ = await chart(harness)
    keys = [await harness.open_category() for _ in range(4)]
    others = [await harness.put(TEXT, key) for key in keys]
    await harness.grant(standing=tuple(keys))
    await blocks_for(harness, records[0])
    greedy = Requester(harness.b.chain.wallet.principal, "TREAT")
    for record in others:
        await blocks_for(harness, record, greedy)
    assert await blocks_for(harness, others[0], greedy) == 1
    assert await blocks_for(harness, records[1]) == 0
