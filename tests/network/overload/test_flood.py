"""A member that floods its peers does not delay commits."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from chain.keys import SigningKey
from chain.transaction import SIGNED, Transaction, sign_transaction
from client.transport import Request
from ledger.actions import ACTION
from simulator.consortium import enroll_action
from tests.network.delays import NOISE, Meter
from tests.network.harness import Testnet, in_half_an_hour_ms, running
from tests.network.overload.flooding_peer import MESSAGES
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
FLOODER = "wholesaler"
PEERS = 3
COMMITS = 15
ROUNDS = int(os.environ.get("FLOOD_ROUNDS", "1"))
FLOODS = (("forged", 2), ("forged", 16), ("malformed", 2), ("malformed", 16), ("rejected", 2))
"""What is wrong with the transactions, and how many each message has: 1.4 or 11 MB/s."""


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

    async def is_banned() -> bool:
        peers = (await api.get_json("/v1/peers"))["peers"]
        return any(each["member"] == FLOODER and each["banned_s"] for each in peers)

    async def is_full(table: str) -> bool:
        tables = (await api.get_json("/v1/status"))["tables"]
        (row,) = [each for each in tables if each["name"] == table]
        return bool(row["used"] >= 0.9 * row["limit"] / PEERS)

    quiet = await commit_delay()
    async with own.api("hospital-a") as api, asyncio.TaskGroup() as tasks:
        # The ban can come before the last table is full, which then fills only once it has ended.
        tasks.create_task(async_until(is_banned, poll_s=1, timeout_s=2 * TIMEOUT_S))
        for table in MESSAGES:
            print(table, file=flooder.stdin, flush=True)
            await async_until(partial(is_full, table))
            assert await commit_delay() <= 2 * quiet + NOISE


def useless(network: Testnet, fault: str, count: int) -> list[bytes]:
    """Returns `count` transactions with 59 KB of enrollments, which fail as late as possible."""
    wallet = network.wallet(f"{FLOODER}-administrator")
    actions = [enroll_action(random_bytes(16), FLOODER) for _ in range(45)]
    if fault == "malformed":
        actions[-1] = replace(actions[-1], signing_key=actions[-1].signing_key[:-32] + bytes(32))
    if fault == "rejected":
        actions[-1] = actions[0]
    key = SigningKey(bytes(32)) if fault == "forged" else wallet.signing_key
    encoded, until_ms = tuple(map(ACTION.encode, actions)), in_half_an_hour_ms()
    bodies = (
        Transaction(wallet.principal, random_bytes(16), until_ms, encoded, ()) for _ in range(count)
    )
    return [SIGNED.encode(sign_transaction(it, key, network.network.genesis_hash)) for it in bodies]


async def test_useless_transactions_do_not_delay_commits(
    own: Testnet, flooder: subprocess.Popen[str], tmp_path: Path
) -> None:
    """Also prints the median time of a write, from rounds with and without each flood."""
    meter, file = Meter(own, "hospital-a"), tmp_path / "flood"

    async def measure(line: str) -> list[tuple[float, float]]:
        """Returns each write's delay and milliseconds while the flooder follows `line`."""
        signed, samples = [own.new_transaction().raw for _ in range(COMMITS)], []
        print(line, file=flooder.stdin, flush=True)
        for raw in signed:
            await asyncio.sleep(0.03)  # Spread the writes over several of the flood's messages.
            began_s = time.monotonic()
            delay = await meter.delay(api.submit(raw))
            samples.append((delay, 1_000 * (time.monotonic() - began_s)))
        print(file=flooder.stdin, flush=True)
        return samples

    async with own.api("hospital-a", "hospital-a-administrator") as api:
        for fault, count in FLOODS:
            quiet, flooded = [], []
            for _ in range(ROUNDS):
                file.write_bytes(msgpack.encode(useless(own, fault, 100)))
                quiet += await measure("")
                flooded += await measure(f"{count} {file}")
            usual, usual_ms = map(median, zip(*quiet, strict=True))
            delay, delay_ms = map(median, zip(*flooded, strict=True))
            sys.stdout.write(f"{count} {fault}: {delay_ms:.0f} ms, quiet {usual_ms:.0f} ms\n")
            assert delay <= 2 * usual + NOISE
    async with own.api("hospital-a") as api:
        metrics = (await api._transport.call(Request("GET", "/metrics"))).body
    for code in (b"transaction.wrong_signature", b"key.invalid_point"):
        assert code in metrics, "the flood failed an earlier check than intended"
    assert b"transaction.not_owner" not in metrics
