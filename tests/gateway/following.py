"""Runs a hospital's block consumers on the two-hospital harness."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from client.builder import AccessClaim
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.note import open_note
from client.wallets.wallet import Wallet
from gateway.core.failures import Failures
from gateway.core.follower import BlockConsumer, FollowedBlock, Follower
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.sqlite import in_memory
from gateway.gateway import Gateway
from gateway.index.coverage import Stage
from gateway.index.rebuild import Rebuild
from gateway.keys.key_grants import KeyGranter
from gateway.keys.rotation import KeyRotator
from gateway.records.erasure import Eraser
from gateway.records.writing import RecordWriter
from gateway.signin.staff_names import StaffNames
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.ids import access_id, new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.consent import ConsentGrant, ConsentRevoke
from tests.gateway.harness import Harness, Hospital
from tests.support.waiting import async_until


@dataclass
class Consumers:
    """The block consumers and record writer of one hospital."""

    harness: Harness
    hospital: Hospital
    failures: Failures = field(init=False)
    key_granter: KeyGranter = field(init=False)
    key_rotator: KeyRotator = field(init=False)
    eraser: Eraser = field(init=False)
    writer: RecordWriter = field(init=False)
    follower: Follower = field(init=False)

    def __post_init__(self) -> None:
        gateway = self.hospital.gateway
        self.failures = gateway.failures
        self.key_granter = KeyGranter(gateway.chain, gateway.keyring)
        self.key_rotator = gateway.key_rotator
        self.writer = gateway.writer
        # The gateway's own eraser would wait for the record index, which is not running.
        hooks = [gateway.record_index.forget]
        self.eraser = Eraser(
            gateway.chain,
            gateway.database,
            gateway.names,
            hooks,
            lambda: False,
            lambda: asyncio.sleep(0),
            gateway.shared,
        )

    @asynccontextmanager
    async def following(self, *consumers: BlockConsumer) -> AsyncIterator[Follower]:
        """Runs a follower with `consumers`, or with all of them by default."""
        chosen = consumers or (
            self.key_granter,
            self.key_rotator,
            self.key_rotator.expiry,
            self.eraser,
        )
        self.follower = Follower(self.hospital.chain, self.hospital.vault, chosen, self.failures)
        task = asyncio.create_task(self.follower.run())
        try:
            yield self.follower
        finally:
            task.cancel()
            outcome = (await asyncio.gather(task, return_exceptions=True))[0]
            assert isinstance(outcome, asyncio.CancelledError), outcome

    async def settled(self) -> None:
        """Waits until every consumer has processed the tip."""
        await async_until(lambda: set(self.follower.heights().values()) == {self.harness.height()})


def failures_of(hospital: Hospital) -> Failures:
    """Returns the failure table of the hospital's gateway."""
    return Failures(hospital.vault.database, hospital.chain)


async def log(
    harness: Harness,
    hospital: Hospital,
    consent: bytes | None,
    *,
    records: Sequence[bytes] = (),
    key: CategoryKey | None = None,
    basis: str = "consent",
    purpose: str = "TREAT",
    signer: Wallet | None = None,
) -> bytes:
    """Commits an access by `hospital` to `records` or to the category of `key`. Returns its ID."""
    builder = harness.builder(signer or hospital.chain.wallet)
    access = builder.log_access(
        AccessClaim(
            harness.anna.principal,
            hospital.clinician.principal if signer is None else signer.principal,
            purpose,  # type: ignore[arg-type]
            basis,  # type: ignore[arg-type]
            consent,
            tuple(records),
            None if key is None else key.name.category,
            None if key is None else key.name.author,
        )
    )
    built = harness.sign(builder)
    await harness.solo.submit(built.raw, built.attachments)
    committed = await harness.solo.committed(built.id, 0)
    assert committed is not None
    assert committed.result.ok, committed.result
    header = harness.solo.store.header(committed.height)
    assert header is not None
    return access_id(access, header.timestamp_ms)


def granted_keys(
    harness: Harness, reader: bytes | None = None
) -> list[tuple[CategoryName, bytes | None]]:
    """Returns each of Anna's keys granted to `reader` (default: hospital B), with its access."""
    to = harness.b.chain.owner if reader is None else reader
    found = patient_queries.key_grants_of(harness.solo.store.state, harness.anna.principal, 1_000)
    return [
        (
            CategoryName(harness.anna.principal, each.category, each.author, each.epoch),
            each.entry.access,
        )
        for each in found
        if each.reader == to
    ]


def epochs(harness: Harness, reader: bytes | None = None) -> list[int]:
    return [name.epoch for name, _ in granted_keys(harness, reader)]


