"""Measures how long a node keeps a caller waiting, in a unit that does not depend on the machine.

The delay of a request is the CPU time that the node uses, on behalf of anyone, between request and
response. It is counted in signature verifications; a typical core does 10,000 a second.
"""

from collections.abc import Awaitable
from statistics import median
from typing import Any, Final

import aiohttp

from client.api import Client
from tests.network.harness import Testnet
from tests.support.cpu_time import process_cpu_s, verification_s

AT: Final = "hospital-b"
DELAY_MAX: Final = 10_000
NOISE: Final = 2_000
"""The variation between commits that is not caused by the load under test."""


class Meter:
    """Measures delays at one running node."""

    def __init__(self, network: Testnet, node: str = AT) -> None:
        self._network = network
        self._pid = network.pid(node)
        self._unit_s = verification_s()

    async def delay(self, request: Awaitable[Any]) -> float:
        """Awaits `request` and returns its delay."""
        before_s = process_cpu_s(self._pid)
        await request
        return (process_cpu_s(self._pid) - before_s) / self._unit_s

    async def commit_delay(self, api: Client, count: int) -> float:
        """Commits `count` transactions through `api`, and returns their median delay."""

        async def commit(raw: bytes) -> None:
            assert (await api.submit(raw)).height is not None

        signed = [self._network.new_transaction().raw for _ in range(count)]
        return median([await self.delay(commit(raw)) for raw in signed])


async def health(network: Testnet, monitor: int) -> None:
    """Requests `/healthz` from an address that is used only by monitor number `monitor`."""
    connector = aiohttp.TCPConnector(local_addr=(f"127.9.0.{monitor + 1}", 0))
    async with aiohttp.ClientSession(connector=connector) as session:
        response = await session.get(network.base(AT) + "/healthz")
        assert response.status == 200
