"""A network of real node processes, driven through the command line and the API client."""

import asyncio
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any
from unittest.mock import patch

import aiohttp

from chain.peers import member_of
from client.api import Client, connect
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.genesis_file import load_genesis
from client.transport import Request, RetryPolicy
from client.wallets.wallet import card, new_wallet
from node.operator.directory import Directory
from testnet import processes
from testnet.creation import Settings, make_testnet
from testnet.local import LocalNetwork
from testnet.state import load_testnet, save_testnet
from tests.network.tls import secure, trust
from tests.support import zygote
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until, until

NODES = ("hospital-a", "hospital-b", "manufacturer", "wholesaler")
ORGANIZATIONS = (*NODES, "pharmacy", "regulator")
POLL_S = 0.05
"""The interval between requests to a node while waiting for it."""
VALID_MS = 1_800_000


@dataclass(frozen=True)
class CommandResult:
    """The exit code and output of a command."""

    exit_code: int
    out: bytes
    err: str

    @property
    def document(self) -> Any:
        return json.loads(self.out)


def run(command: list[str], environ: dict[str, str] | None = None) -> CommandResult:
    """Runs a command without this process's `MEDLOCK_*` variables."""
    ours = {name: text for name, text in os.environ.items() if not name.startswith("MEDLOCK_")}
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env=ours | (environ or {}),
        check=False,
        timeout=2 * TIMEOUT_S,
    )
    return CommandResult(done.returncode, done.stdout, done.stderr.decode())


def medlock(
    *arguments: object, exit_code: int = 0, environ: dict[str, str] | None = None
) -> CommandResult:
    """Runs a `medlock` command in a fork of the zygote, and checks its exit code."""
    output = run([str(zygote.program()), *map(str, arguments)], trust() | (environ or {}))
    assert output.exit_code == exit_code, (
        f"{arguments} exited with {output.exit_code}: {output.err}"
    )
    return output


class ForkedNetwork(LocalNetwork):
    """A `LocalNetwork` whose nodes are forks of the zygote, which start much faster."""

    def _start(self, names: Sequence[str]) -> Any:
        with patch.object(processes, "subprocess", zygote.forking(zygote.program().parent)):
            return super()._start(names)