def opens(harness: Harness, wallet: Wallet, name: CategoryName) -> CategoryKey:
    """Decrypts an epoch's key from its seals. Raises `NotARecipient` if `wallet` is not one."""
    entry = patient_queries.epoch(
        harness.solo.store.state, name.owner, name.category, name.author, name.epoch
    )
    assert entry is not None
    seals = harness.solo.attachments.read(entry.seals)
    return open_category_key(seals, name, harness.hospitals.genesis.chain_id, wallet.keyring())


def names_in(path: Path) -> StaffNames:
    """Returns the staff names in the file `path`, with none from an identity provider."""
    return StaffNames(path, EncryptedMap(in_memory(), "names"))


def name_for(harness: Harness, reader: Wallet, reading: Wallet) -> str:
    """Returns the disclosed name of `reading`, decrypted by `reader`."""
    anna = harness.anna.principal
    entry = patient_queries.reader(harness.solo.store.state, anna, reading.principal)
    assert entry is not None
    raw = harness.solo.attachments.read(entry.note)
    return open_note(raw, harness.hospitals.genesis.chain_id, anna, reader.keyring())


@dataclass
class Listener:
    """A block consumer that records the blocks it receives."""

    name: str = "listener"
    kinds: frozenset[type[Action]] = frozenset({ConsentGrant, ConsentRevoke})
    seen: list[FollowedBlock] = field(default_factory=list)
    errors: list[Exception] = field(default_factory=list)
    held: asyncio.Event | None = None

    def wants(self, block: FollowedBlock) -> bool:
        return any(type(each.action) in self.kinds for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        if self.held is not None:
            await self.held.wait()
        if self.errors:
            raise self.errors.pop(0)
        self.seen.append(block)

    @property
    def kinds_seen(self) -> list[type[Action]]:
        return [type(each.action) for block in self.seen for each in block.actions]


@contextlib.asynccontextmanager
async def following(
    harness: Harness, *listeners: Listener, lag_s: float = 0.0
) -> AsyncIterator[Follower]:
    follower = Follower(harness.a.chain, harness.a.vault, listeners, failures_of(harness.a), lag_s)
    task = asyncio.create_task(follower.run())
    try:
        yield follower
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def request_erasure(
    harness: Harness, *, category: bytes | None = None, record: bytes | None = None
) -> bytes:
    erasure = new_case_id(
        harness.anna.principal, harness.hospitals.random(16), harness.anna.principal
    )
    assert (
        await harness.submit(
            harness.anna, ErasureRequest(erasure, category, (record,) if record else ())
        )
    ).ok
    return erasure


async def approve(harness: Harness, erasure: bytes) -> None:
    """Approves the erasure step by step until it is complete."""
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    while True:
        entry = patient_queries.erasure(harness.solo.store.state, erasure)
        assert entry is not None
        if entry.status == "erased":
            return
        assert (await harness.submit(administrator, ErasureApprove(erasure))).ok


def attested(harness: Harness, erasure: bytes) -> bool:
    found = dict(patient_queries.attestations(harness.solo.store.state, erasure))
    return found["hospital-a"] is not None


def on_disk(path: Path) -> bytes:
    return b"".join(each.read_bytes() for each in sorted(path.rglob("*")) if each.is_file())


@asynccontextmanager
async def running(harness: Harness) -> AsyncIterator[Gateway]:
    """Restarts hospital A's gateway, runs all of it, and fails if it stops on its own."""
    harness.a = harness.hospital("hospital-a")
    gateway = harness.a.gateway
    task = asyncio.create_task(gateway.run())
    await asyncio.sleep(0)
    try:
        yield gateway
    finally:
        task.cancel()
        outcome = (await asyncio.gather(task, return_exceptions=True))[0]
        assert isinstance(outcome, asyncio.CancelledError), outcome


async def settled(harness: Harness, gateway: Gateway) -> None:
    await async_until(lambda: set(gateway.document()["consumers"].values()) == {harness.height()})


@contextmanager
def paused(consumer: Any) -> Iterator[None]:
    consume, resumed = consumer.consume, asyncio.Event()

    async def wait(*arguments: Any) -> None:
        await resumed.wait()
        await consume(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(consumer, "consume", wait)
        yield
    resumed.set()


@contextmanager
def held_rebuild(stage: Stage, steps: int = 0) -> Iterator[Callable[[], bool]]:
    """Stops every rebuild once `stage` has taken `steps` steps. Yields a check for that."""
    take_step, resumed, tried = Rebuild._step, asyncio.Event(), 0

    async def wait(rebuild: Rebuild, current: Stage) -> bool:
        nonlocal tried
        if current is stage:
            tried += 1
            if tried > steps:
                await resumed.wait()
        return await take_step(rebuild, current)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Rebuild, "_step", wait)
        yield lambda: tried > steps
    resumed.set()
