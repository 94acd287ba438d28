"""A register stays linearizable while nodes crash, pause and are partitioned."""

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from tests.network.faults.register import Register, register
from tests.network.harness import NODES, Testnet
from tests.support import campaign

pytestmark = [pytest.mark.network, pytest.mark.long]
Fault = Callable[[Register, random.Random], Awaitable[None]]


async def run_testnet(network: Testnet, command: str, *arguments: str) -> None:
    """Runs a `testnet` command in a thread, so that the clients keep running."""
    await asyncio.to_thread(network.testnet, command, *arguments)


async def kill_the_primary(seen: Register, rng: random.Random) -> None:
    """Kills the primary, and restarts it once the others have made progress."""
    primary = str((await seen.network.get(rng.choice(NODES)))["primary"])
    await run_testnet(seen.network, "kill", primary)
    await seen.wait_for_progress()
    await run_testnet(seen.network, "restart", primary)


async def pause_the_primary(seen: Register, rng: random.Random) -> None:
    """Pauses the primary with SIGSTOP, so its links stay open and it resumes with stale state."""
    primary = str((await seen.network.get(rng.choice(NODES)))["primary"])
    await run_testnet(seen.network, "pause", primary)
    await seen.wait_for_progress()
    await run_testnet(seen.network, "resume", primary)


async def pause_a_backup(seen: Register, rng: random.Random) -> None:
    primary = (await seen.network.get(rng.choice(NODES)))["primary"]
    backup = rng.choice([name for name in NODES if name != primary])
    await run_testnet(seen.network, "pause", backup)
    await seen.wait_for_progress()
    await run_testnet(seen.network, "resume", backup)


async def isolate_one(seen: Register, rng: random.Random) -> None:
    alone = rng.choice(NODES)
    others = ",".join(name for name in NODES if name != alone)
    await run_testnet(seen.network, "partition", f"{alone}/{others}")
    await seen.wait_for_progress()
    await run_testnet(seen.network, "heal")


async def cut_in_halves(seen: Register, rng: random.Random) -> None:
    """Splits the network so that neither half has a quorum, until both want a view change."""
    names = rng.sample(NODES, len(NODES))
    await run_testnet(seen.network, "partition", f"{','.join(names[:2])}/{','.join(names[2:])}")
    await seen.network.wait_for_view_change(*NODES)
    await run_testnet(seen.network, "heal")


async def kill_all(seen: Register, _: random.Random) -> None:
    await asyncio.to_thread(seen.network.kill_and_wait, *NODES)
    await asyncio.to_thread(seen.network.up)


FAULTS: tuple[Fault, ...] = (
    kill_the_primary,
    cut_in_halves,
    pause_the_primary,
    isolate_one,
    kill_all,
    pause_a_backup,
)


async def test_a_register_stays_linearizable_through_faults(faulty_network: Testnet) -> None:
    rng = random.Random(campaign.seed())
    async with register(faulty_network) as seen:
        for _ in range(campaign.rounds(1)):
            for fault in rng.sample(FAULTS, len(FAULTS)):
                await seen.wait_for_progress()
                await fault(seen, rng)
        await seen.wait_for_progress()
    await seen.check()
    assert {each.node for each in seen.history.reads} == set(NODES)
    assert {each.node for each in seen.history.acknowledged} == set(NODES)
    assert [await faulty_network.equivocation_count(name) for name in NODES] == [0] * len(NODES)
