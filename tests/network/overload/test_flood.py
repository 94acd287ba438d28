"""A member that floods its peers does not delay commits."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from client.api import Client
from tests.network.delays import NOISE, Meter
from tests.network.harness import Testnet, running
from tests.network.overload.flooding_peer import MESSAGES
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
FLOODER = "wholesaler"
PEERS = 3
COMMITS = 15


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Testnet]:
    """A separate network, because a ban would outlast the test."""
    with running(tmp_path / "testnet") as network:
        yield network


@pytest.fixture
def flooder(own: Testnet) -> Iterator[subprocess.Popen[str]]:
    """The flooding peer, connected in place of its node and silent until it receives a line."""
    own.kill_and_wait(FLOODER)
    command = [
        sys.executable,
        "-m",
        "tests.network.overload.flooding_peer",
        str(own.path / FLOODER),
    ]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "connected\n"
        yield process
        process.kill()


async def test_a_flooding_peer_fills_only_its_share_and_does_not_delay_commits(
    own: Testnet, flooder: subprocess.Popen[str]
) -> None:
    """A peer that exceeds the rate of any honest node is also banned temporarily."""
    meter = Meter(own, "hospital-a")

    async def commit_delay() -> float:
        async with own.api("hospital-a", "hospital-a-administrator") as api:
            return await meter.commit_delay(api, COMMITS)

    quiet = await commit_delay()
    assert flooder.stdin is not None
    for table in MESSAGES:
        flooder.stdin.write(f"{table}\n")
        flooder.stdin.flush()
        async with own.api("hospital-a") as api:

            async def is_full(table: str = table, api: Client = api) -> bool:
                tables = (await api.get_json("/v1/status"))["tables"]
                (row,) = [each for each in tables if each["name"] == table]
                return bool(row["used"] >= 0.9 * row["limit"] / PEERS)

            await async_until(is_full)
        assert await commit_delay() <= 2 * quiet + NOISE
    async with own.api("hospital-a") as api:

        async def is_banned() -> bool:
            peers = (await api.get_json("/v1/peers"))["peers"]
            return any(each["member"] == FLOODER and each["banned_s"] for each in peers)

        await async_until(is_banned)
