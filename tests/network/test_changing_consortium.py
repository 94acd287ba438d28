"""A consortium of four admits a fifth member, changes a limit, upgrades and releases its first
member: over real processes, by the command line, and under load.

One story, told by one network: each test goes on where the one before ended. The next release is
`tests.next_release`.
"""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from chain.receipt import RECEIPT, verify_receipt
from chain.transaction import SIGNED, Transaction, sign_transaction
from client.api import Api, connect
from client.errors import ApiError
from client.genesis_file import load_genesis
from client.transport import Call, RetryPolicy
from client.wallet import Wallet, load_wallet
from ledger.actions import ACTION
from ledger.schema.consortium import ProposalVote
from ledger.schema.identity import PrincipalEnrol
from node.operator.keys import ADMINISTRATOR_WALLET, find_passphrase
from testnet import creation
from testnet.plan import free_ports, plan_members
from tests.ledger.ledger_world import ENCRYPTION, key
from tests.network.world import (
    ASK_S,
    NODES,
    WAIT_S,
    Said,
    Testnet,
    in_half_an_hour_ms,
    run,
    until,
)
from tests.next_release import NoticePost

pytestmark = [pytest.mark.network, pytest.mark.long]
A, B, MAKER, SELLER = NODES
NEW = "clinic"
ROOT = Path(__file__).parents[2]
OLD_RELEASE, NEXT_RELEASE = "cli", "tests.next_release"
AFTER_BLOCKS = 20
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
        _, said = await asyncio.to_thread(process.communicate, timeout=WAIT_S)
        return process.returncode, said.decode()

    async def restart(self, name: str, release: str) -> None:
        assert (await self.ended(name, signal.SIGTERM))[0] == 0
        self.start(name, release)
        await self.ready(name)

    async def ready(self, *names: str) -> None:
        async def is_ready() -> bool:
            return not any([(await self.status(name))["reasons"] for name in names])

        await until(is_ready)

    def log(self, name: str) -> str:
        return "".join(path.read_text() for path in sorted((self.paths[name] / "log").iterdir()))

    async def medlock(
        self, *arguments: object, release: str = OLD_RELEASE, exit_code: int = 0
    ) -> Said:
        command = [sys.executable, "-m", release, *map(str, arguments)]
        said = await asyncio.to_thread(run, command, {"PYTHONPATH": str(ROOT)})
        assert said.exit_code == exit_code, f"{arguments} ended with {said.exit_code}: {said.err}"
        return said

    async def by(self, name: str, *arguments: object, **how: Any) -> Any:
        """The document of a command of the member `name`, at its own node."""
        return (await self.medlock(*arguments, "--dir", self.paths[name], "--json", **how)).document

    def administrator(self, name: str) -> Wallet:
        if name not in self._wallets:
            keys = self.paths[name] / "keys"
            self._wallets[name] = load_wallet(keys / ADMINISTRATOR_WALLET, find_passphrase(keys))
        return self._wallets[name]

    @asynccontextmanager
    async def api(
        self, node: str, member: str = B, deadline_s: float = ASK_S
    ) -> AsyncIterator[Api]:
        wallet = self.administrator(member)
        patience = RetryPolicy(deadline_s=deadline_s, attempt_s=deadline_s)
        async with connect(
            self.bases[node], (wallet.principal, wallet.signing_key), patience
        ) as api:
            yield api

    async def status(self, node: str) -> dict[str, Any]:
        async with self.api(node) as api:
            return await api.get_document("/v1/status")

    async def reached(self, height: int, *names: str) -> None:
        async def have_it() -> bool:
            return all([(await self.status(name))["height"] >= height for name in names])

        await until(have_it)

    def signed(self, member: str, *actions: Any) -> bytes:
        wallet, encoded = self.administrator(member), tuple(map(ACTION.encode, actions))
        body = Transaction(wallet.principal, os.urandom(16), in_half_an_hour_ms(), encoded, (), ())
        genesis_hash = self.testnet.network.genesis_hash
        return SIGNED.encode(sign_transaction(body, wallet.signing_key, genesis_hash))

    async def submit(self, node: str, member: str, *actions: Any) -> int:
        """Has `actions` committed; the height."""
        async with self.api(node, member, WAIT_S) as api:
            done = await api.submit(self.signed(member, *actions))
        assert done.result.ok
        return done.height

    async def vote(self, proposal: str, *members: str) -> None:
        """Votes that need no readiness, without a process for each."""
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

        return await until(agreed)


async def failing_routes(consortium: Consortium, node: str) -> list[str]:
    """Of the documents that a node serves, those for which it meets an unexpected error."""
    failing = []
    async with consortium.api(node, deadline_s=1) as api:
        for path, methods in (await api.get_document("/openapi.json"))["paths"].items():
            if "get" in methods and "{" not in path and path not in {"/v1/events", "/readyz"}:
                try:
                    await api._transport.call(Call("GET", path))
                except ApiError as error:
                    failing += [path] if error.status == 500 else []
    return failing


