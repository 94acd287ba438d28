"""Nodes with a wrong clock or an expired certificate."""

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
from tests.network.harness import Testnet, running
from tests.network.reconfigured import log
from tests.support.certificates import certificate_for
from tests.support.waiting import async_until, until
from tests.support.zygote import Fork

pytestmark = pytest.mark.long

AHEAD_MS = 16_000
"""Six seconds above the allowed drift, so that a proposal is too early even if it is handled late.
A larger offset delays the first sign-in at that node."""
HOUR_MS = 3_600_000
SKEWED = "wholesaler"


@pytest.fixture(scope="module")
def skewed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    """A network whose first primary, hospital A, is further ahead than the allowed clock drift."""
    with running(
        tmp_path_factory.mktemp("clock") / "testnet",
        "--set",
        f"hospital-a:clock_offset_ms={AHEAD_MS}",
    ) as made:
        yield made


@pytest.mark.network
async def test_a_primary_with_a_fast_clock_is_replaced(skewed: Testnet) -> None:
    genesis = json.loads((skewed.path / "genesis.json").read_bytes())
    assert genesis["first_proposer"] == "hospital-a"
    assert genesis["parameters"]["timestamp_drift_ms_max"] < AHEAD_MS
    height = await skewed.commit("hospital-b")
    now = await skewed.wait_for_agreement(height)
    assert now["primary"] != "hospital-a"
    async with skewed.api("hospital-b") as api:
        for each in range(1, now["height"] + 1):
            header = (await api.get_json(f"/v1/blocks/{each}"))["header"]
            assert header["proposer"] != "hospital-a"
            assert header["timestamp_ms"] <= time.time() * 1_000


@pytest.mark.network
async def test_a_node_reports_that_its_clock_differs(skewed: Testnet) -> None:
    """The node compares its clock with the times that its peers send."""

    async def is_reported() -> bool:
        reasons = (await skewed.get("hospital-a"))["reasons"]
        return "clock.differs" in [each["code"] for each in reasons]

    await async_until(is_reported)
    url = f"{skewed.base('hospital-a')}/readyz"
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        document = await response.json(content_type=None)
    assert response.status == 503
    assert "clock.differs" in [each["code"] for each in document["reasons"]]
    output = skewed.run("why-stalled", "--node", "hospital-a").out.decode()
    assert "ahead of the others'" in output
    others = (await skewed.get("hospital-b"))["reasons"]
    assert "clock.differs" not in [each["code"] for each in others]


@pytest.mark.network
@pytest.mark.parametrize("hours", [1, -1])
async def test_a_clock_jump_is_logged_and_stops_no_other_node(
    faulty_network: Testnet, hours: int
) -> None:
    toml = faulty_network.path / SKEWED / "node.toml"
    original = toml.read_text()
    faulty_network.local.kill(SKEWED)
    offset = f"clock_offset_ms = {hours * HOUR_MS}\n"
    toml.write_text(original.replace("development = true\n", f"development = true\n{offset}"))
    directory = Directory(faulty_network.path / SKEWED)
    before = log(directory).count("block.time_off")
    process = Fork(("run", "--dir", directory.path))
    try:

        async def is_logged() -> bool:
            await faulty_network.commit("hospital-a")
            return log(directory).count("block.time_off") > before

        await async_until(is_logged)
    finally:
        toml.write_text(original)
        process.kill()
    faulty_network.local.restart(SKEWED)
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"))


@pytest.mark.network
async def test_a_node_with_an_expired_api_certificate_keeps_voting(
    faulty_network: Testnet, tmp_path: Path
) -> None:
    expired = certificate_for(tmp_path, "127.0.0.1", days=(-10, -1))
    toml = faulty_network.path / SKEWED / "node.toml"
    original = toml.read_text()
    faulty_network.local.kill(SKEWED)
    expired.key.chmod(0o600)
    files = f'[api]\ntls_certificate = "{expired.certificate}"\ntls_key = "{expired.key}"\n'
    toml.write_text(original.replace("[api]\n", files))
    directory = Directory(faulty_network.path / SKEWED)
    process = Fork(("run", "--dir", directory.path))
    try:
        context = ssl.create_default_context(cafile=str(expired.certificate))
        base = faulty_network.base(SKEWED).replace("http://", "https://")

        async def rejected() -> bool:
            """Returns whether the node is listening yet, with a certificate that clients reject."""
            async with connect(base, None, RetryPolicy(deadline_s=2.0), tls=context) as api:
                with pytest.raises(ApiError) as caught:
                    await api.get_json("/healthz")
            return caught.value.code == "api.tls"

        await async_until(rejected)
        until(lambda: "the API certificate has expired" in log(directory))
        faulty_network.local.kill("hospital-b")
        await faulty_network.commit("hospital-a")
    finally:
        toml.write_text(original)
        process.kill()
    faulty_network.up()
    await faulty_network.wait_for_agreement()
