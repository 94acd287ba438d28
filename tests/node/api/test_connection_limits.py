"""Who keeps a slot at a crowded port: who connects seldom, and who has shown a token."""

import asyncio

import pytest

from node.api.server.connection_limits import RecentConnections
from tests.node.api.conftest import Node


def test_connections_are_counted_for_one_to_two_windows() -> None:
    recent = RecentConnections(10.0, 100)
    for now_s in (0.0, 9.0, 10.0):
        recent.add("a", now_s)
    assert (recent.of("a"), recent.of("b")) == (3, 0)
    recent.add("b", 20.0)
    assert recent.of("a") == 1
    recent.add("b", 30.0)
    assert recent.of("a") == 0


def test_many_parties_cost_no_more_memory_than_twice_the_limit() -> None:
    recent = RecentConnections(10.0, 100)
    for number in range(1_000):
        recent.add(str(number), 0.0)
    assert len(recent._now) + len(recent._before) <= 200


async def test_strangers_who_ask_without_a_pause_take_turns(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.api.server.connection_limits.ANONYMOUS_REQUESTS_S", 20)
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    waiting = asyncio.create_task(several(node, 100))
    await asyncio.sleep(0.2)
    waiting.cancel()  # whoever leaves while it waits keeps nobody from their turn
    await several(node, 10)
    assert loop.time() - began_s > 0.5
    await node.token(node.cast.clinician)
    assert (await node.get("/v1/members", node.cast.clinician)).status == 200
    monkeypatch.setattr("node.api.server.connection_limits.ANONYMOUS_REQUESTS_S", 1 / 3_600)
    async with asyncio.timeout(60):  # A caller with a token does not wait an hour for their turn.
        for _ in range(10):
            assert (await node.get("/v1/members", node.cast.clinician)).status == 200


async def several(node: Node, count: int) -> None:
    for _ in range(count):
        assert (await node.get("/healthz")).status == 200
