"""Callers with a token, and health checks, are answered within a second whatever 5,000 connections
of callers without one do."""

import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median

import aiohttp
import pytest

from client.api import Api
from client.transport import Call
from tests.network.crowd import FORWARDED, STATES
from tests.network.reconfigured import reconfigured
from tests.network.world import Testnet

pytestmark = pytest.mark.network
AT = "hospital-b"
ANSWER_S_MAX = 1.0
PROXY = "127.8.0.1"
ROUNDS = 10
PAUSE_S = 0.2


@contextmanager
def crowd(base: str, *arguments: str) -> Iterator[None]:
    host, port = base.removeprefix("http://").split(":")
    command = [sys.executable, "-m", "tests.network.crowd", host, port, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == b"crowded\n"
            yield
        finally:
            process.kill()


async def health(network: Testnet, monitor: int) -> None:
    """Each of the monitors asks once, as it would within some seconds."""
    connector = aiohttp.TCPConnector(local_addr=(f"127.9.0.{monitor + 1}", 0))
    async with aiohttp.ClientSession(connector=connector) as session:
        answer = await session.get(network.base(AT) + "/healthz")
        assert answer.status == 200


async def newcomer(network: Testnet) -> None:
    """Signs in, however long it takes."""
    async with network.api(AT) as api:
        await api._transport.call(Call("GET", "/v1/status"))


async def call(api: Api) -> None:
    answer = await api._transport.call(Call("GET", "/v1/status"))
    assert answer.attempts == 1, "the connection was lost"


@pytest.mark.parametrize("state", STATES)
async def test_a_crowd_keeps_nobody_with_a_token_waiting(network: Testnet, state: str) -> None:
    """In the middle of ten: other tests may have the processor for a while, and nobody is refused
    meanwhile."""
    waited_s: dict[str, list[float]] = {"health": [], "caller": []}
    async with network.api(AT) as api:
        await call(api)
        with crowd(network.base(AT), state):
            await newcomer(network)
            for number in range(ROUNDS):
                for who, work in (("health", health(network, number)), ("caller", call(api))):
                    began_s = time.monotonic()
                    await work
                    waited_s[who].append(time.monotonic() - began_s)
                await asyncio.sleep(PAUSE_S)
    assert max(map(median, waited_s.values())) < ANSWER_S_MAX, waited_s


@pytest.mark.long
@pytest.mark.parametrize("state", FORWARDED)
async def test_nor_does_a_crowd_behind_the_same_proxy(whole: Testnet, state: str) -> None:
    """Each request comes on a new connection, from the same address as those of the crowd."""
    waited_s: dict[str, list[float]] = {"/healthz": [], "/v1/status": []}
    with reconfigured(whole, "api", f'trusted_proxies = ["{PROXY}"]'):
        async with whole.api(AT) as api:
            token = await api._transport._authorization(time.monotonic() + 10)
        connector = aiohttp.TCPConnector(local_addr=(PROXY, 0), force_close=True)
        async with aiohttp.ClientSession(whole.base(AT), connector=connector) as session:
            with crowd(whole.base(AT), state, PROXY):
                for number in range(ROUNDS):
                    caller = {"X-Forwarded-For": f"127.9.0.{number + 1}"}
                    for path, headers in (("/healthz", caller), ("/v1/status", caller | token)):
                        began_s = time.monotonic()
                        async with session.get(path, headers=headers) as answer:
                            assert answer.status == 200
                        waited_s[path].append(time.monotonic() - began_s)
                    await asyncio.sleep(PAUSE_S)
    assert max(map(median, waited_s.values())) < ANSWER_S_MAX, waited_s
