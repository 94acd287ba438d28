"""Runs commands against an in-process validator, with the members' wallets in a folder.

The node belongs to hospital A. By default it grants the key after a logged access, as a gateway
would.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import pytest

from chain.genesis import TESTNET_PARAMETERS, Genesis, Member, NodeEntry, Parameters
from chain.keys import Suite
from chain.transport import transport_certificate
from cli.keys import invitations
from client.builder import TransactionBuilder
from client.crypto.category import CategoryName, Recipient, open_category_key
from client.crypto.sealing import new_private_key
from client.wallets.cosigning import Cosignature, Cosigning, CosigningApi, fingerprint, signed_bytes
from client.wallets.encrypted_file import KdfLimits
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from ledger.access import patient_queries
from ledger.ids import organization_owner, owner_of
from ledger.schema.consent import ACCESS
from node.api.server.app import make_app
from node.api.server.listener import serve
from testnet.goods.names import PREFIXES
from testnet.state import PASSPHRASE, Testnet, TestnetNode, save_testnet
from tests.cli.terminal import Outcome, Terminal, forget_settings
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
HALF_AN_HOUR_MS = 1_800_000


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
            key = new_private_key(Suite.X25519, self.random)
            staff = []
            for suffix, kind in STAFF:
                keys = (key,) if kind == "service" else ()
                wallet = new_wallet(
                    kind, name, self.random, suite=Suite.X25519, organization_keys=keys
                )
                self.wallets[name + suffix] = wallet
                staff.append(card(wallet))
            at = node if name == ME else None
            members.append(
                Member(
                    name, name.title(), role, key.public, tuple(staff), at, PREFIXES.get(name, ())
                )
            )
        parameters = Parameters(state_buckets=256, **TESTNET_PARAMETERS)
        now_ms = int(time.time() * 1_000) - 1_000
        return Genesis("test-chain", now_ms, parameters, tuple(members), ME)


class CommandNode(Solo):
    """A node that commits immediately and, if `grants_keys`, grants hospital A's key for each
    access."""

    grants_keys: bool = True

    def status(self) -> dict[str, Any]:
        stored = self.store.tip()
        assert stored is not None
        return super().status() | {
            "chain_id": self.genesis.chain_id,
            "genesis_hash": self.genesis.hash.hex(),
            "timestamp_ms": stored.header.timestamp_ms,
            "reasons": [],
            "warnings": [],
            "rules": {"version": 1, "activation": None, "nodes": []},
            "tables": [],
        }

    async def submit_many(
        self, submissions: Sequence[tuple[bytes, Sequence[bytes]]]
    ) -> list[bytes | Exception]:
        outcomes = await super().submit_many(submissions)
        if self.grants_keys:
            for built in self._pending_grants():
                await super().submit_many([(built.raw, built.attachments)])
        return outcomes

    def _pending_grants(self) -> list[Any]:
        assert isinstance(self.consortium, StaffedConsortium)
        service, owed = self.consortium.wallets[ME], []
        owner = organization_owner(ME)
        with self.store.snapshot() as state:
            given = set()
            for key, raw in state.scan(ACCESS.prefix):
                access, entry = key[len(ACCESS.prefix) :], ACCESS.decode(raw)
                patient = owner_of(access)
                given |= {
                    (each.category, each.author, each.reader)
                    for each in patient_queries.releases_of(state, patient, 100)
                }
                for content in entry.contents:
                    reader = self._reader(entry)
                    place = (content.category, content.author, reader.id)
                    if content.author != owner or reader.id == owner or place in given:
                        continue
                    found = patient_queries.epoch(state, patient, content.category, owner, 0)
                    assert found is not None
                    name = CategoryName(patient, content.category, owner, 0)
                    builder = TransactionBuilder(
                        self.consortium.network, service, self.consortium.random
                    )
                    sealed = self.attachments.read(found.seals)
                    category_key = open_category_key(
                        sealed, name, self.genesis.chain_id, service.keyring()
                    )
                    builder.release_key(access, category_key, reader)
                    owed.append(builder.sign(self.clock.now_ms + HALF_AN_HOUR_MS))
                    given.add(place)
        return owed

    def _reader(self, entry: Any) -> Recipient:
        if entry.organization is None:
            wallet = next(each for each in self.people() if each.principal == entry.actor)
            return Recipient(entry.actor, wallet.encryption_keys[0].public)
        member = next(each for each in self.genesis.members if each.id == entry.organization)
        return Recipient(organization_owner(member.id), member.encryption_key)

    def people(self) -> list[Wallet]:
        """Loads every wallet in the folder."""
        folder = self.directory / "wallets"
        return [load_wallet(path, b"secret") for path in folder.glob("*.wallet")]


def save_wallets(path: Path, staffed_consortium: StaffedConsortium) -> None:
    """Saves the staff wallets the way a test network stores them."""
    folder = path / "wallets"
    folder.mkdir()
    (folder / PASSPHRASE).write_bytes(b"secret\n")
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
        app = make_app(command_node, development=False, clock=clock)
        runner = await serve(app, "127.0.0.1:0", None)
        address = runner.url
        serving = asyncio.create_task(runner.run())
        end = partial(loop.call_soon_threadsafe, ended.set)
        started.set()
        await ended.wait()
        await runner.cleanup()
        await serving

    thread = threading.Thread(target=lambda: asyncio.run(run()))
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
                await self.post("card", card(wallet))
                found = await super().read()
                if found.draft is not None:
                    signature = wallet.signing_key.sign_raw(signed_bytes(found, found.draft))
                    await self.post("signature", Cosignature(signature))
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
