"""An authenticated caller that uses its full share of any resource does not block other callers."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256
from statistics import median

import aiohttp
import pytest

from client.api import Client
from tests.network.delays import DELAY_MAX, NOISE, Meter
from tests.network.gateways import Gateways
from tests.network.harness import Testnet
from tests.network.overload.producers import PATIENTS, PRODUCERS, Callers, Table, gets_health
from tests.support import zygote
from tests.support.campaign import rounds
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
AT, GREEDY, HONEST = "hospital-b", "hospital-b-administrator", "hospital-b"
UPLOADS, UPLOAD_BYTES = 250, 4 << 20
STREAMS = 8
COMMITS = 5
ROUNDS = 5
FILL_S = 300.0
"""The timeout for filling a table, which can take tens of thousands of requests."""
SAMPLE_S = 0.1
"""The interval between samples of a table: long enough for an active producer to add to it."""
FULL = 0.9
"""The fraction of a share that counts as full, because the next entry may not fit."""
SHARES = {
    "HTTP requests": 0.1,
    "request bodies": 0.2,
    "uploads": 0.2,
    "event streams": 0.1,
    "connections with a token": 0.4,
}
"""The minimum usage of each shared table while the greedy caller is active."""
SMALLER_TABLES = """
import node.api.auth.assertions, node.api.auth.tokens, node.api.server.calls
node.api.auth.tokens.TOKENS_MAX = node.api.server.calls.TOKENS_MAX = 256
node.api.auth.assertions.JTI_MAX = 2_048
"""
"""Only a campaign takes the time for the 32,768 sign-ins that fill the real tables."""
LOWER_LIMITS = f"""
import gateway.repository.patient_searches, gateway.records.access_log, gateway.records.local_log
gateway.repository.patient_searches.WAITING_MAX = {2 * PATIENTS}
gateway.records.access_log.WAITING_MAX = {2 * PATIENTS}
gateway.records.local_log.FILE_BYTES_MAX = 4 << 20
gateway.records.local_log.REPEATED_LINES_MAX = 0
"""
"""Lowers limits in each node at startup. The default share of accesses fills only on a machine
that searches faster than it commits, and that of the local log takes minutes to fill.
Repeated reads must wait for a block, or they would not use the share of accesses."""


async def begin_upload(session: aiohttp.ClientSession, base: str, token: str, number: int) -> None:
    """Announces a large upload, sends one byte and stalls forever."""

    async def body() -> AsyncIterator[bytes]:
        yield b"x"
        await asyncio.Event().wait()

    headers = {
        "Authorization": token,
        "Content-Type": "application/octet-stream",
        "Content-Length": str(UPLOAD_BYTES),
    }
    url = f"{base}/v1/attachments/{sha256(b'%d' % number).hexdigest()}"
    async with session.put(url, data=body(), headers=headers) as response:
        await response.read()


async def listen(session: aiohttp.ClientSession, base: str, token: str) -> None:
    async with session.get(f"{base}/v1/events", headers={"Authorization": token}) as response:
        await response.read()


@asynccontextmanager
async def greedy_caller(network: Testnet) -> AsyncIterator[None]:
    async with (
        network.api(AT, GREEDY) as api,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        token = f"Bearer {(await api._transport.token()).text}"
        base = network.base(AT)
        # The streams go first, because the node rejects the requests beyond the caller's share.
        awaitables = [listen(session, base, token) for _ in range(STREAMS)]
        awaitables += [begin_upload(session, base, token, number) for number in range(UPLOADS)]
        tasks = [asyncio.ensure_future(each) for each in awaitables]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_caller_that_takes_all_its_shares_does_not_delay_others(network: Testnet) -> None:
    async with network.api(AT, HONEST) as api:
        meter = Meter(network)
        usual = await meter.commit_delay(api, COMMITS)
        async with greedy_caller(network):

            async def is_full() -> bool:
                rows = (await api.get_json("/v1/status"))["tables"]
                return all(
                    each["used"] >= SHARES.get(each["name"], 0.0) * each["limit"] for each in rows
                )

            await async_until(is_full)
            delays = [await meter.delay(api.get_json("/v1/status")) for _ in range(9)]
            assert median(delays) < DELAY_MAX
            assert await meter.commit_delay(api, COMMITS) <= 2 * usual + NOISE
            content = bytes(range(256)) * 1_200
            await api.put_attachment(content, bytes(16))


@pytest.fixture(scope="module")
def callers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callers]:
    """Callers on a separate network, because its tables stay full for minutes."""
    folder = tmp_path_factory.mktemp("callers")
    script = folder / "limits.py"
    script.write_text(LOWER_LIMITS if rounds(1) > 1 else SMALLER_TABLES + LOWER_LIMITS)
    network = Testnet(folder / "testnet")
    hosts = [f"--set=gateway.{kind}_hosts=127.0.0.1" for kind in ("epcis", "subscription")]
    network.up(*hosts, "--launcher", zygote.launcher(script))
    gateways = Gateways(network)
    made = Callers(gateways)
    try:
        asyncio.run(gateways.enroll_staff())
        asyncio.run(made.register())
        yield made
    finally:
        network.down()


async def tables(api: Client) -> dict[str, Table]:
    """Returns the tables that callers can fill."""
    found = {}
    for each in (await api.get_json("/v1/status"))["tables"]:
        if "callers" in each["filled_by"]:
            # If members have shares, all callers of this node divide the node's own share.
            share = each["share"] // 2 if "members" in each["filled_by"] else each["share"]
            found[each["name"]] = Table(each["used"], share, each["limit"])
    return found


async def has_room_for_requests(api: Client) -> bool:
    requests = (await tables(api))["HTTP requests"]
    return requests.held < requests.share // 2


@pytest.mark.parametrize("name", PRODUCERS)
async def test_a_caller_that_fills_its_share_of_a_table_does_not_delay_others(
    callers: Callers, name: str
) -> None:
    producer, network = PRODUCERS[name], callers.network
    await producer.request(callers, 0)
    async with network.api(AT) as api:
        # The last test's abandoned requests could get this producer's requests refused.
        await async_until(partial(has_room_for_requests, api))
    if not producer.needs_quorum:
        await network.isolate(AT)
    async with network.api(AT) as api:
        table = (await tables(api))[name]
        filling = asyncio.create_task(producer.fill(callers, table))

        async def is_full() -> bool:
            """Returns whether the share is full and has stopped growing."""
            nonlocal table
            if filling.done():
                filling.result()
            await asyncio.sleep(SAMPLE_S)
            before, table = table, (await tables(api))[name]
            return FULL * table.share <= table.held <= before.held

        try:
            await async_until(is_full, timeout_s=FILL_S)
            meter = Meter(network)
            for request in (producer.request, gets_health):
                delays = [await meter.delay(request(callers, n)) for n in range(1, ROUNDS + 1)]
                assert median(delays) < DELAY_MAX, delays
        finally:
            filling.cancel()
            await asyncio.gather(filling, return_exceptions=True)
            if not producer.needs_quorum:
                network.local.heal()
                # The next test must not compete with the transactions that have piled up.
                await network.wait_for_readiness(AT)
                await network.wait_for_agreement(idle=True)


async def test_every_table_that_callers_can_fill_has_a_producer(network: Testnet) -> None:
    async with network.api(AT, HONEST) as api:
        assert set(await tables(api)) == set(PRODUCERS)
