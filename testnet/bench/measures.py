"""Throughput, latency and recovery benchmarks. Each needs a test network with no other load.

To measure joining, a node's chain is deleted twice. The node then catches up once by import and
once by replaying every block. Both times include the start of the processes, which dominates on so
short a chain. The node keeps its attachments.

A chain with small blocks gains less from an import, because both ways verify every certificate.
"""

import asyncio
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Any, Final

from client.api import Client
from client.builder import BuiltTransaction
from client.transport import Request
from node.operator.config import split_address
from node.operator.errors import NodeNotRunning
from testnet import processes
from testnet.bench.load import Author, bodies, post_batches
from testnet.bench.machine import VerificationMeter, cpu_time_s, resident_mb
from testnet.network import await_agreement, node_statuses, operating, start
from testnet.state import Testnet

POLL_S: Final = 0.02
WAIT_S: Final = 120.0
VIEW_POLL_S: Final = 0.1
VIEW_WAIT_S: Final = 1_800.0
GROWTH_FROM: Final = 10_000
GROWTH_STEP: Final = 10_000
GROWTH_SAMPLES: Final = 3
"""How many times the CPU time per transaction is measured. The median is reported, since LevelDB
compacts in bursts."""
MANY_ACTIONS: Final = 50
"""The number of actions in a large transaction, such as a bundle or a hospital's nightly batch."""
IDLE_S: Final = 0.5
IDLE_SHARE: Final = 0.4
"""The CPU usage, as a fraction of one core, below which the network counts as idle. It is well
above the 5% that each of the four gateways uses for background indexing."""
_COMMITTED: Final = b'medlock_transactions_committed_total{result="ok"} '


@dataclass(frozen=True, slots=True)
class Throughput:
    """The results of one load run. `cpu_us` is the CPU time of all nodes per transaction, and
    `meter` has the machine's speed during the run."""

    transactions_per_s: float
    records_per_s: float
    bytes_per_transaction: float
    resident_mb: float
    cpu_us: float
    meter: VerificationMeter

    @property
    def verifications(self) -> float:
        """The CPU time per transaction, as a multiple of the time of one signature verification."""
        return self.cpu_us / self.meter.us


async def throughput(testnet: Testnet, author: Author, count: int, actions: int) -> Throughput:
    """Measures `count` transactions of `actions` records each, spread evenly over the nodes."""
    return await load(testnet, author.transactions(count, actions), actions)


async def load(testnet: Testnet, signed: Sequence[BuiltTransaction], records: int) -> Throughput:
    """Commits the `signed` transactions, spread evenly over the nodes, and returns the measured
    rates and CPU cost. `records` is the number of records in each transaction."""
    count = len(signed)
    names = [node.name for node in testnet.nodes]
    shares = [signed[index :: len(names)] for index in range(min(count, len(names)))]
    batches = [bodies(share) for share in shares]
    before = await committed(testnet, names[0])
    disk = disk_bytes(testnet, names[0])
    spent_s = total_cpu_time_s(testnet)
    started = time.perf_counter()
    with VerificationMeter() as meter:
        await asyncio.gather(
            *map(partial(_commit_share, testnet), names, batches, shares, strict=False)
        )
        await _until_committed(testnet, names[0], before + count)
    elapsed = time.perf_counter() - started
    await await_agreement(testnet, 1, lambda _: None, WAIT_S)
    await until_idle(testnet)
    return Throughput(
        count / elapsed,
        count * records / elapsed,
        (disk_bytes(testnet, names[0]) - disk) / count,
        max(resident_mb(pid) for pid in node_pids(testnet)),
        (total_cpu_time_s(testnet) - spent_s) / count * 1e6,
        meter,
    )


async def _commit_share(
    testnet: Testnet, name: str, batches: Sequence[bytes], signed: Sequence[BuiltTransaction]
) -> None:
    """Posts `batches`, the request bodies with the `signed` transactions, to node `name`, and waits
    until the last transaction is committed. It waits by resubmitting that one, because polling the
    node's metrics would take a tenth of the CPU time that is being measured."""
    async with operating(testnet, name, WAIT_S) as transport:
        await post_batches(transport, batches)
        await Client(transport).submit(signed[-1].raw, signed[-1].attachments)


@dataclass(frozen=True, slots=True)
class Growth:
    """How the cost of a transaction grows with the chain. `early` and `late` measure one-action
    transactions on a short and a long chain, and `many_actions` measures transactions with many
    actions on the long chain."""

    early: Throughput
    late: Throughput
    many_actions: Throughput
    curve: list[tuple[float, float]]
    """Pairs of (transactions so far, CPU time per transaction / time to verify a signature)."""


