"""Runs a hospital's block consumers on the two-hospital harness."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from client.builder import AccessClaim
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.wallets.wallet import Wallet
from gateway.failures import Failures
from gateway.follower import BlockConsumer, Follower
from gateway.keys.key_grants import KeyGranter
from gateway.keys.rotation import KeyRotator
from gateway.records.erasure import Eraser
from gateway.records.writing import DemoWallets, RecordWriter
from ledger.access import patient_queries
from ledger.ids import access_id
from tests.gateway.harness import SOON_S, Harness, Hospital

HELD_S = 0.2
"""How long to check that something does not happen."""


@dataclass
class Consumers:
    """The block consumers and record writer of one hospital."""

    harness: Harness
    hospital: Hospital
    failures: Failures = field(init=False)
    key_releaser: KeyGranter = field(init=False)
    key_rotator: KeyRotator = field(init=False)
    eraser: Eraser = field(init=False)
    writer: RecordWriter = field(init=False)
    follower: Follower = field(init=False)

    def __post_init__(self) -> None:
        submitter, vault, keyring = (
            self.hospital.submitter,
            self.hospital.vault,
            self.hospital.keyring,
        )
        self.failures = failures_of(self.hospital)
        self.key_releaser = KeyGranter(submitter, keyring)
        self.key_rotator = KeyRotator(submitter, vault, keyring)
        self.eraser = Eraser(self.harness.solo, submitter, [vault.forget], vault.database)
        wallets = DemoWallets(
            self.hospital.directory.parent / "patients", b"secret", submitter.random
        )
        self.writer = RecordWriter(submitter, vault, keyring, self.key_rotator, wallets)

    @asynccontextmanager
    async def following(self, *consumers: BlockConsumer) -> AsyncIterator[Follower]:
        """Runs a follower with `consumers`, or with all of them by default."""
        chosen = consumers or (
            self.key_releaser,
            self.key_rotator,
            self.key_rotator.expiry,
            self.eraser,
        )
        self.follower = Follower(self.harness.solo, self.hospital.vault, chosen, self.failures)
        task = asyncio.create_task(self.follower.run())
        try:
            yield self.follower
        finally:
            task.cancel()
            outcome = (await asyncio.gather(task, return_exceptions=True))[0]
            assert isinstance(outcome, asyncio.CancelledError), outcome

    async def settled(self) -> None:
        """Waits until every consumer has processed the tip."""
        await soon(lambda: set(self.follower.heights().values()) == {self.harness.height()})


def failures_of(hospital: Hospital) -> Failures:
    """Returns the failure table of the hospital's gateway."""
    return Failures(hospital.vault.database, hospital.submitter.backend)


async def soon(condition: Callable[[], bool], within_s: float = SOON_S) -> None:
    async with asyncio.timeout(within_s):
        while True:
            if condition():
                return
            await asyncio.sleep(0.002)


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
    builder = harness.builder(signer or hospital.submitter.wallet)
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


def released(
    harness: Harness, reader: bytes | None = None
) -> list[tuple[CategoryName, bytes | None]]:
    """Returns each of Anna's keys granted to `reader` (default: hospital B), with its access."""
    to = harness.b.submitter.owner if reader is None else reader
    found = patient_queries.releases_of(harness.solo.store.state, harness.anna.principal, 1_000)
    return [
        (
            CategoryName(harness.anna.principal, each.category, each.author, each.epoch),
            each.entry.access,
        )
        for each in found
        if each.reader == to
    ]


def epochs(harness: Harness, reader: bytes | None = None) -> list[int]:
    return [name.epoch for name, _ in released(harness, reader)]


def opens(harness: Harness, wallet: Wallet, name: CategoryName) -> CategoryKey:
    """Decrypts an epoch's key from its seals. Raises `NotARecipient` if `wallet` is not one."""
    entry = patient_queries.epoch(
        harness.solo.store.state, name.owner, name.category, name.author, name.epoch
    )
    assert entry is not None
    seals = harness.solo.attachments.read(entry.seals)
    return open_category_key(seals, name, harness.hospitals.genesis.chain_id, wallet.keyring())
