"""Four members whose nodes a test starts and stops one by one, each with either release."""

import asyncio
import contextlib
import signal
import subprocess
import sys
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
from ledger.schema.consortium import ProposalVote
from ledger.schema.identity import PrincipalEnrol
from node.operator.keys import ADMINISTRATOR_WALLET, find_passphrase
from testnet import creation
from testnet.plan import plan_members
from tests.ledger.harness import ENCRYPTION, key
from tests.network.harness import NODES, CommandResult, Testnet, in_half_an_hour_ms, run
from tests.support import zygote
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until

A, B, MAKER, SELLER = NODES
NEW = "clinic"
ROOT = Path(__file__).parents[3]
OLD_RELEASE, NEXT_RELEASE = "cli", "tests.support.next_release"
PAUSE_S = 0.4
"""Between the transactions of a client, so that the commands get a processor too."""


class Consortium:
    """Node directories, and the processes that run in them."""

    def __init__(self, path: Path) -> None:
        self.testnet = Testnet(path / "testnet")
        four = tuple(each for each in plan_members(4) if each.with_node)
        with patch.object(creation, "plan_members", return_value=four):
            self.testnet.make()
        self.genesis = self.testnet.path / "genesis.json"
        self.paths = {name: self.testnet.path / name for name in NODES} | {NEW: path / NEW}
        self.bases = {name: self.testnet.base(name) for name in NODES}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.accepted: list[bytes] = []
        """What a node has said that it accepted, whether it was committed by then or not."""
        self.activation = ""
        """The id of that proposal."""
        self._wallets: dict[str, Wallet] = {}

    def start(self, name: str, release: str = OLD_RELEASE) -> None:
        command = ["run", "--dir", str(self.paths[name]), "--log-target", "file"]
        self.processes[name] = subprocess.Popen(
            [sys.executable, "-m", release, *command], cwd=ROOT, stderr=subprocess.PIPE
        )

    async def ended(self, name: str, by: signal.Signals | None = None) -> tuple[int, str]:
        """The exit code and the last words of a node."""
        process = self.processes.pop(name)
        if by is not None:
            process.send_signal(by)
        _, stderr = await asyncio.to_thread(process.communicate, timeout=TIMEOUT_S)
        return process.returncode, stderr.decode()

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.communicate()

    async def restart(self, name: str, release: str) -> None:
        assert (await self.ended(name, signal.SIGTERM))[0] == 0
        self.start(name, release)
        await self.ready(name)

    async def ready(self, *names: str) -> None:
        async def is_ready() -> bool:
            return not any([(await self.status(name))["reasons"] for name in names])

        await async_until(is_ready)

    def log(self, name: str) -> str:
        return "".join(path.read_text() for path in sorted((self.paths[name] / "log").iterdir()))

    async def medlock(
        self, *arguments: object, release: str = OLD_RELEASE, exit_code: int = 0
    ) -> CommandResult:
        program = (
            [str(zygote.program())] if release == OLD_RELEASE else [sys.executable, "-m", release]
        )
        command = [*program, *map(str, arguments)]
        output = await asyncio.to_thread(run, command, {"PYTHONPATH": str(ROOT)})
        assert output.exit_code == exit_code, (
            f"{arguments} ended with {output.exit_code}: {output.err}"
        )
        return output

    async def by(self, name: str, *arguments: object, **how: Any) -> Any:
        """The document of a command of the member `name`, at its own node, once that has what
        B's has."""
        if {name, B} <= self.processes.keys():
            await self.wait_for_height((await self.status(B))["height"], name)
        return (await self.medlock(*arguments, "--dir", self.paths[name], "--json", **how)).document

    def administrator(self, name: str) -> Wallet:
        if name not in self._wallets:
            keys = self.paths[name] / "keys"
            self._wallets[name] = load_wallet(keys / ADMINISTRATOR_WALLET, find_passphrase(keys))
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

        await async_until(have_it)

    def signed(self, member: str, *actions: Any) -> bytes:
        wallet, encoded = self.administrator(member), tuple(map(ACTION.encode, actions))
        body = Transaction(
            wallet.principal, random_bytes(16), in_half_an_hour_ms(), encoded, (), ()
        )
        genesis_hash = self.testnet.network.genesis_hash
        return SIGNED.encode(sign_transaction(body, wallet.signing_key, genesis_hash))

    async def submit(self, node: str, member: str, *actions: Any) -> int:
        """Has `actions` committed; the height."""
        async with self.api(node, member, TIMEOUT_S) as api:
            done = await api.submit(self.signed(member, *actions))
        assert done.result.ok
        return done.height

    async def vote(self, opened: dict[str, Any], *members: str) -> None:
        """Votes that need no readiness, without a process for each, at B's node."""
        await self.wait_for_height(opened["height"], B)
        proposal = opened["proposal"]
        for member in members:
            await self.submit(B, member, ProposalVote(bytes.fromhex(proposal), "for"))

    def asking(self, *names: str) -> list[str]:
        return [word for name in names for word in ("--ask", self.bases[name])]

    @asynccontextmanager
    async def load(self) -> AsyncIterator[None]:
        """A client for each founder's node, which does not wait for commits."""

        async def client(node: str) -> None:
            while True:
                with contextlib.suppress(ApiError):  # Its node is down or stopping.
                    async with self.api(node, deadline_s=1) as api:
                        while True:
                            raw = self.signed(B, enrolment())
                            self.accepted.append((await api.submit(raw, wait="accepted")).id)
                            await asyncio.sleep(PAUSE_S)
                await asyncio.sleep(PAUSE_S)

        async with asyncio.TaskGroup() as tasks:
            clients = [tasks.create_task(client(name)) for name in NODES]
            try:
                yield
            finally:
                for each in clients:
                    each.cancel()

    async def agree(self, *names: str) -> dict[str, Any]:
        """Waits until all are at one block and nothing waits; one of their answers."""

        async def agreed() -> dict[str, Any] | None:
            seen = [await self.status(name) for name in names]
            tips = {(each["block_hash"], each["state_root"]) for each in seen}
            is_idle = not any(each["mempool"]["transactions"] for each in seen)
            return seen[0] if len(tips) == 1 and is_idle else None

        return await async_until(agreed)


def enrolment() -> PrincipalEnrol:
    return PrincipalEnrol(random_bytes(16), "clinician", key("anybody").public, ENCRYPTION)
