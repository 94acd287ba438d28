"""Under a flood of connections, infrequent and authenticated clients keep their slots."""

import asyncio
from unittest.mock import Mock

import pytest

from node.api.server.connection_limits import RecentConnections
from tests.node.api.conftest import Node
from tests.support.waiting import async_until


def test_connections_are_counted_for_one_to_two_windows() -> None:
    recent = RecentConnections(10.0, 100)
    for now_s in (0.0, 9.0, 10.0):
        recent.add("a", now_s)
    assert (recent.of("a"), recent.of("b")) == (3, 0)
    recent.add("b", 20.0)
    assert recent.of("a") == 1
    recent.add("b", 30.0)
    assert recent.of("a") == 0


def test_memory_is_bounded_by_twice_the_party_limit() -> None:
    recent = RecentConnections(10.0, 100)
    for number in range(1_000):
        recent.add(str(number), 0.0)
    assert len(recent._now) + len(recent._before) <= 200


async def test_throttles_anonymous_clients_but_not_authenticated_ones(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.api.server.connection_limits.ANONYMOUS_REQUESTS_S", 20)
    limiter = node.runner._limiter
    waiting = asyncio.create_task(several(node, 100))
    await async_until(lambda: limiter._waiting, poll_s=0.001)
    waiting.cancel()  # A client that leaves while waiting must not block the others.
    scheduled = Mock(wraps=limiter._schedule_turn)
    monkeypatch.setattr(limiter, "_schedule_turn", scheduled)
    await several(node, 10)
    assert scheduled.called, "responses beyond the free ones wait for a timer"
    await node.token(node.cast.clinician)
    assert (await node.get("/v1/members", node.cast.clinician)).status == 200
    monkeypatch.setattr("node.api.server.connection_limits.ANONYMOUS_REQUESTS_S", 1 / 3_600)
    async with asyncio.timeout(60):  # A caller with a token does not wait an hour for their turn.
        for _ in range(10):
            assert (await node.get("/v1/members", node.cast.clinician)).status == 200


async def several(node: Node, count: int) -> None:
    for _ in range(count):
        assert (await node.get("/healthz")).status == 200
