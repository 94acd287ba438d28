"""Tests that the follower delivers every committed block once and in order."""

import asyncio
from dataclasses import dataclass
from unittest.mock import Mock

import pytest

from chain.genesis import Parameters
from gateway.core import follower as module
from gateway.core.chain import NoQuorum
from gateway.core.follower import FollowedBlock, Follower
from ledger.actions import ACTION, kind_of
from ledger.prepare import prepare
from ledger.schema.consent import AccessLog, ConsentGrant, ConsentRevoke
from ledger.schema.identity import PatientRegister
from ledger.schema.record import RecordPut, RecordRetract
from node.backend import Busy
from node.blocks.mempool import Entry
from tests.gateway.following import Listener, failures_of, following, log
from tests.gateway.harness import Harness
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


def test_action_type_is_read_from_its_tag() -> None:
    assert kind_of(ACTION.encode(ConsentRevoke(bytes(48)))) is ConsentRevoke
    assert kind_of(ACTION.encode(RecordRetract(bytes(32), 2))) is RecordRetract
    for raw in (b"", b"\x01", b"\x01\x92", b"\x01\x92\xa3xyz", b"\x01\x92\x01"):
        assert kind_of(raw) is None


async def test_consumers_get_only_successful_actions_of_subscribed_types(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    builder = harness.builder(harness.b.chain.wallet)
    builder.add(ConsentRevoke(consent))
    built = harness.sign(builder)
    rejected = Entry(
        prepare(built.raw, Parameters(rules_version=3)),
        harness.b.chain.wallet.signing_key.public,
        0.0,
        "test",
    )
    harness.solo._pool[rejected.id] = rejected
    harness.solo.commit()
    consents, accesses = Listener(), Listener("other", frozenset({AccessLog}))
    async with following(harness, consents, accesses) as follower:
        await log(harness, harness.b, consent, records=[record])
        await harness.revoke(consent)
        await async_until(lambda: set(follower.heights().values()) == {harness.height()})
    assert consents.kinds_seen == [ConsentGrant, ConsentRevoke], (
        "the rejected revocation is not delivered"
    )
    assert accesses.kinds_seen == [AccessLog]
    header = harness.solo.store.header(accesses.seen[0].height)
    assert header is not None
    assert accesses.seen[0].timestamp_ms == header.timestamp_ms
    assert accesses.seen[0].actions[0].sender == harness.b.chain.wallet.principal


async def test_cursor_is_saved_on_shutdown_and_no_block_repeats(
    harness: Harness,
) -> None:
    await harness.register(TEXT)
    listener = Listener()
    async with following(harness, listener) as follower:
        consent = await harness.grant()
        await async_until(lambda: follower.heights()["listener"] == harness.height())
    assert harness.a.vault.cursor("listener") == harness.height()
    late = Listener("late")
    async with following(harness, listener, late) as follower:
        await harness.revoke(consent)
        await async_until(lambda: set(follower.heights().values()) == {harness.height()})
    assert [each.height for each in listener.seen] == [each.height for each in late.seen]


async def test_cursors_are_checkpointed_while_idle(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_BLOCKS", 3)
    await harness.register()
    async with following(harness, Listener("idle", frozenset({PatientRegister}))):
        for _ in range(4):
            await harness.put(TEXT)
        await async_until(lambda: harness.a.vault.cursor("idle") >= 3)


async def test_nothing_is_delivered_until_the_node_has_caught_up(harness: Harness) -> None:
    await harness.register()
    await harness.grant()
    listener = Listener()
    harness.solo.is_ready = False
    can_commit = harness.a.chain.can_commit = Mock(wraps=harness.solo.can_commit)
    async with following(harness, listener) as follower:
        await async_until(lambda: can_commit.call_count > 4)
        assert follower.heights() == {"listener": 0}
        harness.solo.is_ready = True
        await async_until(lambda: len(listener.seen) == 1)


async def test_slow_consumer_delays_only_itself(harness: Harness) -> None:
    await harness.register()
    slow, quick = Listener("slow", held=asyncio.Event()), Listener("quick")
    async with following(harness, slow, quick) as follower:
        before = harness.height()
        await harness.revoke(await harness.grant())
        await async_until(lambda: follower.heights()["quick"] == harness.height())
        assert follower.heights()["slow"] <= before
        assert slow.held is not None
        slow.held.set()
        await async_until(lambda: follower.heights()["slow"] == harness.height())
    assert slow.kinds_seen == quick.kinds_seen == [ConsentGrant, ConsentRevoke]


async def test_temporary_errors_are_retried_in_order(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_S_MIN", 0.001)
    await harness.register()
    errors = [NoQuorum(submitted=True), Busy("mempool.full", "full")] * 3
    listener = Listener(errors=list(errors))
    async with following(harness, listener):
        await harness.revoke(await harness.grant())
        await async_until(lambda: len(listener.seen) == 2)
    assert listener.kinds_seen == [ConsentGrant, ConsentRevoke]


async def test_machine_fault_stops_the_follower_without_advancing_the_cursor(
    harness: Harness,
) -> None:
    await harness.register()
    await harness.grant()
    listener = Listener(errors=[OSError("disk")])
    with pytest.raises(BaseExceptionGroup):
        await Follower(harness.a.chain, harness.a.vault, [listener], failures_of(harness.a)).run()
    assert harness.a.vault.cursor("listener") < harness.height()


async def test_queue_is_bounded(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUEUED_BLOCKS_MAX", 2)
    await harness.register()
    listener = Listener("slow", frozenset({RecordPut}), held=asyncio.Event())
    async with following(harness, listener) as follower:
        for _ in range(6):
            await harness.put(TEXT)
        state = follower._states[0]
        await async_until(state.queue.full)
        await async_until(lambda: vars(state.queue)["_putters"], "the follower to block")
        assert state.queue.qsize() == 2
        assert listener.held is not None
        listener.held.set()
        await async_until(lambda: len(listener.seen) == 6)


async def test_irrelevant_block_is_not_decoded(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.register(TEXT)
    height = harness.height()
    monkeypatch.setattr(module, "BLOCK", None)
    listener = Listener()
    async with following(harness, listener) as follower:
        await async_until(lambda: follower.heights()["listener"] == height)
    assert listener.seen == []


async def test_lagging_follower_skips_nothing(harness: Harness) -> None:
    await harness.register()
    listener = Listener()
    async with following(harness, listener, lag_s=0.001):
        await harness.revoke(await harness.grant())
        await async_until(lambda: len(listener.seen) == 2)
    assert listener.kinds_seen == [ConsentGrant, ConsentRevoke]


async def test_waiting_request_ends_the_pause(harness: Harness) -> None:
    await harness.register()
    listener = Listener()
    async with following(harness, listener, lag_s=3_600) as follower:
        await harness.grant()
        await async_until(lambda: follower._states[0].busy)
        assert listener.seen == []
        follower.expedite(harness.height())
        await async_until(lambda: len(listener.seen) == 1)


@dataclass
class BatchListener(Listener):
    batch_actions: int = 2


@pytest.mark.parametrize(("errors", "sizes"), [([], [2, 1]), ([ValueError()], [1, 1, 1])])
@pytest.mark.threads
async def test_queued_blocks_are_batched_and_split_on_failure(
    harness: Harness, errors: list[Exception], sizes: list[int]
) -> None:
    await harness.register(TEXT)
    heights = []
    for _ in range(3):
        await harness.grant()
        heights.append(harness.height())
    listener = BatchListener(errors=list(errors))
    follower = Follower(harness.a.chain, harness.a.vault, [listener], failures_of(harness.a))
    (state,) = follower._states
    for height in heights:
        state.queue.put_nowait(follower._blocks.read(height))
    serving = asyncio.create_task(follower._serve(state))
    await async_until(lambda: state.done == heights[-1])
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
    assert [len(each.actions) for each in listener.seen] == sizes
    assert listener.seen[0].height == heights[0], "a cursor must not pass unprocessed blocks"


async def test_busy_consumer_keeps_reporting_its_last_height(harness: Harness) -> None:
    """Requests wait for that height, so it must not drop."""
    await harness.register(TEXT)
    listener, before = Listener(held=asyncio.Event()), harness.height()
    async with following(harness, listener) as follower:
        await harness.grant()
        await async_until(lambda: follower._states[0].busy)
        assert follower.heights() == {"listener": before}


async def test_consumer_is_asked_only_about_its_own_kinds_of_action(harness: Harness) -> None:
    asked: list[list[type]] = []

    class Curious(Listener):
        def wants(self, block: FollowedBlock) -> bool:
            asked.append([type(each.action) for each in block.actions])
            return False

    curious = Curious("curious", frozenset({PatientRegister}))
    async with following(harness, curious, Listener("other", frozenset({RecordPut}))) as follower:
        await harness.register(TEXT)
        await harness.put(TEXT)
        await async_until(lambda: set(follower.heights().values()) == {harness.height()})
    assert asked == [[PatientRegister]]


async def test_request_for_an_unrelated_block_does_not_wait_for_a_later_one(
    harness: Harness,
) -> None:
    await harness.register()
    listener = Listener(held=(held := asyncio.Event()))
    async with following(harness, listener, lag_s=3_600) as follower:
        consent = await harness.grant()
        await harness.put(TEXT)
        follower.expedite(needed := harness.height())
        await harness.revoke(consent)
        await async_until(lambda: follower._states[0].offered == harness.height())
        held.set()
        await async_until(lambda: follower.heights() == {"listener": needed})


async def test_rebuilding_consumer_does_not_hold_up_the_others(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Stuck(Listener):
        async def consume(self, _block: object) -> None:
            await asyncio.Event().wait()

    monkeypatch.setattr("gateway.core.follower.QUEUED_BLOCKS_MAX", 1)
    await harness.register()
    for _ in range(3):
        await harness.grant()
    current, rebuilding = Listener(), Stuck()
    rebuilding.name = "rebuilding"
    harness.a.vault.advance(current.name, harness.height())
    async with following(harness, current, rebuilding):
        await harness.grant()
        await async_until(lambda: len(current.seen) == 1)
