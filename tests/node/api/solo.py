"""A single-validator node with real admission, ledger, store and receipts. It creates a block only
when a test commits one."""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from contextvars import copy_context
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any, ClassVar

from prometheus_client import CollectorRegistry

from chain.block import Result
from chain.certificate import COMMIT, Certificate, Commit, Seal
from chain.errors import InvalidMessage, Rejected
from chain.genesis import (
    PARAMETER_RANGES,
    TESTNET_PARAMETERS,
    Genesis,
    Member,
    NodeEntry,
    Parameters,
)
from chain.keys import Domain, SigningKey
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from chain.transport import transport_certificate
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.crypto.category import CategoryKey, Recipient
from client.models.node import ActivitySample, NodeStatus, PeerStatus
from client.wallets.wallet import Wallet, card, new_wallet
from consensus.evidence import VerifiedEvidence
from ledger import queries
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.identity import VALIDATOR_SET
from limits.usage import Tables
from node.assembly import begin_chain
from node.backend import VIEW_WAIT_S, Busy, Committed, FreshBlock, NotReady, ViewUnavailable
from node.blocks.admission import Admission, Admitted, Offered, OnChain
from node.blocks.execution import Executor
from node.blocks.mempool import Entry
from node.blocks.receipts import ReceiptWriter
from node.blocks.references import follow_block, tombstones
from node.blocks.waiting import Waiting
from node.health.condition import Reason
from node.health.metrics import Metrics
from node.supply.memory_host import MemoryHost
from node.supply.questions import Questions
from node.supply.upkeep import Upkeep
from storage.attachments import AttachmentStore
from storage.memory import MemoryKeyValues, memory_store
from storage.protocols import StateSnapshot
from supply.view.answers.findings import Finding
from supply.view.snapshot import Snapshot

ME = "hospital-a"
START_MS = 1_700_000_000_000
HOUR_MS = 3_600_000
ATTACHMENT_BYTES_MAX = PARAMETER_RANGES["attachment_bytes_max"].lowest
QUOTA_BYTES = 4 * ATTACHMENT_BYTES_MAX


class Clock:
    """A wall clock controlled by the test."""

    def __init__(self) -> None:
        self._source: Callable[[], float] = lambda: 0.0
        self._offset_s = START_MS / 1_000

    def follow_real_time(self) -> None:
        """Makes the clock run with the real one, with which clients and commands sign."""
        self._source, self._offset_s = time.time, 0.0

    @property
    def now_s(self) -> float:
        return self._source() + self._offset_s

    @now_s.setter
    def now_s(self, value: float) -> None:
        self._offset_s = value - self._source()

    def __call__(self) -> float:
        return self.now_s

    @property
    def now_ms(self) -> int:
        return int(self.now_s * 1_000)


@dataclass
class Cast:
    """The test principals. All wallets are seeded, so that runs are identical."""

    administrator: Wallet
    clinician: Wallet
    service: Wallet
    auditor: Wallet
    device: Wallet
    unenrolled: Wallet
    """An administrator who is not on the ledger."""
    other_administrator: Wallet
    """The administrator of another member."""
    patient: Wallet
    other_patient: Wallet
    proxy: Wallet
    """A proxy who is not on the ledger until a patient appoints them."""
    wholesaler: Wallet
    """The administrator of a member that treats no patients."""


class Consortium:
    """A genesis with three members, of which only `ME` is a validator."""

    def __init__(self) -> None:
        rng = random.Random(1)
        self.random = rng.randbytes

        def wallet(kind: Any, member: str | None) -> Wallet:
            return new_wallet(kind, member, self.random)

        self.cast = Cast(
            wallet("administrator", ME),
            wallet("clinician", ME),
            wallet("service", ME),
            wallet("auditor", ME),
            wallet("device", ME),
            wallet("administrator", "hospital-b"),
            wallet("administrator", "hospital-b"),
            wallet("patient", None),
            wallet("patient", None),
            wallet("proxy", None),
            wallet("administrator", "wholesaler"),
        )
        self.validator = SigningKey(b"v" * 32)
        self.genesis = self._genesis()
        self.network = Network(self.genesis.chain_id, self.genesis.hash)

    def _genesis(self) -> Genesis:
        cast = self.cast
        staff = (cast.administrator, cast.clinician, cast.service, cast.auditor, cast.device)
        node = NodeEntry(
            self.validator.public, transport_certificate(self.validator), ("127.0.0.1:1",)
        )
        members = (
            self._member(ME, staff, node),
            self._member("hospital-b", (cast.other_administrator,), None),
            self._member("wholesaler", (cast.wholesaler,), None),
        )
        parameters = Parameters(
            rules_version=3, attachment_bytes_max=ATTACHMENT_BYTES_MAX, **TESTNET_PARAMETERS
        )
        return Genesis("test-chain", START_MS - 1_000, parameters, members, ME)

    def _member(self, name: str, staff: Sequence[Wallet], node: NodeEntry | None) -> Member:
        role: Any = "hospital" if name.startswith("hospital") else "wholesaler"
        return Member(
            name,
            name.title(),
            role,
            staff[0].encryption_keys[0].public,
            tuple(card(each) for each in staff),
            node,
        )