class Testnet:
    """A test network in `path`. `names` lists its nodes and must be a prefix of `NODES`.

    The command line starts it with an empty ledger. `local` provides its faults and wallets.
    """

    __test__ = False

    def __init__(self, path: Path, names: tuple[str, ...] = NODES) -> None:
        self.path = path
        self.names = names
        self.local = ForkedNetwork(path=path)
        self.wallet = cache(self.local.wallet)
        """Loads each demo wallet once, so later changes to its file are not seen."""

    def make(self) -> None:
        """Creates the node directories without starting the nodes."""
        make_testnet(self.path, Settings(len(self.names)))

    def secure(self) -> None:
        """Gives every node a certificate, which it uses from its next start."""
        state = load_testnet(self.path)
        nodes = tuple(replace(each, api=secure(self.path / each.name)) for each in state.nodes)
        save_testnet(replace(state, nodes=nodes))

    def up(self, *options: str) -> Any:
        """Starts the nodes that are not running, and waits until all are at the same block."""
        if self.names != NODES:
            options += ("-n", str(len(self.names)))
        output = medlock(
            "testnet", "up", "--detach", "--no-samples", "--json", "--dir", self.path, *options
        )
        return output.document

    def down(self) -> None:
        medlock("testnet", "down", "--dir", self.path)
        self.local.close()

    def testnet(self, command: str, *arguments: str, exit_code: int = 0) -> CommandResult:
        return medlock("testnet", command, *arguments, "--dir", self.path, exit_code=exit_code)

    def run(self, group: str, *arguments: object, exit_code: int = 0) -> CommandResult:
        """Runs a command against this network's directory."""
        return medlock(group, *arguments, "--dir", self.path, exit_code=exit_code)

    def kill_and_wait(self, *names: str) -> None:
        """Sends SIGKILL to all the nodes together, and waits until their files are closed."""
        pids = list(map(self.pid, names))
        self.local.kill(*names)
        until(lambda: not any(map(has_files, pids)), "the killed nodes to close their files")

    def pause(self, *names: str) -> None:
        """Sends SIGSTOP to the nodes and waits until all have stopped."""
        pids = list(map(self.pid, names))
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        until(lambda: all(map(is_stopped, pids)), "the nodes to stop")

    def pid(self, name: str) -> int:
        process = Directory(self.path / name).running()
        assert process is not None, f"{name} is not running"
        return process.pid

    async def isolate(self, name: str) -> None:
        """Cuts a node off and waits until it notices. `local.heal()` reconnects it."""
        self.local.partition(name)
        await self.wait_for_readiness(name, 503)

    async def wait_for_readiness(self, name: str, status: int = 200) -> None:
        """Waits until the node's `/readyz` responds with `status`."""
        async with aiohttp.ClientSession() as session:

            async def has_status() -> bool:
                async with session.get(f"{self.base(name)}/readyz") as response:
                    return response.status == status

            await async_until(has_status, f"status {status} from {name}", poll_s=POLL_S)

    def nodes(self) -> dict[str, Any]:
        """Returns the output of `testnet ps` by node name."""
        document = medlock("testnet", "ps", "--json", "--dir", self.path).document
        return {each["name"]: each for each in document["nodes"]}

    def base(self, name: str) -> str:
        return self.local.node(name).api_url

    @cached_property
    def network(self) -> Network:
        genesis = load_genesis(self.path / "genesis.json")
        return Network(genesis.chain_id, genesis.hash)

    @asynccontextmanager
    async def api(
        self, node: str, wallet: str | None = None, deadline_s: float = TIMEOUT_S
    ) -> AsyncIterator[Client]:
        """Connects to a node with `wallet`, by default as the node's own service."""
        identity = self.wallet(wallet or member_of(node))
        retry_policy = RetryPolicy(deadline_s=deadline_s, attempt_s=deadline_s)
        async with connect(
            self.base(node), (identity.principal, identity.signing_key), retry_policy
        ) as api:
            yield api

    async def get(self, node: str, path: str = "/v1/status") -> dict[str, Any]:
        """Returns the JSON response to a GET request. Retries while the node is unreachable."""
        async with self.api(node) as api:
            return await api.get_json(path)

    async def equivocation_count(self, node: str) -> int:
        """Returns the number of equivocation proofs that the node has recorded."""
        async with self.api(node) as api:
            response = await api._transport.call(Request("GET", "/metrics"))
        counted = re.search(rb"^medlock_evidence_total (\S+)$", response.body, re.MULTILINE)
        assert counted is not None
        return int(float(counted[1]))

    async def why_stalled(self, node: str) -> dict[str, Any]:
        return await self.get(node, "/v1/consensus")

    def new_transaction(self) -> BuiltTransaction:
        """Returns an independent, valid transaction in which hospital A enrolls a clinician."""
        builder = TransactionBuilder(
            self.network, self.wallet("hospital-a-administrator"), random_bytes
        )
        builder.enroll(card(new_wallet("clinician", "hospital-a", random_bytes)))
        return builder.sign(in_half_an_hour_ms())

    async def commit(self, node: str, deadline_s: float = TIMEOUT_S) -> int:
        """Commits a new transaction through `node` and returns the block height."""
        async with self.api(node, "hospital-a-administrator", deadline_s) as api:
            submitted = await api.submit(self.new_transaction().raw)
        assert submitted.result is not None
        assert submitted.result.ok
        assert submitted.height is not None
        return submitted.height

    async def wait_for_height(self, node: str, height: int) -> None:
        """Waits until `node` has the block at `height`."""
        async with self.api(node) as api:

            async def has_block() -> bool:
                return bool((await api.get_json("/v1/status"))["height"] >= height)

            await async_until(has_block, f"height {height} at {node}", poll_s=POLL_S)

    async def wait_for_agreement(self, height: int = 0, *, idle: bool = False) -> dict[str, Any]:
        """Waits until all nodes are at the same block, at `height` or above. Returns one status.

        With `idle`, the nodes must also have no pending transactions and no missing attachments.
        """
        async with AsyncExitStack() as stack:
            apis = [await stack.enter_async_context(self.api(name)) for name in self.names]

            async def agreed() -> dict[str, Any] | None:
                seen = await asyncio.gather(*(api.get_json("/v1/status") for api in apis))
                if idle and any(
                    each["mempool"]["transactions"] or each["attachments_missing"] for each in seen
                ):
                    return None
                tips = {(each["height"], each["block_hash"], each["state_root"]) for each in seen}
                return seen[0] if len(tips) == 1 and seen[0]["height"] >= height else None

            return await async_until(agreed, "the nodes to agree", poll_s=POLL_S)

    async def wait_for_view_change(self, *names: str) -> None:
        """Waits until the nodes have timed out on their primary and wait for view changes."""

        async def is_waiting() -> bool:
            stalls = [await self.why_stalled(name) for name in names]
            return all(each["waiting_for"] == "view-changes" for each in stalls)

        await async_until(is_waiting, f"a view change at {names}", poll_s=POLL_S)

    async def is_committed_on_all(self, transactions: list[bytes]) -> bool:
        """Returns whether every node has committed all of `transactions`."""
        for name in self.names:
            async with self.api(name) as api:
                found = await asyncio.gather(*map(api.transaction, transactions))
            if any(each.status != "committed" for each in found):
                return False
        return True