def enrolment() -> PrincipalEnrol:
    return PrincipalEnrol(os.urandom(16), "clinician", key("anybody").public, ENCRYPTION)


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    made = Consortium(tmp_path_factory.mktemp("changing"))
    for name in NODES:
        made.start(name)
    yield made
    for process in made.processes.values():
        process.kill()
        process.communicate()


async def test_a_fifth_member_is_admitted_gets_a_seat_and_reads_what_is_shared_with_it(
    consortium: Consortium,
) -> None:
    await consortium.ready(*NODES)
    founders = {name: each.pid for name, each in consortium.processes.items()}
    testnet, path = ("--dir", consortium.testnet.path, "--json"), consortium.paths[NEW]
    sample = ROOT / "configs/samples/story/patient.json"
    put = await consortium.medlock("record", "put", sample, "--as", B, *testnet)
    record = put.document["records"][-1]

    api_at, p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
    consortium.bases[NEW] = f"http://{api_at}"
    await consortium.medlock(
        *("init", "--org", NEW, "--role", "clinic", "--genesis", consortium.genesis, "--dir", path),
        *("--api-listen", api_at, "--p2p-listen", p2p_at),
    )
    consortium.start(NEW)
    (waiting,) = (await until(lambda: consortium.status(NEW)))["reasons"]
    assert waiting["code"] == "member.not_admitted"
    assert "waiting to be admitted" in consortium.log(NEW)
    assert await failing_routes(consortium, NEW) == []

    async with consortium.load():
        altered = path.parent / "altered.json"
        altered.write_text((path / "card.json").read_text().replace(p2p_at, "127.0.0.1:9"))
        refused = await consortium.medlock(
            "organization", "admit", altered, "--dir", consortium.paths[A], exit_code=3
        )
        assert "the card was changed after it was signed" in refused.err
        opened = await consortium.by(A, "organization", "admit", path / "card.json")
        await consortium.vote(opened["proposal"], A, B, MAKER)
        await consortium.ready(NEW)

        opened = await consortium.by(A, "validator", "admit", NEW)
        await consortium.vote(opened["proposal"], A, B)
        deciding = ("proposal", "vote", opened["proposal"], "for", *consortium.asking(NEW))
        assert (await consortium.by(MAKER, *deciding))["status"] == "enacted"

        reading = ("record", "get", record["id"], "--dir", path)
        await consortium.medlock(*reading, exit_code=5)
        patient = f"patient-{record['patient']}"
        await consortium.medlock("consent", "grant", NEW, "--as", patient, *testnet)
        assert record["type"].encode() in (await consortium.medlock(*reading)).out
    assert NEW in (await consortium.agree(*NODES, NEW))["validators"]
    assert {name: consortium.processes[name].pid for name in NODES} == founders
    assert all(each.poll() is None for each in consortium.processes.values())


async def test_a_limit_changes_while_one_node_is_off_and_another_is_killed(
    consortium: Consortium,
) -> None:
    many = [enrolment() for _ in range(65)]
    async with consortium.load():
        await consortium.ended(SELLER, signal.SIGTERM)
        settings = ("actions_max=64", "term_blocks=20", "timeout_base_ms=800")
        opened = await consortium.by(A, "parameters", "propose", *settings)
        await consortium.vote(opened["proposal"], A, B, MAKER)
        deciding = consortium.signed(NEW, ProposalVote(bytes.fromhex(opened["proposal"]), "for"))
        async with consortium.api(B, NEW) as api:
            consortium.accepted.append((await api.submit(deciding, wait="accepted")).id)
        await consortium.ended(NEW, signal.SIGKILL)
        for name in (SELLER, NEW):
            consortium.start(name)
        await consortium.ready(*NODES, NEW)
    await consortium.agree(*NODES, NEW)
    assert (await consortium.by(NEW, "parameters", "show"))["parameters"]["actions_max"] == 64
    for name in (*NODES, NEW):
        with pytest.raises(ApiError, match="too_many_actions"):
            await consortium.submit(name, B, *many)
    await consortium.submit(SELLER, B, *many[:64])


