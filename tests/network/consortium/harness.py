"""Four members whose nodes a test starts and stops individually, on either software version."""

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from chain.transaction import SIGNED, Transaction, sign_transaction
from client.api import Client, connect
from client.errors import ApiError
from client.transport import RetryPolicy
from client.wallets.wallet import Wallet, load_wallet
from ledger.actions import ACTION
from ledger.ids import member_owned
from ledger.schema.consortium import ProposalVote
from ledger.schema.identity import PrincipalEnroll
from node.operator.directory import Directory
from node.operator.keys import ADMINISTRATOR_WALLET
from testnet import creation
from testnet.plan import plan_members
from tests.ledger.harness import ENCRYPTION, key
from tests.network.harness import NODES, CommandResult, Testnet, in_half_an_hour_ms, run
from tests.network.tls import trust
from tests.support import zygote
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until

A, B, MANUFACTURER, WHOLESALER = NODES
NEW = "clinic"
ROOT = Path(__file__).parents[3]
OLD_VERSION, NEXT_VERSION = "", "tests.support.next_version"
"""The modules that turn the product into each version (see `zygote.program`)."""
POLL_S = 0.2
PAUSE_S = 0.8
"""The interval at which all clients submit together, so that their transactions share blocks."""


class Consortium:
    """The members' node directories and their running processes."""

    def __init__(self, path: Path) -> None:
        self.testnet = Testnet(path / "testnet")
        four = tuple(each for each in plan_members(4) if each.with_node)
        with patch.object(creation, "plan_members", return_value=four):
            self.testnet.make()
        self.testnet.secure()
        self.genesis = self.testnet.path / "genesis.json"
        self.paths = {name: self.testnet.path / name for name in NODES} | {NEW: path / NEW}
        self.bases = {name: self.testnet.base(name) for name in NODES}
        self.processes: dict[str, zygote.Fork] = {}
        self.accepted: list[bytes] = []
        """The ids of all transactions that a node accepted, whether or not they are committed
        yet."""
        self.activation = ""
        """The id of the proposal to activate the next rules version."""
        self._wallets: dict[str, Wallet] = {}

    def start(self, name: str, version: str = OLD_VERSION) -> None:
        command = ["run", "--dir", str(self.paths[name]), "--log-target", "file"]
        with self._stderr(name).open("w") as stderr:
            self.processes[name] = zygote.Fork(
                command,
                (0, 1, stderr.fileno()),
                environ=os.environ | {"MEDLOCK_STORAGE_RESERVE_BYTES": "0"},
                servers=zygote.program(version).parent,
            )

    def _stderr(self, name: str) -> Path:
        return self.testnet.path.parent / f"{name}.stderr"

    async def wait_for_exit(self, name: str, by: signal.Signals | None = None) -> tuple[int, str]:
        """Sends the signal `by`, if given, and waits for the node. Returns its exit code and
        stderr."""
        process = self.processes.pop(name)
        if by is not None:
            process.send_signal(by)
        return await asyncio.to_thread(process.wait), self._stderr(name).read_text()

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()

    async def restart(self, name: str, version: str) -> None:
        assert (await self.wait_for_exit(name, signal.SIGTERM))[0] == 0
        self.start(name, version)
        await self.wait_until_ready(name)

    async def wait_until_ready(self, *names: str) -> None:
        async def is_ready() -> bool:
            return not any([(await self.status(name))["reasons"] for name in names])

        await async_until(is_ready, poll_s=POLL_S)

    def log(self, name: str) -> str:
        return "".join(path.read_text() for path in sorted((self.paths[name] / "log").iterdir()))

    async def medlock(
        self, *arguments: object, version: str = OLD_VERSION, exit_code: int = 0
    ) -> CommandResult:
        command = [str(zygote.program(version)), *map(str, arguments)]
        output = await asyncio.to_thread(run, command, trust())
        assert output.exit_code == exit_code, (
            f"{arguments} exited with {output.exit_code}: {output.err}"
        )
        return output

    async def run_as(self, name: str, *arguments: object, **options: Any) -> Any:
        """Runs a command at a member's own node, once that has caught up with B. Returns its
        JSON."""
        if {name, B} <= self.processes.keys():
            await self.wait_for_height((await self.status(B))["height"], name)
        return (
            await self.medlock(*arguments, "--dir", self.paths[name], "--json", **options)
        ).document

    def administrator(self, name: str) -> Wallet:
        if name not in self._wallets:
            directory = Directory(self.paths[name])
            passphrase = directory.passphrase(directory.load_config({}, {}).config)
            self._wallets[name] = load_wallet(
                directory.keys_path / ADMINISTRATOR_WALLET, passphrase
            )
        return self._wallets[name]

    @asynccontextmanager
    async def api(
        self, node: str, member: str = B, deadline_s: float = TIMEOUT_S
    ) -> AsyncIterator[Client]:
        wallet = self.administrator(member)
        retry_policy = RetryPolicy(deadline_s=deadline_s, attempt_s=deadline_s)
        async with connect(
            self.bases[node], (wallet.principal, wallet.signing_key), retry_policy
        ) as api:
            yield api

    async def status(self, node: str) -> dict[str, Any]:
        async with self.api(node) as api:
            return await api.get_json("/v1/status")

    async def wait_for_height(self, height: int, *names: str) -> None:
        async def have_it() -> bool:
            return all([(await self.status(name))["height"] >= height for name in names])

        await async_until(have_it, poll_s=POLL_S)

    def signed(self, member: str, *actions: Any) -> bytes:
        wallet, encoded = self.administrator(member), tuple(map(ACTION.encode, actions))
        body = Transaction(wallet.principal, random_bytes(16), in_half_an_hour_ms(), encoded, ())
        genesis_hash = self.testnet.network.genesis_hash
        return SIGNED.encode(sign_transaction(body, wallet.signing_key, genesis_hash))

    async def submit(self, node: str, member: str, *actions: Any) -> int:
        """Commits `actions` and returns the block height."""
        async with self.api(node, member, TIMEOUT_S) as api:
            done = await api.submit(self.signed(member, *actions))
        assert done.result.ok
        return done.height

    async def vote(self, opened: dict[str, Any], *members: str) -> None:
        """Submits votes that need no readiness statement directly to B's node."""
        await self.wait_for_height(opened["height"], B)
        proposal = opened["proposal"]
        for member in members:
            await self.submit(B, member, ProposalVote(bytes.fromhex(proposal), "for"))

    def readiness_options(self, *names: str) -> list[str]:
        return [word for name in names for word in ("--ask", self.bases[name])]

    @asynccontextmanager
    async def load(self) -> AsyncIterator[None]:
        """Runs one client per founding node, which submits transactions without awaiting
        commits."""

        async def client(node: str) -> None:
            while True:
                with contextlib.suppress(ApiError):  # The node is down or stopping.
                    async with self.api(node, deadline_s=1) as api:
                        while True:
                            raw = self.signed(B, enrollment())
                            started_s = time.monotonic()
                            self.accepted.append((await api.submit(raw, wait="accepted")).id)
                            # Slow down on a busy machine, or restarted nodes never catch up.
                            await asyncio.sleep(10 * (time.monotonic() - started_s))
                            await asyncio.sleep(PAUSE_S - time.monotonic() % PAUSE_S)
                await asyncio.sleep(PAUSE_S)

        async with asyncio.TaskGroup() as tasks:
            clients = [tasks.create_task(client(name)) for name in NODES]
            try:
                yield
            finally:
                for each in clients:
                    each.cancel()

    async def wait_for_agreement(self, *names: str) -> dict[str, Any]:
        """Waits until the nodes are at the same block with empty mempools. Returns one status."""

        async def agreed() -> dict[str, Any] | None:
            seen = [await self.status(name) for name in names]
            tips = {(each["block_hash"], each["state_root"]) for each in seen}
            is_idle = not any(each["mempool"]["transactions"] for each in seen)
            return seen[0] if len(tips) == 1 and is_idle else None

        return await async_until(agreed, poll_s=POLL_S)


def enrollment(member: str = B) -> PrincipalEnroll:
    return PrincipalEnroll(
        member_owned(random_bytes(16), member), "clinician", key("anybody").public, ENCRYPTION
    )