@contextmanager
def running(
    path: Path, *options: str, names: tuple[str, ...] = NODES, tls: bool = False
) -> Iterator[Testnet]:
    """Starts a network in `path` with `options` for `testnet up`, and stops it afterward."""
    network = Testnet(path, names)
    if tls:
        network.make()
        network.secure()
    network.up(*options)
    try:
        yield network
    except Exception as error:
        error.add_note(network.local.report())
        raise
    finally:
        network.down()


def has_files(pid: int) -> bool:
    """Returns whether the process still exists and is not a zombie."""
    # The main thread may exit first, but files are closed only when the last thread exits.
    return not _thread_states(pid) <= {b"Z", b"X"}


def is_stopped(pid: int) -> bool:
    """Returns whether every thread has stopped, including any that was in the middle of a write."""
    return _thread_states(pid) <= {b"T", b"t"}


def _thread_states(pid: int) -> set[bytes]:
    """Returns the states of the threads (see proc(5)), ignoring threads that exit meanwhile."""
    states = set()
    with suppress(FileNotFoundError, ProcessLookupError):
        for each in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                states.add((each / "stat").read_bytes().rpartition(b")")[2].split()[0])
    return states


def in_half_an_hour_ms() -> int:
    return time.time_ns() // 1_000_000 + VALID_MS


@asynccontextmanager
async def load(network: Testnet, nodes: tuple[str, ...]) -> AsyncIterator[list[bytes]]:
    """Runs one client per node that submits transactions in sequence.

    Yields a growing list of the ids that were acknowledged as committed. Transactions that are
    still pending on exit are abandoned.
    """
    acknowledged: list[bytes] = []

    async def client(name: str) -> None:
        async with network.api(name, "hospital-a-administrator") as api:
            while True:
                signed = network.new_transaction()
                await api.submit(signed.raw)
                acknowledged.append(signed.id)

    async with asyncio.TaskGroup() as tasks:
        clients = [tasks.create_task(client(name)) for name in nodes]
        try:
            yield acknowledged
        finally:
            for each in clients:
                each.cancel()