async def test_half_an_upgrade_activates_nothing_and_a_node_can_go_back(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (A, B):
            await consortium.restart(name, NEXT_RELEASE)
        await consortium.restart(A, OLD_RELEASE)
        await consortium.restart(A, NEXT_RELEASE)
        shown = await consortium.by(MAKER, "rules", "show")
        highest = {each["member"]: each["rules_version"] for each in shown["nodes"]}
        assert highest == {A: 2, B: 2, MAKER: 1, SELLER: 1, NEW: 1}

        opened = await consortium.by(
            B, "rules", "activate", 2, "--after", AFTER_BLOCKS, release=NEXT_RELEASE
        )
        consortium.activation = opened["proposal"]
        await consortium.vote(consortium.activation, A, B, MAKER)
        deciding = (
            "proposal",
            "vote",
            consortium.activation,
            "for",
            *consortium.asking(*NODES, NEW),
        )
        refused = await consortium.medlock(*deciding, "--dir", consortium.paths[NEW], exit_code=1)
        assert "rules.not_ready" in refused.err
        assert "medlock rules show says who has to upgrade" in refused.err

        refusals = []
        for name in (A, MAKER):
            with pytest.raises(ApiError) as caught:
                await consortium.submit(name, B, NoticePost(bytes(32)))
            refusals.append((caught.value.status, caught.value.code, caught.value.field))
        assert refusals[0] == refusals[1], "the next release refuses as the present one does"


async def test_the_rules_are_activated_and_a_node_that_went_back_stops_in_order(
    consortium: Consortium,
) -> None:
    async with consortium.load():
        for name in (MAKER, SELLER, NEW):
            await consortium.restart(name, NEXT_RELEASE)
    # Without load, so that the chain cannot reach the activation before the node has gone back.
    deciding = ("proposal", "vote", consortium.activation, "for", *consortium.asking(*NODES, NEW))
    first = (await consortium.by(NEW, *deciding, release=NEXT_RELEASE))["height"] + AFTER_BLOCKS
    await consortium.restart(SELLER, OLD_RELEASE)
    needs = f"this chain needs Medlock 0.2.0 or later from height {first}"

    async def warns() -> bool:
        return needs in consortium.log(SELLER)

    await until(warns)
    assert needs in (await consortium.status(SELLER))["warnings"][0]["cause"]
    async with consortium.load():
        for again in (OLD_RELEASE, NEXT_RELEASE):
            code, said = await consortium.ended(SELLER)
            assert (code, f"{needs}; install it and start again" in said) == (3, True)
            consortium.start(SELLER, again)
        await consortium.reached(first, *NODES, NEW)
        assert "starting from genesis" not in consortium.log(SELLER).partition(needs)[2]
        await consortium.submit(SELLER, B, NoticePost(bytes(32)))
    assert (await consortium.agree(*NODES, NEW))["rules"]["version"] == 2


async def test_the_first_member_is_released(consortium: Consortium) -> None:
    others = (B, MAKER, SELLER, NEW)
    async with consortium.load():
        opened = await consortium.by(B, "validator", "remove", A, release=NEXT_RELEASE)
        await consortium.vote(opened["proposal"], B, MAKER)
        deciding = ("proposal", "vote", opened["proposal"], "for", *consortium.asking(*others))
        assert (await consortium.by(NEW, *deciding, release=NEXT_RELEASE))["status"] == "enacted"
    await consortium.agree(A, *others)
    leaving = ("organization", "release", A, "--loss", "It has no patients.")
    opened = await consortium.by(B, *leaving, release=NEXT_RELEASE)
    await consortium.vote(opened["proposal"], B, MAKER, NEW)
    await consortium.submit(B, B, enrolment())
    assert A not in (await consortium.agree(*others))["peers"]
    with pytest.raises(ApiError):
        await consortium.submit(B, A, enrolment())
    assert (await consortium.ended(A, signal.SIGTERM))[0] == 0


async def test_a_node_without_a_chain_finds_members_that_genesis_does_not_name(
    consortium: Consortium,
) -> None:
    """The only node that runs is the one that is not a founder's."""
    height = (await consortium.status(NEW))["height"]
    for name in (B, MAKER, SELLER):
        await consortium.ended(name, signal.SIGTERM)
    shutil.rmtree(consortium.paths[SELLER] / "data")
    found = await consortium.by(SELLER, "node", "find-peers", "--api", consortium.bases[NEW])
    assert found == {"height": height, "nodes": sorted((B, MAKER, SELLER, NEW))}
    consortium.start(SELLER, NEXT_RELEASE)
    await consortium.reached(height, SELLER)
    await consortium.agree(SELLER, NEW)


async def test_all_that_was_accepted_has_a_receipt_that_verifies_offline(
    consortium: Consortium, tmp_path: Path
) -> None:
    """From the newest member's node, which has learnt the first blocks from the others."""
    genesis, on_chain = load_genesis(consortium.genesis), set()
    async with consortium.api(NEW) as api:
        for height in range(1, (await consortium.status(NEW))["height"] + 1):
            for each in (await api.get_document(f"/v1/blocks/{height}"))["transactions"]:
                raw = await api.receipt(bytes.fromhex(each["id"]))
                verify_receipt(RECEIPT.decode(raw), genesis)
                on_chain.add(each["id"])
    assert len(consortium.accepted) > AFTER_BLOCKS
    assert {each.hex() for each in consortium.accepted} - on_chain == set()
    export = tmp_path / "chain"
    await consortium.by(NEW, "chain", "export", "-o", export, release=NEXT_RELEASE)
    verifying = ("chain", "verify", export, "--genesis", consortium.genesis)
    await consortium.medlock(*verifying, release=NEXT_RELEASE)
    too_old = await consortium.medlock(*verifying, exit_code=3)
    assert "this chain needs Medlock 0.2.0 or later" in too_old.err, "and not: it is forged"
