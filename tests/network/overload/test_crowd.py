"""Authenticated requests and health checks stay prompt despite 5,000 unauthenticated
connections."""

import asyncio
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median

import aiohttp
import pytest

from client.api import Client, connect
from client.transport import Request, RetryPolicy, Transport
from tests.network.delays import AT, DELAY_MAX, Meter, health
from tests.network.harness import Testnet
from tests.network.overload.crowd import FORWARDED, STATES, get, start_tls
from tests.network.reconfigured import reconfigured
from tests.support.certificates import certificate_for
from tests.support.randomness import rng
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.network, pytest.mark.long]
PROXY = "127.8.0.1"
ROUNDS = 10
KEEP_ALIVE_S = 2
PAUSE_S = 0.1
"""Spreads the samples over the crowd's cycle of connecting and being dropped."""


@asynccontextmanager
async def crowd(base: str, *arguments: str) -> AsyncIterator[None]:
    host, port = base.removeprefix("http://").split(":")
    command = [sys.executable, "-m", "tests.network.overload.crowd", host, port, *arguments]
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        assert await process.stdout.readline() == b"crowded\n"
        yield
    finally:
        process.kill()
        await process.communicate()


def assert_prompt(delays: list[float]) -> None:
    """Allows more for the worst request, which may arrive just as the whole crowd times out."""
    assert median(delays) < DELAY_MAX / 2, delays
    assert max(delays) < 3 * DELAY_MAX, delays


async def newcomer(network: Testnet) -> None:
    """Signs in as a new caller. The delay of this is not limited.

    The caller has its own address, because the node counts the harness's as part of the crowd.
    """
    wallet, address = network.wallet(AT), f"127.10.0.{rng.randint(1, 250)}"
    connector = aiohttp.TCPConnector(local_addr=(address, 0))
    async with aiohttp.ClientSession(connector=connector) as session:
        identity = (wallet.principal, wallet.signing_key)
        transport = Transport(
            network.base(AT), session, identity, RetryPolicy(TIMEOUT_S, TIMEOUT_S)
        )
        await transport.call(Request("GET", "/v1/status"))


async def call(api: Client) -> None:
    response = await api._transport.call(Request("GET", "/v1/status"))
    assert response.attempts == 1, "the connection was lost"


@pytest.mark.parametrize("state", STATES)
async def test_a_crowd_does_not_delay_authenticated_callers(network: Testnet, state: str) -> None:
    meter, delays = Meter(network), []
    async with network.api(AT) as api, AsyncExitStack() as stack:
        await call(api)

        async def arrive() -> None:
            await stack.enter_async_context(crowd(network.base(AT), state))
            await newcomer(network)

        # On a busy machine, the arrivals take so long that an idle connection would be closed.
        arriving = asyncio.create_task(arrive())
        stack.callback(arriving.cancel)
        while not (await asyncio.wait([arriving], timeout=KEEP_ALIVE_S))[0]:
            await call(api)
        await arriving
        for number in range(ROUNDS):
            delays.append(await meter.delay(health(network, number)))
            delays.append(await meter.delay(call(api)))
            await asyncio.sleep(PAUSE_S)
    assert_prompt(delays)


async def forward(base: str, request: bytes, caller: str, context: ssl.SSLContext | None) -> None:
    """Sends a request as a proxy does: on a new connection and without retrying."""
    host, port = base.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(host, port, local_addr=(PROXY, 0))
    try:
        if context is not None:
            await start_tls(writer, caller, context)
        writer.write(request)
        assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    finally:
        writer.transport.abort()


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("state", FORWARDED)
async def test_a_crowd_behind_the_same_proxy_does_not_delay_authenticated_callers(
    faulty_network: Testnet, tmp_path: Path, state: str, scheme: str
) -> None:
    """Each request uses a new connection from the same address as the crowd's."""
    settings, arguments, context = f'trusted_proxies = ["{PROXY}"]', [state, PROXY], None
    if scheme == "https":
        files = certificate_for(tmp_path, "127.0.0.1")
        settings += f'\ntls_certificate = "{files.certificate}"\ntls_key = "{files.key}"'
        arguments.append(str(files.certificate))
        context = ssl.create_default_context(cafile=files.certificate)
    base, wallet = faulty_network.base(AT), faulty_network.wallet(AT)
    with reconfigured(faulty_network, "api", settings):
        identity = (wallet.principal, wallet.signing_key)
        async with connect(base.replace("http", scheme), identity, tls=context) as api:
            token = await api._transport.token()
        authorization = f"Authorization: Bearer {token.text}\r\n"
        meter, delays = Meter(faulty_network), []
        async with crowd(base, *arguments):
            for number in range(ROUNDS):
                caller = f"127.9.0.{number + 1}"
                for path, more in (("/healthz", ""), ("/v1/status", authorization)):
                    request = get(path, f"X-Forwarded-For: {caller}\r\n{more}".encode())
                    delays.append(await meter.delay(forward(base, request, caller, context)))
                await asyncio.sleep(PAUSE_S)
    assert_prompt(delays)