async def growth(
    testnet: Testnet, author: Author, target: int, progress: Callable[[str], None]
) -> Growth:
    """Grows the chain to `GROWTH_FROM` and then to `target` transactions, and measures the CPU time
    per transaction at both lengths. `progress` is called with status lines."""
    names = [node.name for node in testnet.nodes]
    costs: list[Throughput] = []
    curve: list[tuple[float, float]] = []
    for size in (GROWTH_FROM, target):
        while (present := await committed(testnet, names[0])) < size:
            step = await throughput(testnet, author, min(GROWTH_STEP, size - present), 1)
            curve.append((present, step.verifications))
            progress(
                f"filling the chain: {present:,} of {target:,} transactions, each at "
                f"{step.cpu_us:.0f} µs, {step.verifications:.1f} verifications; "
                f"{step.resident_mb:.0f} MB"
            )
        costs.append(await _typical_cost(testnet, author, GROWTH_STEP, 1))
    many = await _typical_cost(testnet, author, GROWTH_STEP // MANY_ACTIONS, MANY_ACTIONS)
    early, late = costs
    return Growth(early, late, many, curve)


async def _typical_cost(testnet: Testnet, author: Author, count: int, actions: int) -> Throughput:
    taken = [await throughput(testnet, author, count, actions) for _ in range(GROWTH_SAMPLES)]
    return sorted(taken, key=lambda cost: cost.verifications)[GROWTH_SAMPLES // 2]


async def latency_ms(testnet: Testnet, author: Author, count: int) -> list[float]:
    """Returns the sorted commit latencies, in ms, of `count` transactions sent to a non-primary."""
    name = await any_backup(testnet)
    signed = author.transactions(count, 1)
    taken: list[float] = []
    async with operating(testnet, name, WAIT_S) as transport:
        api = Client(transport)
        for transaction in signed:
            started = time.perf_counter()
            await api.submit(transaction.raw, transaction.attachments)
            taken.append((time.perf_counter() - started) * 1_000)
    return sorted(taken)


async def under_load(
    testnet: Testnet, author: Author, clients: int, per_client: int
) -> tuple[float, float]:
    """Returns the transactions per second and their median latency in ms, when `clients` callers
    run concurrently. Each sends `per_client` transactions in sequence, signed by `author`."""
    signed, taken = author.transactions(clients * per_client, 1), []

    async def call(api: Client, number: int) -> None:
        for transaction in signed[number::clients]:
            sent = time.perf_counter()
            await api.submit(transaction.raw, transaction.attachments)
            taken.append((time.perf_counter() - sent) * 1_000)

    async with AsyncExitStack() as stack:
        apis = [
            Client(await stack.enter_async_context(operating(testnet, node.name, WAIT_S)))
            for node in testnet.nodes
        ]
        started = time.perf_counter()
        await asyncio.gather(*map(call, cycle(apis), range(clients)))
    return len(signed) / (time.perf_counter() - started), median(taken)


async def failover_s(testnet: Testnet, author: Author) -> float:
    """Returns the time from `kill -9` of the primary under load until blocks commit again."""
    primary = await _primary(testnet)
    name = next(node.name for node in testnet.nodes if node.name != primary)
    signed = author.transactions(400, 1)
    stop = asyncio.Event()

    async def keep_busy() -> None:
        async with operating(testnet, name, WAIT_S) as transport:
            api = Client(transport)
            for transaction in signed:
                await api.submit(transaction.raw, transaction.attachments, wait="accepted")
                if stop.is_set():
                    return
                await asyncio.sleep(0.01)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(keep_busy())
        await _until_height(testnet, name, await height_of(testnet, name) + 5)
        processes.kill(testnet.directory(primary))
        killed = time.perf_counter()
        # Wait for two blocks, since one in flight may be decided without the dead primary.
        settled = await height_of(testnet, name)
        await _until_height(testnet, name, settled + 2)
        elapsed = time.perf_counter() - killed
        stop.set()
    start(testnet, [primary])
    await await_agreement(testnet, 1, lambda _: None, WAIT_S)
    return elapsed


async def catch_up(testnet: Testnet, author: Author, count: int) -> tuple[float, float]:
    """Stops one node while the others commit `count` transactions, and then restarts it. Returns
    two rates in transactions per second: the others' commits, and that node's catching up.

    The restarted node is timed from when it opens its port for peers, which excludes Python's
    startup. Its API cannot mark the start, as it may respond only after the node has caught up.
    """
    names = [node.name for node in testnet.nodes]
    primary = await _primary(testnet)
    away = next(name for name in names if name != primary)
    present = next(name for name in names if name != away)
    signed = author.transactions(count, 1)
    processes.kill(testnet.directory(away))
    before = await committed(testnet, present)
    batches = bodies(signed)
    started = time.perf_counter()
    await _commit_share(testnet, present, batches, signed)
    await _until_committed(testnet, present, before + count)
    network = count / (time.perf_counter() - started)
    height = await height_of(testnet, present)
    start(testnet, [away])
    await _until_listening(next(node.p2p for node in testnet.nodes if node.name == away))
    started = time.perf_counter()
    await _first_height(testnet, away)
    await _commit_share(testnet, away, [], signed)
    await _until_height(testnet, away, height)
    return network, count / (time.perf_counter() - started)


async def join_s(testnet: Testnet, *, by_import: bool) -> float:
    """Deletes one node's blocks and state, and returns the seconds until it has them again: from
    its peers, or with `medlock chain import` if `by_import` is true.

    The time includes starting the processes. The node keeps its attachments.
    """
    source, joining = testnet.nodes[0], testnet.nodes[-1]
    directory, height = testnet.directory(joining.name), await height_of(testnet, source.name)
    processes.stop(directory)
    shutil.rmtree(directory.data_path)
    started = time.perf_counter()
    if by_import:
        command = [sys.executable, "-P", "-m", "medlock", "chain", "import", "--api", source.api]
        command += ["--dir", str(directory.path)]
        variables = processes.environment(os.environ)
        await asyncio.to_thread(
            subprocess.run, command, check=True, stdout=subprocess.DEVNULL, env=variables
        )
    start(testnet, [joining.name])
    await _first_height(testnet, joining.name)
    await _until_height(testnet, joining.name, height)
    elapsed = time.perf_counter() - started
    await await_agreement(testnet, 1, lambda _: None, WAIT_S)
    await until_idle(testnet)
    return elapsed


async def committed(testnet: Testnet, name: str) -> int:
    """Returns the number of successful transactions that a node has committed since it started."""
    async with operating(testnet, name) as transport:
        response = await transport.call(Request("GET", "/metrics"))
    for line in response.body.splitlines():
        if line.startswith(_COMMITTED):
            return int(float(line[len(_COMMITTED) :]))
    return 0


async def height_of(testnet: Testnet, name: str) -> int:
    return int((await status_of(testnet, name))["height"])


async def status_of(testnet: Testnet, name: str) -> dict[str, Any]:
    async with operating(testnet, name) as transport:
        return await Client(transport).get_json("/v1/status")


async def until_view_is_current(testnet: Testnet, name: str) -> None:
    """Waits until the supply view of node `name` has run all facts of the node's blocks."""
    async with asyncio.timeout(VIEW_WAIT_S), operating(testnet, name, WAIT_S) as transport:
        api = Client(transport)
        while True:
            status = await api.get_json("/v1/status")
            current = {"state": "following", "height": status["height"], "parked": 0}
            if status["supply_view"] == current:
                return
            await asyncio.sleep(VIEW_POLL_S)


async def _primary(testnet: Testnet) -> str:
    return str((await status_of(testnet, testnet.nodes[0].name))["primary"])


async def any_backup(testnet: Testnet) -> str:
    """Returns the name of a node that is not the primary."""
    primary = await _primary(testnet)
    return next(node.name for node in testnet.nodes if node.name != primary)


async def _until_committed(testnet: Testnet, name: str, count: int) -> None:
    async with asyncio.timeout(WAIT_S):
        while await committed(testnet, name) < count:  # noqa: ASYNC110 - another process
            await asyncio.sleep(POLL_S)


async def _until_height(testnet: Testnet, name: str, height: int) -> None:
    async with asyncio.timeout(WAIT_S), operating(testnet, name) as transport:
        api = Client(transport)
        while True:
            if int((await api.get_json("/v1/status"))["height"]) >= height:
                return
            await asyncio.sleep(POLL_S)


async def _until_listening(address: str) -> None:
    """Waits until a process accepts connections at `address`, given as HOST:PORT."""
    async with asyncio.timeout(WAIT_S):
        while True:
            with suppress(ConnectionRefusedError):
                _, writer = await asyncio.open_connection(*split_address(address))
                writer.close()
                return
            await asyncio.sleep(POLL_S)


async def _first_height(testnet: Testnet, name: str) -> int:
    """Waits until a restarted node responds, and returns the height that it reports."""
    async with asyncio.timeout(WAIT_S):
        while True:
            seen = (await node_statuses(testnet, [name]))[0]
            if seen.height is not None:
                return seen.height
            await asyncio.sleep(POLL_S)


def total_cpu_time_s(testnet: Testnet) -> float:
    return sum(cpu_time_s(pid) for pid in node_pids(testnet))


async def until_idle(testnet: Testnet) -> None:
    """Waits until the nodes are idle, so that leftover work does not skew the next measurement."""
    async with asyncio.timeout(WAIT_S):
        before_s = total_cpu_time_s(testnet)
        while True:
            await asyncio.sleep(IDLE_S)
            now_s = total_cpu_time_s(testnet)
            if now_s - before_s < IDLE_SHARE * IDLE_S:
                return
            before_s = now_s


def node_pids(testnet: Testnet) -> list[int]:
    pids = []
    for node in testnet.nodes:
        running = testnet.directory(node.name).running()
        if running is None:
            raise NodeNotRunning(f"{node.name} is no longer running")
        pids.append(running.pid)
    return pids


def disk_bytes(testnet: Testnet, name: str) -> int:
    """Returns the disk space that a node's blocks, state and attachments take."""
    directory = testnet.directory(name)
    below = (directory.data_path, directory.attachments_path)
    return sum(_size(file) for path in below for file in path.rglob("*"))


def _size(path: Path) -> int:
    try:
        return path.stat().st_blocks * 512 if path.is_file() else 0
    except FileNotFoundError:
        return 0
