"""Nodes join, vote, rotate keys and leave, through the command line.

The tests share one network, and each continues where the previous one ended.
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from client.api import Client, connect
from client.builder import TransactionBuilder
from client.transport import RetryPolicy
from testnet.ports import free_ports
from tests.network.harness import Testnet, in_half_an_hour_ms, load, medlock, running
from tests.network.tls import secure
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until
from tests.support.zygote import Fork

pytestmark = [pytest.mark.network, pytest.mark.long]
A, B, MANUFACTURER, WHOLESALER, NEW = (
    "hospital-a",
    "hospital-b",
    "manufacturer",
    "wholesaler",
    "pharmacy",
)


class Newcomer:
    """The pharmacy's node, which is not part of the initial test network."""

    def __init__(self, network: Testnet) -> None:
        self.network = network
        self.path = network.path / NEW
        self.api_at, self.p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
        self.base = ""
        self._process: Fork | None = None

    def start(self) -> None:
        self._process = Fork(("run", "--dir", self.path, "--log-target", "file"))

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait()
            self._process = None

    @asynccontextmanager
    async def api(self) -> AsyncIterator[Client]:
        wallet = self.network.wallet(NEW)
        identity = (wallet.principal, wallet.signing_key)
        async with connect(self.base, identity, RetryPolicy(deadline_s=TIMEOUT_S)) as api:
            yield api

    async def status(self) -> dict[str, Any]:
        async with self.api() as api:
            return await api.get_json("/v1/status")

    async def has_reached(self, height: int, phase: str | None = None) -> bool:
        status = await self.status()
        return status["height"] >= height and phase in {None, status["phase"]}

    def log(self) -> str:
        return "".join(path.read_text() for path in sorted((self.path / "log").iterdir()))


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Testnet]:
    with running(tmp_path_factory.mktemp("membership") / "testnet", tls=True) as made:
        yield made


@pytest.fixture(scope="module")
def newcomer(network: Testnet) -> Iterator[Newcomer]:
    made = Newcomer(network)
    yield made
    made.kill()


def vote(network: Testnet, proposal: str, voter: str, *urls: str) -> dict[str, Any]:
    """Votes for the proposal, with readiness statements from the nodes at the given URLs."""
    options = [option for base in urls for option in ("--ask", base)]
    output = network.run(
        "consortium",
        "proposal",
        "vote",
        proposal,
        "for",
        "--json",
        "--as",
        f"{voter}-administrator",
        *options,
    )
    document: dict[str, Any] = output.document
    return document


async def vote_directly(network: Testnet, proposal: str, *voters: str) -> None:
    """Submits the votes before the deciding one directly through the API."""
    for voter in voters:
        name = f"{voter}-administrator"
        builder = TransactionBuilder(network.network, network.wallet(name), random_bytes)
        builder.vote(bytes.fromhex(proposal), "for")
        async with network.api(A, name) as api:
            done = await api.submit(builder.sign(in_half_an_hour_ms()).raw)
        assert done.result is not None
        assert done.result.ok


def propose(network: Testnet, *arguments: str) -> str:
    output = network.run(
        "consortium", "validator", *arguments, "--json", "--as", f"{A}-administrator"
    )
    proposal: str = output.document["proposal"]
    return proposal


async def seals(network: Testnet, node: str, height: int) -> list[str]:
    """Returns the validators that signed the block."""
    async with network.api(node) as api:
        block = await api.get_json(f"/v1/blocks/{height}")
    return [seal["validator"] for seal in block["certificate"]["seals"]]


async def validators(network: Testnet, node: str = A) -> list[str]:
    found: list[str] = (await network.get(node))["validators"]
    return found


async def test_a_member_creates_and_announces_a_node_that_then_follows_the_chain(
    network: Testnet, newcomer: Newcomer
) -> None:
    await network.commit(A)
    genesis = network.path / "genesis.json"
    listening = ("--api-listen", newcomer.api_at, "--p2p-listen", newcomer.p2p_at)
    medlock("init", "--org", NEW, "--genesis", genesis, "--dir", newcomer.path, *listening)
    newcomer.base = secure(newcomer.path)
    newcomer.start()
    await async_until(lambda: newcomer.has_reached(0, "observing"))
    unannounced = "the node of pharmacy has not been announced with this key"
    await async_until(lambda: unannounced in newcomer.log())
    announce = ("node", "announce", "--dir", newcomer.path, "--json")
    alone = medlock(*announce, exit_code=2)
    assert "pass --api with the URL" in alone.err
    made = medlock(*announce, "--api", network.base(A)).document
    assert (made["announced"], made["validator"]) == (True, False)
    await async_until(lambda: newcomer.has_reached(made["height"], "observing"))
    assert medlock(*announce).document["announced"] is False, (
        "the node's own API must know it by now"
    )
    height = await network.commit(B)
    await async_until(lambda: newcomer.has_reached(height, "observing"))
    assert NEW not in await validators(network)


