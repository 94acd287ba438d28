"""A member that talks without end delays nobody's commits."""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import pytest

from client.api import Client
from tests.network.harness import Testnet, until
from tests.network.overload.flooding_peer import WORDS

pytestmark = [pytest.mark.network, pytest.mark.long]
TALKER = "wholesaler"
PEERS = 3
COMMITS = 15
NOISE_S = 0.2
"""What a busy machine adds to a commit now and then."""


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Testnet]:
    """A network of its own: a ban would outlast the test."""
    network = Testnet(tmp_path / "testnet")
    network.up()
    yield network
    network.down()


@pytest.fixture
def talker(own: Testnet) -> Iterator[subprocess.Popen[str]]:
    """In place of its node, connected, and silent until it is given a line."""
    own.kill_and_wait(TALKER)
    command = [sys.executable, "-m", "tests.network.overload.flooding_peer", str(own.path / TALKER)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "connected\n"
        yield process
        process.kill()


async def commit_s(network: Testnet) -> float:
    """How long a commit takes, typically."""
    took_s = []
    async with network.api("hospital-a", "hospital-a-administrator") as api:
        for _ in range(COMMITS):
            raw, begun_s = network.new_transaction().raw, time.monotonic()
            submitted = await api.submit(raw)
            assert submitted.height is not None
            took_s.append(time.monotonic() - begun_s)
    return median(took_s)


@pytest.mark.timed
async def test_who_talks_without_end_fills_their_own_share_and_delays_nobody(
    own: Testnet, talker: subprocess.Popen[str]
) -> None:
    """And who says more than any node has to say is banned for a while."""
    quiet_s = await commit_s(own)
    assert talker.stdin is not None
    for table in WORDS:
        talker.stdin.write(f"{table}\n")
        talker.stdin.flush()
        async with own.api("hospital-a") as api:

            async def is_full(table: str = table, api: Client = api) -> bool:
                tables = (await api.get_json("/v1/status"))["tables"]
                (row,) = [each for each in tables if each["name"] == table]
                return bool(row["used"] >= 0.9 * row["limit"] / PEERS)

            await until(is_full)
        assert await commit_s(own) <= 2 * quiet_s + NOISE_S
    async with own.api("hospital-a") as api:

        async def is_banned() -> bool:
            peers = (await api.get_json("/v1/peers"))["peers"]
            return any(each["member"] == TALKER and each["banned_s"] for each in peers)

        await until(is_banned)