class OnDemandUpkeep(Upkeep):
    """Feeds the supply view when a request waits for it, so that it needs no task and no time."""

    def __init__(self, solo: Solo, waiting: Waiting) -> None:
        super().__init__(solo.store, waiting, MemoryHost())
        self._solo = solo

    async def wait_for(self, height: int, wait_s: float) -> bool:
        if self._solo.is_view_unavailable:
            raise ViewUnavailable
        if not self.is_readable:
            await self.open()
        if not self._solo.is_view_stuck:
            await self.catch_up()
        if self.host.parked and not self._solo.keeps_parked:
            await self.host.run_parked()
        return self.has_reached(height)


@dataclass
class Solo:
    """Implements `node.backend.Backend`."""

    consortium: Consortium
    directory: Path
    clock: Clock
    me: str = ME
    version: str = "0.1.0"
    offers: list[tuple[bytes, int]] = field(default_factory=list)
    is_ready: bool = True
    evidence: tuple[VerifiedEvidence, ...] = ()
    busy: Busy | None = None
    failure: Exception | None = None
    groups: list[int] = field(default_factory=list)
    keeps_parked: bool = False
    """Whether the supply view leaves its parked facts parked."""
    is_view_stuck: bool = False
    """Whether the supply view stays where the last read left it, and so falls behind."""
    is_view_unavailable: bool = False
    replica: int = 0
    report_listeners: dict = field(default_factory=dict)
    """The listener of each (member, replica). The copies of a backend share it."""
    uses_threads: ClassVar[bool] = False
    """Whether blocking work runs in threads, which costs more than most of that work and makes its
    order vary between runs. The `threads` marker turns this on."""

    def __post_init__(self) -> None:
        self.genesis = self.consortium.genesis
        self.store = memory_store()
        self.objects_url: str | None = None
        self.attachments = AttachmentStore.create(
            self.directory / "attachments",
            lambda: self.clock.now_ms,
            pending_bytes_max=QUOTA_BYTES,
            pairs=MemoryKeyValues(),
        )
        self.registry = CollectorRegistry()
        self.tables = Tables()
        begin_chain(self.store, self.genesis)
        self._admission = Admission(
            self.genesis, self.store, self.attachments, lambda: self.clock.now_ms, Metrics()
        )
        self._executor = Executor(self.genesis, self.store)
        self._receipts = ReceiptWriter(self.store)
        self._waiting = Waiting(0)
        self.supply = OnDemandUpkeep(self, self._waiting)
        self._goods = Questions(self, self.supply, lambda: self.clock.now_ms, Metrics())
        self._pool: dict[bytes, Entry] = {}
        self.autocommit = False

    # Methods for tests.

    def commit(self) -> int:
        """Commits a block of all waiting transactions; returns its height."""
        stored = self.store.tip()
        assert stored is not None
        tip = stored.header
        executed, stale = self._executor.build(
            tip,
            queries.validators(self.store.state),
            list(self._pool.values()),
            max(self.clock.now_ms, tip.timestamp_ms + 1),
            ME,
        )
        assert not stale
        self.attachments.mark_erased(tombstones(executed.writes))
        self.store.commit(
            executed.block,
            self._certificate(tip.height + 1, executed.block_hash),
            executed.results,
            executed.writes,
            executed.staged,
            executed.validators.encode() if VALIDATOR_SET.key() in executed.writes else None,
        )
        transactions = [each.transaction for each in executed.prepared]
        follow_block(self.attachments, executed.block.header, transactions, executed.results)
        self._pool.clear()
        height, time_ms = tip.height + 1, executed.block.header.timestamp_ms
        self._waiting.committed(FreshBlock(height, time_ms, executed.prepared, executed.results))
        return height

    def _certificate(self, height: int, block_hash: bytes) -> Certificate:
        word = COMMIT.encode(Commit(height, 0, block_hash))
        signature = self.consortium.validator.sign(self.genesis.hash, Domain.COMMIT, word)
        return Certificate(height, 0, block_hash, (Seal(ME, signature),))

    async def committed_now(self, built: BuiltTransaction) -> Result:
        """Submits and commits; returns the ledger's result."""
        await self.submit(built.raw, built.attachments)
        height = self.commit()
        results = self.store.results(height)
        assert results is not None
        return results[-1]

    # Methods of `Backend`.

    async def submit(self, raw: bytes, attachments: Sequence[bytes]) -> bytes:
        outcome = (await self.submit_many([(raw, attachments)]))[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def submit_many(
        self, submissions: Sequence[tuple[bytes, Sequence[bytes]]]
    ) -> list[bytes | Exception]:
        if self.failure is not None:
            raise self.failure
        self.groups.append(len(submissions))
        if self.busy is not None:
            return [self.busy] * len(submissions)
        admitted = self._admission.admit(
            [Offered(raw, attachments) for raw, attachments in submissions],
            self.genesis.parameters,
            strict=True,
        )
        outcomes: list[bytes | Exception] = []
        for each in await self._goods.screened(admitted):
            if isinstance(each, InvalidMessage | Rejected):
                outcomes.append(each)
            elif isinstance(each, OnChain):
                outcomes.append(each.transaction_id)
            else:
                outcomes.append(self._take(each))
        if self.autocommit and self._pool:
            self.commit()
        return outcomes

    def _take(self, admitted: Admitted) -> bytes:
        prepared = admitted.prepared
        self._pool[prepared.id] = Entry(prepared, admitted.key, admitted.member, 0.0)
        return prepared.id

    async def committed(self, transaction_id: bytes, timeout_s: float) -> Committed | None:
        place = self.store.find_transaction(transaction_id)
        if place is not None:
            results = self.store.results(place[0])
            assert results is not None
            return Committed(*place, results[place[1]])
        return await self._waiting.transaction(transaction_id, timeout_s)

    async def confirm_current(self) -> bool:
        return self.can_commit()

    def is_replicating(self, transaction_id: bytes) -> bool:
        return False

    def pending(self, transaction_id: bytes) -> bool:
        return transaction_id in self._pool

    async def receipt(self, transaction_id: bytes) -> bytes | None:
        return self._receipts.write(transaction_id)

    def heights(self, after: int) -> AsyncIterator[int]:
        return self._waiting.heights(after)

    def fresh(self, height: int) -> FreshBlock | None:
        return self._waiting.fresh(height)

    async def read_goods[T](
        self, read: Callable[[Snapshot, StateSnapshot], T], *, wait_s: float = VIEW_WAIT_S
    ) -> T:
        return await self._goods.read(read, wait_s)

    async def try_goods(self, sender: bytes, actions: Sequence[Action]) -> list[Finding]:
        return await self._goods.trial(sender, actions)

    def announce(self, attachments: Sequence[bytes]) -> None:
        self.offers += [(each, self.attachments.size(each)) for each in attachments]

    def uploaded(self, attachment: bytes, size: int) -> None:
        self.offers.append((attachment, size))

    async def obtain(self, hashes: Sequence[bytes], *, required: bool = True) -> None:
        """Does nothing, because a node without peers has nobody to ask."""

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        if self.uses_threads:
            return await asyncio.to_thread(work)
        # Other tasks run before and after the work, as they would around a thread.
        await asyncio.sleep(0)
        try:
            return copy_context().run(work)
        finally:
            await asyncio.sleep(0)

    def reading(self, hashes: Iterable[bytes]) -> AbstractContextManager[None]:
        return nullcontext()

    async def finish_erasures(self, erasure: bytes | None = None) -> None:
        self.attachments.finish_erasures()

    def status(self) -> NodeStatus:
        stored = self.store.tip()
        assert stored is not None
        return {
            "chain_id": self.genesis.chain_id,
            "genesis_hash": self.genesis.hash.hex(),
            "node": self.me,
            "height": stored.header.height,
            "block_hash": stored.header.hash.hex(),
            "state_root": stored.header.state_root.hex(),
            "timestamp_ms": stored.header.timestamp_ms,
            "view": 0,
            "phase": "normal",
            "primary": self.me,
            "validators": [self.me],
            "quorum": 1,
            "peers": [],
            "mempool": {"transactions": 0, "bytes": 0},
            "evidence": 0,
            "equivocators": [],
            "vote_override": None,
            "attachments_missing": 0,
            "objects_backlog": 0,
            "supply_view": {"state": "following", "height": stored.header.height, "parked": 0},
            "disk": None,
            "syncing": False,
            "caught_up": True,
            "validator_removal": None,
            "reasons": [each.document() for each in self.reasons()],
            "warnings": [],
            "rules": {"version": 1, "activation": None, "nodes": []},
            "tables": [],
            "epcis_policy": "binding",
            "epcis_visibility": "consortium",
            "gateway": None,
            "version": "test",
            "native_library": False,
        }

    def consensus(self) -> dict[str, Any]:
        return {"view": 0}

    def activity(self) -> tuple[ActivitySample, ...]:
        return (ActivitySample(5_000, 0.5, None, 3),)

    def peers(self) -> list[PeerStatus]:
        return []

    def reasons(self) -> tuple[Reason, ...]:
        return () if self.is_ready else (Reason("quorum.out_of_reach", "the test says so", "wait"),)

    def list_evidence(self) -> tuple[VerifiedEvidence, ...]:
        return self.evidence

    def freshness(self):
        return "current" if self.can_commit() else "behind"

    def on_report(self, listener) -> None:
        self.report_listeners[self.me, self.replica] = listener

    def dial_replicas(self, addresses) -> None:
        """The replicas of this chain are always connected."""

    def send_report(self, report) -> None:
        for (member, number), listener in self.report_listeners.items():
            if member == self.me and number != self.replica:
                listener(self.replica, report)

    def is_behind(self) -> bool:
        return not self.is_ready

    def can_commit(self) -> bool:
        return self.is_ready

    def readiness(self) -> tuple[SignedReadiness, ...]:
        if not self.is_ready:
            raise NotReady(cause="the test says so")
        validator = self.consortium.validator
        word = Readiness(self.me, validator.public, self.status()["height"], 1, 3)
        return (sign_readiness(word, validator, self.genesis.hash),)

    def close(self) -> None:
        self.attachments.close()


@dataclass
class TransactionFactory:
    """Builds transactions the way a member's software does."""

    consortium: Consortium
    clock: Clock

    def builder(self, wallet: Wallet) -> TransactionBuilder:
        return TransactionBuilder(self.consortium.network, wallet, self.consortium.random)

    def finish(self, builder: TransactionBuilder) -> BuiltTransaction:
        return builder.sign(self.clock.now_ms + HOUR_MS // 2)

    def register(self, patient: Wallet, *contents: bytes) -> tuple[BuiltTransaction, list[bytes]]:
        """Registers `patient` and puts a record for each of `contents`; returns the records'
        ids."""
        cast = self.consortium.cast
        builder = self.builder(cast.service)
        builder.actor = cast.clinician.principal
        key = builder.register_patient(
            card(patient), patient.signing_key, self.author(), cast.auditor
        )
        records = [builder.put(content, key) for content in contents]
        return self.finish(builder), records

    def enroll(self, newcomer: Wallet) -> BuiltTransaction:
        builder = self.builder(self.consortium.cast.administrator)
        builder.enroll(card(newcomer))
        return self.finish(builder)

    def newcomer(self) -> Wallet:
        return new_wallet("clinician", ME, self.consortium.random)

    def open_category(self) -> tuple[BuiltTransaction, CategoryKey]:
        builder = self.builder(self.consortium.cast.service)
        key = builder.open_category(organization_owner(ME), (self.author(),))
        return self.finish(builder), key

    def author(self) -> Recipient:
        member = self.consortium.genesis.members[0]
        return Recipient(organization_owner(ME), member.encryption_key)


def digest_of(raw: bytes) -> str:
    return sha256(raw).hexdigest()
