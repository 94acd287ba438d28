"""Serves a gateway over in-memory HTTP, on one of four simulated validators in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock, patch

import aiohttp
from aiohttp import web
from msgspec.structs import replace

from gateway.plugin import extension_of
from gateway.settings import GatewaySettings
from node.api.server.app import make_app
from simulator import consortium
from simulator.simulation import Simulation
from tests.gateway.harness import Hospitals, open_gateway
from tests.gateway.http.harness import Hospital

URL = "http://127.0.0.1"


class _Staff(Hospitals):
    names = ("hospital-a",)

    def _staff(self, member: str) -> Any:
        return super()._staff("a")


class _Pipe(asyncio.Transport):
    """One direction of a connection, which delivers to the protocol `peer`."""

    def __init__(self, peer: Any) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 80)})
        self._peer, self._loop, self._is_closed = peer, asyncio.get_running_loop(), False
        self.pause_reading = self.resume_reading = lambda: None
        self.abort = self.close

    def write(self, data: Any) -> None:
        self._loop.call_soon(self._peer.data_received, bytes(data))

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._loop.call_soon(self._peer.connection_lost, None)


class _Connection(web.RequestHandler):
    """A connection without the listener's limits, which need a socket."""

    slot = MagicMock(throttle=AsyncMock())


class _Connector(aiohttp.BaseConnector):
    def __init__(self, server: Any) -> None:
        super().__init__(force_close=True)
        self._server = server

    async def _create_connection(self, *_: Any) -> Any:
        client, server = self._factory(), _Connection(self._server, loop=self._loop)
        client.connection_made(_Pipe(server))
        server.connection_made(_Pipe(client))
        return client


def simulate(path: Path, test: Callable[[Simulation, Hospital], Awaitable[None]]) -> None:
    """Runs `test` with the gateway of the member `a`, whose files are in `path`."""
    hospitals, plain = _Staff(), consortium._genesis
    (card,), (staff,) = hospitals.genesis.members, hospitals.staff.values()

    def genesis(*arguments: Any) -> Any:
        first, *others = (base := plain(*arguments)).members
        return replace(base, members=(replace(card, id="a", node=first.node), *others))

    async def run() -> None:
        machine = simulation.machines["a"]
        backend, clock = machine.process.backend, lambda: machine.clock.wall_ms() / 1_000
        workers = SimpleNamespace(run_in_turn=backend.in_thread, close=lambda: None)
        with patch("gateway.core.fair_executor.ThreadWorkers", lambda *_, **__: workers):
            settings = GatewaySettings(None, ("urn:hospital-a",))
            gateway = open_gateway(path, staff["service"], backend, machine.clock, settings)
        app = make_app(
            backend, development=False, public_url=URL, clock=clock, extension=extension_of(gateway)
        )
        runner = web.AppRunner(app, shutdown_timeout=1)
        await runner.setup()
        async with aiohttp.ClientSession(connector=_Connector(runner.server)) as session:
            node, port = SimpleNamespace(clock=clock), SimpleNamespace(url=URL)
            site = Hospital("a", node, gateway, port, session, staff)
            site.following = asyncio.create_task(gateway.run())
            try:
                await test(simulation, site)
            finally:
                await runner.cleanup()
                await site.stop()

    with (
        patch.object(consortium, "_genesis", genesis),
        Simulation(invariants=(), real_signatures=True) as simulation,
    ):
        simulation.start()
        simulation.advance(2)
        task = simulation.loop.create_task(run())
        simulation.until(task.done, 900)
        task.result()
