"""A member whose clock is wrong, or whose certificate has ended."""

import json
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest

from client.api import connect
from client.errors import ApiError
from client.transport import RetryPolicy
from node.operator.directory import Directory
from testnet import processes
from tests.network.harness import Testnet, running
from tests.node.api.test_listener import certificate_for
from tests.support.waiting import async_until

pytestmark = pytest.mark.long

AHEAD_MS = 11_000
HOUR_MS = 3_600_000
JUMPY = "wholesaler"


@pytest.fixture(scope="module")
def askew(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """Hospital A, the first primary, is ahead by more than the parameter of genesis allows."""
    with running(
        tmp_path_factory.mktemp("clock") / "testnet",
        "--set",
        f"hospital-a:clock_offset_ms={AHEAD_MS}",
    ) as made:
        yield made


@pytest.mark.network
async def test_a_primary_ahead_of_time_is_replaced_and_not_followed(askew: Testnet) -> None:
    genesis = json.loads((askew.path / "genesis.json").read_bytes())
    assert genesis["first_proposer"] == "hospital-a"
    assert genesis["parameters"]["timestamp_drift_ms_max"] < AHEAD_MS
    height = await askew.commit("hospital-b")
    now = await askew.wait_for_agreement(height)
    assert now["primary"] != "hospital-a"
    async with askew.api("hospital-b") as api:
        for each in range(1, now["height"] + 1):
            header = (await api.get_json(f"/v1/blocks/{each}"))["header"]
            assert header["proposer"] != "hospital-a"
            assert header["timestamp_ms"] <= time.time() * 1_000


@pytest.mark.network
async def test_a_node_is_told_that_its_clock_differs(askew: Testnet) -> None:
    """Its peers tell it the time, in processes of their own."""

    async def is_told() -> bool:
        reasons = (await askew.get("hospital-a"))["reasons"]
        return "clock.differs" in [each["code"] for each in reasons]

    await async_until(is_told)
    url = f"{askew.base('hospital-a')}/readyz"
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        document = await response.json(content_type=None)
    assert response.status == 503
    assert "clock.differs" in [each["code"] for each in document["reasons"]]
    output = askew.run("why-stalled", "--node", "hospital-a").out.decode()
    assert "ahead of the others'" in output
    others = (await askew.get("hospital-b"))["reasons"]
    assert "clock.differs" not in [each["code"] for each in others]


@pytest.mark.network
@pytest.mark.parametrize("hours", [1, -1])
async def test_a_clock_that_jumps_an_hour_is_named_and_stops_nobody_else(
    faulty_network: Testnet, hours: int
) -> None:
    toml = faulty_network.path / JUMPY / "node.toml"
    right = toml.read_text()
    faulty_network.testnet("kill", JUMPY)
    offset = f"clock_offset_ms = {hours * HOUR_MS}\n"
    toml.write_text(right.replace("development = true\n", f"development = true\n{offset}"))
    directory = Directory(faulty_network.path / JUMPY)
    process = processes.spawn(directory)
    try:

        async def named() -> bool:
            await faulty_network.commit("hospital-a")
            return "block.time_off" in (directory.log_path / "node.log").read_text()

        await async_until(named)
    finally:
        toml.write_text(right)
        process.kill()
        process.wait()
    faulty_network.testnet("restart", JUMPY)
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"))


@pytest.mark.network
async def test_an_expired_certificate_keeps_clients_away_and_the_vote_goes_on(
    faulty_network: Testnet, tmp_path: Path
) -> None:
    expired = certificate_for(tmp_path, "127.0.0.1", days=(-10, -1))
    toml = faulty_network.path / JUMPY / "node.toml"
    right = toml.read_text()
    faulty_network.testnet("kill", JUMPY)
    expired.key.chmod(0o600)
    files = f'[api]\ntls_certificate = "{expired.certificate}"\ntls_key = "{expired.key}"\n'
    toml.write_text(right.replace("[api]\n", files))
    directory = Directory(faulty_network.path / JUMPY)
    process = processes.spawn(directory)
    try:
        context = ssl.create_default_context(cafile=str(expired.certificate))
        base = faulty_network.base(JUMPY).replace("http://", "https://")

        async def rejected() -> bool:
            """Nobody listens yet, or a certificate is shown that no client takes."""
            async with connect(base, None, RetryPolicy(deadline_s=2.0), tls=context) as api:
                with pytest.raises(ApiError) as caught:
                    await api.get_json("/healthz")
            return caught.value.code == "api.tls"

        await async_until(rejected)
        assert "certificate of the API has expired" in (directory.log_path / "node.log").read_text()
        faulty_network.testnet("kill", "hospital-b")
        await faulty_network.commit("hospital-a")
    finally:
        toml.write_text(right)
        process.kill()
        process.wait()
    faulty_network.up()
    await faulty_network.wait_for_agreement()
