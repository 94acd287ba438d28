"""Tests that no block can stop a gateway, and that only the failing action is deferred."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import get_args

import pytest
from msgspec.structs import replace

from client.wallets.wallet import card, new_wallet
from gateway.core import failures
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.gateway import Gateway
from ledger import queries
from ledger.actions import Action
from ledger.schema.consent import ConsentRevoke
from node import containment
from node.api.routes.events import _events_of, _Subscription
from storage.errors import StoreProblem
from tests.gateway.following import epochs, log, running, settled
from tests.gateway.harness import Harness
from tests.gateway.unusual_blocks import arbitrary_values, injected, set_encryption_key
from tests.support.encryption import hybrid_key
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'
UNUSABLE = hybrid_key(bytes(32))


class Damaged(StoreProblem):
    """A stand-in for any storage fault."""

    def __init__(self) -> None:
        Exception.__init__(self)


def consumers_of(gateway: Gateway) -> list[BlockConsumer]:
    """Returns all block consumers of `gateway`, so that new ones are tested automatically."""
    return [state.consumer for each in gateway.followers.running for state in each._states]


async def test_each_consumer_defers_a_failed_action_and_retries_it(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "RETRY_S_MIN", 0.05)
    monkeypatch.setattr(failures, "STATUS_FAILURES_MAX", failures.FAILURES_MAX)
    await harness.register()
    broken = True
    processed: dict[str, set[tuple[int, int]]] = {}

    def failing(consumer: BlockConsumer) -> Callable[[FollowedBlock], Awaitable[None]]:
        async def consume(block: FollowedBlock) -> None:
            places = {(block.height, each.transaction) for each in block.actions}
            if broken and (not consumer.kinds or (block.height, 0) in places):
                raise ValueError("a defect")
            processed[consumer.name] |= places

        return consume

    async with running(harness) as gateway:
        await settled(harness, gateway)
        consumers = consumers_of(gateway)
        assert {"grants", "rotation", "expiry", "erasure", "records", "events"} <= {
            each.name for each in consumers
        }
        heights = {}
        for consumer in consumers:
            processed[consumer.name] = set()
            monkeypatch.setattr(consumer, "consume", failing(consumer))
            monkeypatch.setattr(consumer, "wants", lambda _: True)
        for consumer in consumers:
            kind = min(consumer.kinds, key=lambda each: each.__name__, default=ConsentRevoke)
            with injected(harness, *arbitrary_values(kind, 3)):  # type: ignore[arg-type]
                heights[consumer.name] = harness.solo.commit()
        await settled(harness, gateway)
        waiting = {
            (each["consumer"], each["height"], each["transaction"], each["action"], each["error"])
            for each in gateway.failures.document()["first"]
        }
        for consumer in consumers:
            name, height = consumer.name, heights[consumer.name]
            place = (0, 0) if consumer.kinds else (None, None)
            assert (name, height, *place, "ValueError") in waiting
            if consumer.kinds:
                assert {(height, 1), (height, 2)} <= processed[name], (
                    "the other actions are processed"
                )
                assert (height, 0) not in processed[name]
        broken = False
        await async_until(lambda: not gateway.failures.document()["count"])
        for consumer in consumers:
            if consumer.kinds:
                assert (heights[consumer.name], 0) in processed[consumer.name]


@pytest.mark.slow
async def test_no_decodable_action_stops_or_stalls_a_gateway(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    async with running(harness) as gateway:
        for kind in get_args(Action):
            with injected(harness, *arbitrary_values(kind, 6)):
                await log(harness, harness.b, consent, records=[record])
        await settled(harness, gateway)
        assert epochs(harness) == [0], "valid actions in the same blocks are processed"
        assert len(gateway.failures)
    async with running(harness) as gateway:
        await settled(harness, gateway)


@pytest.mark.slow
async def test_no_decodable_action_ends_an_event_stream(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    everything = _Subscription(b"", patients=True, goods=True, now_ms=lambda tip: tip.timestamp_ms)
    for kind in get_args(Action):
        with injected(harness, *arbitrary_values(kind, 6)):
            access = await log(harness, harness.b, consent, records=[record])
        events = b"".join(_events_of(harness.solo.store, harness.height(), 0, everything, {}))
        assert events.count(b"event: transaction\n") == 7
        assert access.hex().encode() in events, (
            "a valid action in the same block still raises its alert"
        )


async def test_unusable_key_affects_only_its_owner(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "RETRY_S_MIN", 0.05)
    await harness.register(TEXT)
    anna = harness.anna
    builder = harness.a.chain.builder()
    bert = new_wallet("patient", None, harness.hospitals.random)
    key = builder.register_patient(card(bert), bert.signing_key, harness.a.chain.recipient)
    assert (await harness.finish(builder)).ok
    assert harness.general is not None
    names = {anna.principal: harness.general.name, bert.principal: key.name}

    def epoch(patient: bytes) -> int:
        name = names[patient]
        entry = queries.category(harness.solo.store.state, name.owner, name.category, name.author)
        assert entry is not None
        return entry.epoch

    usable = anna.encryption_keys[0].public
    set_encryption_key(harness.solo, anna.principal, UNUSABLE)
    async with running(harness) as gateway:
        for patient in (anna, bert):
            harness.anna = patient
            await harness.revoke(await harness.grant())
        await async_until(lambda: (epoch(anna.principal), epoch(bert.principal)) == (1, 1))
        await async_until(lambda: len(gateway.failures) > 0)
        shown = gateway.document()["failures"]["first"][0]
        assert [each.code for each in gateway.warnings()] == ["gateway.failures"]
        assert (shown["consumer"], shown["error"]) == (
            "rotation",
            "InvalidMessage key.invalid_point",
        )
        assert anna.principal.hex() not in str(gateway.document())
    async with running(harness) as gateway:
        await async_until(lambda: len(gateway.failures) > 0)  # The failure survives the restart.
        set_encryption_key(harness.solo, anna.principal, usable)
        await async_until(lambda: not len(gateway.failures))
        assert epoch(anna.principal) == 2
        sealed_to = harness.a.keyring.recipients(replace(names[anna.principal], epoch=2))
        assert sealed_to is not None
        assert anna.principal in sealed_to


@pytest.mark.parametrize("fault", [OSError(28, "disk full"), Damaged()])
def test_machine_faults_are_not_contained(fault: Exception) -> None:
    async def work(_: object) -> None:
        raise fault

    with pytest.raises(type(fault)):
        asyncio.run(containment.failing(work, [1, 2]))