async def test_a_validator_admitted_while_down_votes_after_its_restart(
    network: Testnet, newcomer: Newcomer
) -> None:
    proposal = propose(network, "admit", NEW)
    await vote_directly(network, proposal, A, B, MANUFACTURER)
    await network.wait_for_agreement()
    decides = partial(vote, network, proposal, WHOLESALER, newcomer.base)
    deciding = asyncio.create_task(asyncio.to_thread(decides))

    async def changed() -> bool:
        return NEW in await validators(network)

    await async_until(changed)
    newcomer.kill()
    assert (await deciding)["status"] == "enacted"
    height = await network.commit(A)
    assert NEW not in await seals(network, A, height)

    newcomer.start()
    await async_until(lambda: newcomer.has_reached(height))
    network.kill_and_wait(WHOLESALER)
    height = await network.commit(A)
    assert await seals(network, A, height) == sorted([A, B, MANUFACTURER, NEW]), (
        "the quorum is four of five"
    )


async def test_a_receipt_from_after_the_change_verifies_offline(
    network: Testnet, tmp_path: Path
) -> None:
    signed = network.new_transaction()
    async with network.api(A, f"{A}-administrator") as api:
        await api.submit(signed.raw)
    file, genesis = tmp_path / "receipt", network.path / "genesis.json"
    network.run("receipt", "get", signed.id.hex(), "-o", file, "--as", A)
    output = medlock("receipt", "verify", file, "--genesis", genesis)
    assert b"VALID" in output.out
    assert b"4 of 5 signatures" in output.out


async def test_a_dead_validator_is_removed_and_returns_as_an_observer(
    network: Testnet, newcomer: Newcomer
) -> None:
    proposal = propose(network, "remove", WHOLESALER)
    await vote_directly(network, proposal, A, B, MANUFACTURER)
    height = (await network.get(A))["height"]
    await network.wait_for_height(B, height)
    await async_until(lambda: newcomer.has_reached(height))
    ready = (network.base(A), network.base(B), newcomer.base)
    voting = ("vote", proposal, "for", "--as", f"{NEW}-administrator")
    rejected = network.run("consortium", "proposal", *voting, "--ask", ready[0], exit_code=1)
    assert "validator.not_ready" in rejected.err, "one of four is not a quorum"
    done = vote(network, proposal, NEW, *ready)
    assert (done["status"], done["ready"]) == ("enacted", sorted([A, B, NEW]))
    assert await validators(network) == sorted([A, B, MANUFACTURER, NEW])

    network.up()
    height = await network.commit(A)

    async def follows() -> bool:
        status = await network.get(WHOLESALER)
        return status["height"] >= height and status["phase"] == "observing"

    await async_until(follows)
    assert WHOLESALER not in await seals(network, A, height)


async def test_a_key_is_rotated_under_load(network: Testnet) -> None:
    path = network.path / B
    listed = network.run("consortium", "organization", "list", "--as", A, "--json").document
    (before,) = (each for each in listed["organizations"] if each["id"] == B)
    async with load(network, (A, MANUFACTURER)) as acknowledged:
        medlock("stop", "--dir", path)
        made = medlock("node", "rotate-key", "--dir", path, "--json").document
        assert made["made"]
        assert made["consensus_key"] != before["node"]["consensus_key"]
        network.up()
        announced = medlock("node", "announce", "--dir", path, "--json").document
        assert (announced["validator"], announced["consensus_key"]) == (True, made["consensus_key"])
        held = len(acknowledged)
        await async_until(lambda: len(acknowledged) > held + 5)
    network.kill_and_wait(MANUFACTURER)
    height = await network.commit(A)
    assert B in await seals(network, A, height), "the quorum must include B"
    assert await network.equivocation_count(A) == 0
