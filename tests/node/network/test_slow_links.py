"""In virtual time, a transfer lasts as long as it makes progress, and no longer."""

import asyncio
from collections.abc import Coroutine
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import BaseConnector, ClientSession, ClientTimeout, WSMsgType

from client.errors import ApiError
from client.transport import Request, Transport
from node.network.requests import Requests
from p2p.connection import Connection
from p2p.limits import Limits
from p2p.mesh import Channel
from p2p.wire import BlockRange, BlockRequest, Kind
from simulator.runtime.loop import VirtualLoop
from simulator.simulation import Simulation

SIZE = 2_000_000


def run(work: Coroutine[Any, Any, Any]) -> tuple[Any, float]:
    """Returns the result of `work`, and the virtual seconds that it took."""
    loop = VirtualLoop()
    task = loop.create_task(work)
    assert loop.run_until(10**10, task.done)
    loop.close()
    return task.result(), loop.time()


async def message(rate: int, carried: int) -> bool:
    now_s, received = asyncio.get_running_loop().time, []

    def end(incoming: asyncio.Queue[bytes], outgoing: asyncio.Queue[bytes]) -> Connection:
        async def receive() -> Any:
            raw = await incoming.get()
            await asyncio.sleep(len(raw) / rate if made.bytes_in + len(raw) < carried else 1e6)
            return SimpleNamespace(type=WSMsgType.BINARY, data=raw)

        made = Connection(
            SimpleNamespace(receive=receive, send_bytes=outgoing.put, close=AsyncMock()),
            member="a",
            channel=Channel.BULK,
            dialer="a",
            instance=b"",
            version=2,
            address="",
            limits=Limits(),
            clock=now_s,
            wall_ms=lambda: 0,
            frame=lambda *frame: received.append(frame[2]),
        )
        return made

    there, back = asyncio.Queue(), asyncio.Queue()
    ends = end(back, there), end(there, back)
    serving = asyncio.gather(*(each.serve() for each in ends))
    ends[0].send((32, bytes(SIZE)), droppable=False)
    while not received and not any(each.ended for each in ends):
        await asyncio.sleep(0.5)
        for each in ends:
            each.tick()
    for each in ends:
        each.close("done")
    await serving
    return received == [bytes(SIZE)]


async def response(rate: int, carried: int, size: int = SIZE) -> bool:
    loop = asyncio.get_running_loop()
    requests = Requests(Mock(part_bytes=lambda _: min(int(rate * loop.time()), carried)))
    if carried >= size:
        loop.call_later(size / rate, requests.on_response, "a", BlockRange(1, ()))
    return await requests.ask("a", BlockRequest(1, 1, 1)) is not None


async def upload(rate: int, carried: int) -> bool:
    loop, sent = asyncio.get_running_loop(), 0

    class Connector(BaseConnector):
        async def _create_connection(self, *_: Any) -> Any:
            def write(data: bytes) -> None:
                nonlocal sent
                sent += len(data)
                if sent > SIZE:
                    loop.call_soon(client.data_received, b"HTTP/1.1 204 No Content\r\n\r\n")
                elif len(data) > 1_000:
                    client.pause_writing()
                    loop.call_later(
                        len(data) / rate if sent < carried else 1e6, client.resume_writing
                    )

            client = self._factory()
            link = Mock(write=write, is_closing=lambda: False, get_extra_info=lambda *_: None)
            link.writelines = lambda pieces: write(b"".join(pieces))
            client.connection_made(link)
            return client

    connector = Connector(force_close=True)
    async with ClientSession(connector=connector, timeout=ClientTimeout()) as session:
        try:
            await Transport("http://localhost", session).call(
                Request("PUT", "/", body=bytes(SIZE), once=True)
            )
        except ApiError as error:
            cause = error.cause
        else:
            return True
    assert cause.startswith("the upload stalled")
    return False


@pytest.mark.parametrize("transfer", [message, response, upload])
def test_slow_transfer_completes(transfer: Any) -> None:
    assert run(transfer(4_000, 2 * SIZE))[0]


@pytest.mark.parametrize("transfer", [message, response, upload])
@pytest.mark.parametrize(
    ("rate", "carried", "within_s"), [(1_700, 2 * SIZE, 120), (10**6, SIZE // 2, 32)]
)
def test_trickle_or_stall_ends(transfer: Any, rate: int, carried: int, within_s: int) -> None:
    is_done, took_s = run(transfer(rate, carried))
    assert not is_done
    assert took_s < within_s


def test_other_messages_do_not_keep_a_request_open_forever() -> None:
    assert run(response(10**6, 10**12, size=10**9)) == (False, 20)


@pytest.mark.parametrize("has_trickler", [False, True])
def test_node_catches_up_over_a_slow_link(has_trickler: bool) -> None:
    with Simulation(4, invariants=()) as simulation:
        simulation.start("a", "b", "c")
        simulation.advance(2)
        for _ in range(4):
            for _ in range(10):
                simulation.submit("a")
            simulation.advance(2)
        simulation.network.conditions.link_ms_per_mb = 200_000
        if has_trickler:
            real = simulation.network.part_bytes
            simulation.network.part_bytes = lambda target, member: (
                int(3_000 * simulation.now_s) if member == "c" else real(target, member)
            )
            simulation.drop(lambda it, _: it.source == "c" and it.kind == Kind.BLOCK_RANGE)
        simulation.start("d")
        first, late = (simulation.machines[name].process.node for name in "ad")
        simulation.until(lambda: late.sync.active, 60)
        simulation.until(lambda: not late.sync.active, 60)
        assert late.engine.replica.height == first.engine.replica.height
