"""Tests the table of actions that block consumers failed to process."""

import asyncio

import pytest
from prometheus_client import generate_latest

from gateway.core import failures as module
from gateway.core import follower
from gateway.core.failures import FailurePosition, Failures
from gateway.core.follower import FollowedBlock
from ledger.schema.consent import ConsentGrant
from node.backend import Busy
from tests.gateway.following import Listener, failures_of, following
from tests.gateway.harness import Harness
from tests.support.waiting import async_until


async def loaded(harness: Harness) -> Failures:
    failures = failures_of(harness.a)
    await failures.load()
    return failures


async def test_failures_survive_a_restart_and_are_due_immediately(harness: Harness) -> None:
    place, timeless = FailurePosition("rotation", 7, 0, 3), FailurePosition("expiry", 8, None, None)
    failures = failures_of(harness.a)
    await failures.add(place, b"sender", "ValueError")
    await failures.add(place, b"sender", "ValueError")
    await failures.add(timeless, b"", "KeyError")
    due = failures.next("rotation")
    assert due is not None
    assert due[0] > asyncio.get_running_loop().time() + module.RETRY_S_MIN, "the delay doubles"
    harness.solo.registry.register(failures)
    assert b'medlock_gateway_failures_total{consumer="rotation"} 2.0' in generate_latest(
        harness.solo.registry
    )
    again = await loaded(harness)
    assert again.document() == {
        "count": 2,
        "first": [
            {
                "consumer": "rotation",
                "height": 7,
                "transaction": 0,
                "action": 3,
                "error": "ValueError",
                "attempts": 1,
            },
            {
                "consumer": "expiry",
                "height": 8,
                "transaction": None,
                "action": None,
                "error": "KeyError",
                "attempts": 1,
            },
        ],
    }
    assert again.next("rotation") == (0.0, place, b"sender")
    await again.remove(place, b"sender")
    assert again.next("rotation") is None
    assert len(await loaded(harness)) == 1


async def test_full_table_evicts_the_heaviest_senders_entries(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FAILURES_MAX", 8)
    failures = failures_of(harness.a)
    await failures.add(FailurePosition("grants", 1, 0, 0), b"quiet", "ValueError")
    for height in range(2, 30):
        await failures.add(FailurePosition("grants", height, 0, 0), b"loud", "ValueError")

    def heights(table: Failures) -> list[int]:
        return [each["height"] for each in table.document()["first"]]

    assert heights(failures) == [1, *range(23, 30)]
    assert heights(await loaded(harness)) == heights(failures), "the stored table matches"


async def test_busy_action_does_not_block_later_ones(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An example is a record whose attachment no node has."""
    monkeypatch.setattr(follower, "BUSY_S_MAX", 0.05)
    monkeypatch.setattr(module, "RETRY_S_MIN", 0.05)
    is_missing = True

    class Waiting(Listener):
        async def consume(self, block: FollowedBlock) -> None:
            if is_missing and any(isinstance(each.action, ConsentGrant) for each in block.actions):
                raise Busy("attachment.missing", "not on this node yet")
            await super().consume(block)

    await harness.register()
    listener = Waiting()
    async with following(harness, listener) as running:
        await harness.revoke(await harness.grant())
        await async_until(lambda: len(listener.seen) == 1)
        (shown,) = running._failures.document()["first"]
        assert shown["error"] == "Busy attachment.missing"
        is_missing = False
        await async_until(lambda: not len(running._failures))
    assert len(listener.seen) == 2


async def test_restarted_consumer_gets_a_failed_block_in_order(
    harness: Harness,
) -> None:
    """The record index moves its cursor to each block that it receives, so order matters."""
    await harness.register()
    await harness.grant()
    await harness.grant()
    listener, last = Listener(), harness.height()
    await failures_of(harness.a).add(
        FailurePosition(listener.name, last, 0, 0), b"sender", "ValueError"
    )
    async with following(harness, listener) as running:
        await async_until(
            lambda: running.heights()[listener.name] == last and not len(running._failures)
        )
    assert [each.height for each in listener.seen] == [last - 1, last]
