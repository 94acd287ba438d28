"""Tests the limit on requests that peers have not responded to."""

import asyncio
from unittest.mock import Mock

from node.network.requests import OUTSTANDING_MAX, Requests
from p2p.wire import BlockRequest


async def test_silent_peer_holds_a_limited_number_of_requests_until_it_disconnects() -> None:
    mesh = Mock(part_bytes=lambda _: 0)
    requests = Requests(mesh)
    wanted = [BlockRequest(requests.number(), 1, 1) for _ in range(OUTSTANDING_MAX + 1)]
    responses = asyncio.gather(*(requests.ask("a", each) for each in wanted))
    await asyncio.sleep(0)
    assert len(requests) == mesh.send.call_count == OUTSTANDING_MAX
    requests.on_disconnect("a")
    assert (set(await responses), len(requests)) == ({None}, 0)
