"""Runs commands against an in-process validator, with the members' wallets in a folder.

The node belongs to hospital A. It runs that hospital's gateway.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest
import uvloop

from chain.genesis import TESTNET_PARAMETERS, Genesis, Member, NodeEntry, Parameters
from chain.transport import transport_certificate
from cli.keys import invitations
from client.cosigning import (
    ADD_CARD,
    ADD_SIGNATURE,
    Cosignature,
    Cosigning,
    CosigningApi,
    fingerprint,
    signed_bytes,
)
from client.crypto.sealing import new_private_key
from client.wallets.encrypted_file import KdfLimits
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from gateway.gateway import Gateway
from gateway.plugin import extension_of
from gateway.settings import GatewaySettings
from ledger.actions import Action
from ledger.prepare import prepare
from node.api.server.app import make_app
from node.api.server.listener import serve
from node.backend import Busy
from testnet.creation import PATIENT_SYSTEMS
from testnet.goods.names import PREFIXES
from testnet.state import PASSPHRASE, Testnet, TestnetNode, save_testnet
from tests.cli.terminal import Outcome, Terminal, forget_settings
from tests.gateway.harness import WallClock as GatewayClock
from tests.gateway.harness import open_gateway
from tests.node.api.solo import ME, Clock, Consortium, Solo
from tests.support.randomness import random_bytes

FAST = KdfLimits(1, 8_192)
MEMBERS: tuple[tuple[str, Any], ...] = (
    ("hospital-a", "hospital"),
    ("hospital-b", "hospital"),
    ("regulator", "regulator"),
)
STAFF: tuple[tuple[str, Any], ...] = (
    ("", "service"),
    ("-administrator", "administrator"),
    ("-doctor", "clinician"),
    ("-auditor", "auditor"),
)


class WallClock(Clock):
    """The real clock, because commands use it when they sign."""

    def __init__(self) -> None:
        super().__init__()
        self.follow_real_time()


class StaffedConsortium(Consortium):
    """A consortium with staff `wallets` named hospital-a, hospital-a-doctor, and so on."""

    members: ClassVar[tuple[tuple[str, Any], ...]] = MEMBERS

    def _genesis(self) -> Genesis:
        self.wallets: dict[str, Wallet] = {}
        node = NodeEntry(
            self.validator.public, transport_certificate(self.validator), ("127.0.0.1:1",)
        )
        members = []
        for name, role in self.members:
            key = new_private_key(self.random)
            staff = []
            for suffix, kind in STAFF:
                keys = (key,) if kind == "service" else ()
                wallet = new_wallet(kind, name, self.random, organization_keys=keys)
                self.wallets[name + suffix] = wallet
                staff.append(card(wallet))
            at = node if name == ME else None
            members.append(
                Member(
                    name, name.title(), role, key.public, tuple(staff), at, PREFIXES.get(name, ())
                )
            )
        parameters = Parameters(rules_version=3, **TESTNET_PARAMETERS)
        now_ms = int(time.time() * 1_000) - 1_000
        return Genesis("test-chain", now_ms, parameters, tuple(members), ME)


class CommandNode(Solo):
    """A node that commits immediately except for the actions in `held_back`."""

    held_back: tuple[type[Action], ...] = ()
    gateway: Gateway

    def status(self) -> dict[str, Any]:
        return super().status() | {
            "reasons": [],
            "epcis_policy": "binding" if self.gateway.supply.binding else "recording",
            "epcis_visibility": self.gateway.supply.visibility,
            "gateway": {"failures": self.gateway.failures.document()},
        }

    async def submit_many(
        self, submissions: Sequence[tuple[bytes, Sequence[bytes]]]
    ) -> list[bytes | Exception]:
        actions = [
            each for raw, _ in submissions for each in prepare(raw, self.genesis.parameters).actions
        ]
        if any(isinstance(each, self.held_back) for each in actions):
            raise Busy("test.held_back", "the test holds back this action")
        return await super().submit_many(submissions)


def save_wallets(path: Path, staffed_consortium: StaffedConsortium) -> None:
    """Saves the staff wallets the way a test network stores them."""
    folder = path / "wallets"
    folder.mkdir()
    (folder / PASSPHRASE).write_bytes(b"secret\n")
    (folder / PASSPHRASE).chmod(0o600)
    for name, wallet in staffed_consortium.wallets.items():
        save_wallet(folder / f"{name}.wallet", wallet, b"secret", random_bytes, FAST)


@contextmanager
def settings(path: Path, address: str) -> Iterator[None]:
    """Sets the environment so that commands use the wallets in `path` and the node at `address`."""
    with pytest.MonkeyPatch.context() as patch:
        forget_settings(patch)
        patch.setenv("MEDLOCK_API", address)
        patch.setenv("MEDLOCK_DIR", str(path))
        yield


@contextmanager
def serve_node(
    staffed_consortium: StaffedConsortium, path: Path
) -> Iterator[tuple[CommandNode, str]]:
    """Serves a new chain in a separate thread, and yields the node and its address."""
    clock = WallClock()
    command_node = CommandNode(staffed_consortium, path, clock)
    command_node.autocommit = True
    started, address = threading.Event(), ""
    end: Callable[[], object] = bool

    async def run() -> None:
        nonlocal address, end
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        options = GatewaySettings(path / "wallets", PATIENT_SYSTEMS)
        service = staffed_consortium.wallets[ME]
        gateway = open_gateway(path / "node", service, command_node, GatewayClock(clock), options)
        following = asyncio.create_task(gateway.run())
        command_node.gateway = gateway
        app = make_app(
            command_node, development=False, clock=clock, extension=extension_of(gateway)
        )
        runner = await serve(app, "127.0.0.1:0", None)
        address = runner.url
        serving = asyncio.create_task(runner.run())
        end = partial(loop.call_soon_threadsafe, ended.set)
        started.set()
        await ended.wait()
        await runner.cleanup()
        await serving
        following.cancel()
        with suppress(asyncio.CancelledError):
            await following
        gateway.close()

    thread = threading.Thread(target=lambda: uvloop.run(run()))
    thread.start()
    try:
        assert started.wait(10), "the node did not start"
        node = TestnetNode(ME, ME, "hospital", address, "")
        names = tuple(name for name, _ in staffed_consortium.members)
        save_testnet(
            Testnet(
                path,
                staffed_consortium.genesis.chain_id,
                staffed_consortium.genesis.hash.hex(),
                None,
                0,
                names,
                (node,),
            )
        )
        yield command_node, address
    finally:
        end()
        thread.join()
        command_node.close()


@dataclass
class MemberCommands:
    """Runs commands with the wallets in the folder."""

    terminal: Terminal
    path: Path
    command_node: CommandNode

    def run(self, *arguments: object) -> Outcome:
        return self.terminal.run(*arguments)

    def ok(self, *arguments: object) -> Any:
        """Runs a command that must succeed, and returns its JSON output."""
        outcome = self.run(*arguments, "--json")
        assert outcome.code == 0, outcome.err
        return outcome.document

    def output(self, *arguments: object) -> str:
        """Runs a command that must succeed, and returns its text output."""
        outcome = self.run(*arguments)
        assert outcome.code == 0, outcome.err
        return outcome.out

    def fails(self, *arguments: object) -> Any:
        """Runs a command that must fail, and returns its JSON error."""
        outcome = self.run(*arguments, "--json")
        assert outcome.code != 0, outcome.out
        assert outcome.out == ""
        error = outcome.error
        assert error["fix"]
        assert error["why"]
        return error

    def file(self, name: str, text: str) -> Path:
        path = self.path / name
        path.write_text(text, "utf-8")
        return path

    @contextmanager
    def cosigning(self, name: str) -> Iterator[tuple[str, str]]:
        """Makes wallet `name` co-sign for a waiting command. Yields the `--fingerprint` option."""
        wallet = load_wallet(self.path / "wallets" / f"{name}.wallet", b"secret")

        class Cosigner(CosigningApi):
            async def read(self) -> Cosigning:
                await self.post(ADD_CARD, card(wallet))
                found = await super().read()
                if found.draft is not None:
                    signature = wallet.signing_key.sign_raw(signed_bytes(found, found.draft))
                    await self.post(ADD_SIGNATURE, Cosignature(signature))
                return await super().read()

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(invitations, "CosigningApi", Cosigner)
            yield "--fingerprint", fingerprint(card(wallet))

    def id_of(self, wallet: str) -> str:
        path = self.path / "wallets" / f"{wallet}.wallet"
        return load_wallet(path, b"secret").principal.hex()


SAMPLES = Path(__file__).parents[2] / "configs" / "samples" / "patient"


@dataclass
class PatientCommands(MemberCommands):
    """Runs commands after hospital A has registered a patient."""

    pseudonym: str
    patient: str
    record: str
    category: str

    def permit(self, *options: str) -> str:
        document = self.ok("consent", "grant", "hospital-b", *options, "--as", self.patient)
        return str(document["consent"])
