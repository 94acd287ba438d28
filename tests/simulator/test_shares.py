"""A member that fills a bounded table at most doubles the time of honest transactions.

These tests use per-byte costs. `FLOODERS` needs an adversary for every table that members can fill.
"""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from functools import lru_cache
from hashlib import sha256
from itertools import cycle
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from chain.keys import SigningKey
from chain.ownership import attachment_hash, owned
from chain.transaction import SIGNED, AttachmentRef, Transaction, sign_transaction
from consensus.evidence import EVIDENCE, Evidence, SignedVote
from consensus.messages import (
    Commit,
    NewView,
    Prepare,
    PrePrepare,
    SignedViewChange,
    ViewChange,
)
from ledger.actions import ACTION
from ledger.ids import member_owned, organization_owner
from ledger.schema.consortium import StorageDeclare
from ledger.schema.record import CategoryOpen
from limits.usage import Producer
from node import housekeeping
from p2p.mesh import Channel
from p2p.wire import (
    ANNOUNCED_IDS_MAX,
    EVIDENCE_ITEMS_MAX,
    Announce,
    AttachmentHave,
    AttachmentOffer,
    AttachmentRequest,
    BulkMessage,
    EvidenceShare,
    Kind,
    TransactionBatch,
    TransactionItem,
    encode,
)
from simulator import consortium as parameters
from simulator.adversary import Adversary
from simulator.consortium import enroll_action
from simulator.runtime.network import Frame, with_byte_costs
from simulator.simulation import Simulation
from tests.support.signatures import BLANK_SIGNATURE

pytestmark = pytest.mark.long

FAULTY = "d"
TRANSACTIONS = 20


class Flooder(Adversary, ABC):
    """Repeatedly sends traffic that fills one table."""

    every_s = 0.02

    def begin(self) -> None:
        self.repeat()

    def repeat(self) -> None:
        process = self.machine.process
        if process is not None and process.alive:
            self.flood()
            self.simulation.loop.call_later(self.every_s, self.repeat)

    @abstractmethod
    def flood(self) -> None:
        """Sends one round of traffic."""

    @property
    def height(self) -> int:
        """The height being decided."""
        assert self.machine.process is not None
        return self.machine.process.node.engine.replica.height

    def broadcast(self, message: BulkMessage) -> None:
        process = self.machine.process
        assert process is not None
        kind, payload = encode(message)
        for target in self.others():
            frame = Frame(self.machine.name, target, Channel.BULK, kind, payload)
            self.simulation.network.inject(process.endpoint, frame)

    def hashes(self, count: int) -> tuple[bytes, ...]:
        return tuple(self.rng.randbytes(32) for _ in range(count))


class Packets(Flooder):
    """Sends NewViews that are expensive to verify."""

    def flood(self) -> None:
        view_change = ViewChange(self.height, 1, None)
        nested = SignedViewChange(self.me, view_change, self.sign(view_change).signature)
        signature = self.sign(PrePrepare(self.height, 1, bytes(32))).signature
        for _ in range(60):
            self.send(NewView(self.height, 1, (nested,) * 8, bytes(32), signature))


class Contradictions(Flooder):
    def flood(self) -> None:
        for view in range(20):
            for _ in range(2):
                self.send(Prepare(self.height, view, self.rng.randbytes(32)))


class Votes(Flooder):
    """Sends votes for ever higher views, at the current height and every buffered one."""

    view = 1

    def flood(self) -> None:
        self.view += 1
        for height in range(self.height, self.height + 12):
            view_change = ViewChange(height, self.view, None)
            nested = SignedViewChange(self.me, view_change, self.sign(view_change).signature)
            proposal = PrePrepare(height, self.view, self.rng.randbytes(32))
            signature, name = self.sign(proposal).signature, proposal.block_hash
            for vote in (
                proposal,
                Prepare(height, self.view, name),
                Commit(height, self.view, name),
                view_change,
                NewView(height, self.view, (nested,), name, signature),
            ):
                self.send(vote)


class EarlyEvidence(Flooder):
    """Sends evidence against itself for heights whose validators are not known yet."""

    def flood(self) -> None:
        self.broadcast(EvidenceShare(tuple(self.item(view) for view in range(EVIDENCE_ITEMS_MAX))))

    def item(self, view: int) -> bytes:
        height = self.height + 1_000
        first, second = (
            SignedVote(self.me, Prepare(height, view, name), BLANK_SIGNATURE)
            for name in self.hashes(2)
        )
        return EVIDENCE.encode(Evidence(first, second))


class Requests(Flooder):
    """Requests more attachment data than its links can carry."""

    def begin(self) -> None:
        process = self.machine.process
        assert process is not None
        self.content = self.rng.randbytes(250_000)
        self.digest = sha256(self.content).digest()
        process.node.parts.attachments.put(self.digest, self.content)
        self.simulation.loop.call_later(0.5, self.offer)
        self.simulation.loop.call_later(1.5, self.repeat)

    def offer(self) -> None:
        self.broadcast(AttachmentOffer(self.digest, len(self.content)))

    def flood(self) -> None:
        for number in range(40):
            self.broadcast(AttachmentRequest(number, (self.digest,), 0, len(self.content)))


class Announcements(Flooder):
    def flood(self) -> None:
        self.broadcast(Announce(self.hashes(ANNOUNCED_IDS_MAX)))


class AttachmentAnnouncements(Flooder):
    every_s = 0.2

    def flood(self) -> None:
        self.broadcast(AttachmentHave(self.hashes(ANNOUNCED_IDS_MAX)))


class Offers(Flooder):
    """Offers attachments that it never delivers."""

    every_s = 0.6

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        is_response = frame.channel is Channel.BULK and frame.kind == Kind.ATTACHMENT_CHUNK
        return () if is_response else super().outgoing(frame)

    def flood(self) -> None:
        for digest in self.hashes(1_200):
            self.broadcast(AttachmentOffer(digest, 1_000))


class ManyPrincipals(Flooder):
    """Enrolls many principals and sends transactions from each."""

    principals = 40
    count = 40

    def begin(self) -> None:
        consortium = self.simulation.consortium
        self.names = [
            member_owned(consortium._next_nonce(), self.me) for _ in range(self.principals)
        ]
        enrollments = [enroll_action(name, self.me) for name in self.names]
        self.senders = cycle(self.names)
        # One transaction with all of these keys would exceed the member's lowered shares.
        for start in range(0, self.principals, 4):
            actions = enrollments[start : start + 4]
            raw = consortium.transaction(self.me, self.machine.clock.wall_ms(), *actions)
            batch = TransactionBatch((TransactionItem(raw, ()),))
            self.simulation.loop.call_later(0.5 + start / 100, self.broadcast, batch)
        self.simulation.loop.call_later(1, self.repeat)

    def flood(self) -> None:
        self.broadcast(TransactionBatch(tuple(self.item() for _ in range(self.count))))

    def item(self) -> TransactionItem:
        return self.signed(())

    def signed(self, contents: tuple[bytes, ...], invented: int = 0) -> TransactionItem:
        """Returns a transaction with `contents` inline and `invented` nonexistent attachments."""
        consortium, sender = self.simulation.consortium, next(self.senders)
        nonce, owner = consortium._next_nonce(), organization_owner(self.me)
        named = [(attachment_hash(each, sender), len(each)) for each in contents]
        named += [(owned(digest, sender), 1_000) for digest in self.hashes(invented)]
        actions = [CategoryOpen(owner, nonce, digest) for digest, _ in named]
        transaction = Transaction(
            sender,
            nonce,
            self.machine.clock.wall_ms() + self.valid_ms,
            tuple(ACTION.encode(each) for each in actions or [StorageDeclare(nonce * 2)] * 2),
            tuple(AttachmentRef(*each) for each in named),
        )
        key = SigningKey(sender.ljust(32, b"p"))
        raw = SIGNED.encode(sign_transaction(transaction, key, self.simulation.genesis.hash))
        consortium.signed.add(raw)
        return TransactionItem(raw, contents)

    valid_ms = 600_000


class MissingAttachments(ManyPrincipals):
    """Sends transactions that stay pending with their inline data, as other attachments are
    missing."""

    count = 10

    def item(self) -> TransactionItem:
        return self.signed((self.rng.randbytes(10_000),), 20)


LOWER = {
    "packets": {"node.blocks.engine.PACKET_BYTES_MEMBER_MAX": 240_000},
    "requests": {"node.network.serving.REQUESTS_MEMBER_MAX": 1},
    "arriving transactions": {"node.network.gossip.INBOX_MEMBER_BYTES_MAX": 8_000},
    "wanted attachments": {"node.network.replication.WANTED_OWNER_MAX": 400},
    "watched transactions": {
        "node.member.WATCH_AFTER_S": 0.0,
        "node.member.WATCHED_MEMBER_MAX": 4,
    },
}
"""Lowered limits for the tables that a few seconds of traffic would not fill."""
UPLOADS_BYTES_MAX, MEMPOOL_BYTES_MAX = 8 << 20, 200_000
PARAMETERS = replace(parameters.PARAMETERS, block_transactions_max=16)
FULL = 0.9
"""The fraction of a share that counts as full, since the next entry may not fit in the rest."""
FLOODERS: dict[str, Callable[[], Flooder]] = {
    "packets": Packets,
    "evidence": Contradictions,
    "kept evidence": Contradictions,
    "early evidence": EarlyEvidence,
    "votes": Votes,
    "future votes": Votes,
    "requests": Requests,
    "announced transactions": Announcements,
    "announced attachments": AttachmentAnnouncements,
    "offered attachments": Offers,
    "wanted attachments": MissingAttachments,
    "arriving transactions": ManyPrincipals,
    "mempool": ManyPrincipals,
    "watched transactions": ManyPrincipals,
    "uploads": MissingAttachments,
}


def fullness(simulation: Simulation, table: str) -> float:
    """Returns the highest usage of `table` at an honest node, as a fraction of a member's share."""
    shares = [0.0]
    for name in simulation.running:
        process = simulation.machines[name].process
        if process is not None and name != FAULTY:
            tables = process.node.usage()
            shares += [each.used / each.share for each in tables if each.name == table]
    return max(shares)


def started(faulty: Adversary | None = None) -> Simulation:
    byzantine = {} if faulty is None else {FAULTY: faulty}
    simulation = Simulation(
        4, conditions=with_byte_costs(), parameters=PARAMETERS, byzantine=byzantine
    )
    simulation.start()
    for machine in simulation.machines.values():
        assert machine.process is not None
        parts = machine.process.node.parts
        parts.attachments._pending.budget.total = UPLOADS_BYTES_MAX
        parts.mempool.budget.total = MEMPOOL_BYTES_MAX
    return simulation


def deciding_s(simulation: Simulation) -> float:
    """Returns the time that `TRANSACTIONS` sequential transactions take."""
    begun_s = simulation.now_s
    for _ in range(TRANSACTIONS):
        submission = simulation.submit("b")
        simulation.until(lambda submission=submission: submission.state == "acknowledged")  # type: ignore[misc]
    return simulation.now_s - begun_s


@lru_cache
def usual_s() -> float:
    with started() as simulation:
        simulation.advance(3)
        return deciding_s(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("table", FLOODERS)
def test_member_that_fills_a_table_barely_delays_the_others(
    table: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in LOWER.get(table, {}).items():
        monkeypatch.setattr(name, value)
    with started(FLOODERS[table]()) as simulation:
        simulation.until(lambda: fullness(simulation, table) >= FULL, 60)
        assert deciding_s(simulation) <= 2 * usual_s()


def test_every_table_that_members_can_fill_has_a_flooder() -> None:
    with started() as simulation:
        process = simulation.machines["a"].process
        assert process is not None
        tables = {each.name for each in process.node.usage() if Producer.MEMBERS in each.filled_by}
    assert tables == set(FLOODERS)


KEPT = {"evidence", "kept evidence"}
"""Tables whose entries never expire; docs/internals/containment.md explains why."""


@pytest.mark.parametrize("table", sorted(FLOODERS.keys() - KEPT))
def test_entries_left_by_a_member_expire(table: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in LOWER.get(table, {}).items():
        monkeypatch.setattr(name, value)
    monkeypatch.setattr("node.housekeeping.PENDING_ATTACHMENT_MS_MAX", 20_000)
    monkeypatch.setattr("node.network.source.HOLDING_S", 20)
    monkeypatch.setattr("node.validators.evidence_pool.EARLY_S_MAX", 20)
    monkeypatch.setattr(ManyPrincipals, "valid_ms", 10_000)
    monkeypatch.setattr("node.network.replication.OFFERS_MEMBER_MAX", 64)
    faulty = FLOODERS[table]()
    with started(faulty) as simulation:
        simulation.until(lambda: fullness(simulation, table) > FULL / 2, 60)
        monkeypatch.setattr(faulty, "repeat", lambda: None)
        simulation.advance(15)
        deciding_s(simulation)  # Votes and transactions expire by chain height and time.
        simulation.until(lambda: fullness(simulation, table) == 0, 1_200)


def test_uploads_expire_on_a_node_that_left_view_0_of_an_idle_chain(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.housekeeping.PENDING_ATTACHMENT_MS_MAX", 20_000)
    with Simulation(seed=1) as simulation:
        simulation.start()
        simulation.advance(2)
        process = simulation.machines["d"].process
        assert process is not None
        node = process.node
        simulation.isolate("d")
        simulation.until(lambda: node.engine.replica.view > 0, 120)
        simulation.heal()
        node.parts.attachments.put(hashlib.sha256(b"unused").digest(), b"unused")
        assert node.parts.attachments.pending()
        simulation.until(lambda: not node.parts.attachments.pending(), 200)
        simulation.advance(60)
        assert simulation.height("a") == 1, "one empty block is enough"


def test_node_in_view_0_requests_no_block_for_its_uploads(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request would use up the few that its peers grant, which it needs if it ever abstains."""
    monkeypatch.setattr("node.housekeeping.PENDING_ATTACHMENT_MS_MAX", -1_000)
    with Simulation() as simulation:
        simulation.start()
        process = simulation.machines["d"].process
        assert process is not None
        node = process.node
        simulation.drop(
            lambda _, packet: packet is not None and isinstance(packet.signed.message, Commit)
        )
        simulation.submit("a")
        simulation.until(lambda: node.engine.replica.phase == "prepared")
        node.parts.attachments.put(hashlib.sha256(b"unused").digest(), b"unused")
        monkeypatch.setattr(node.engine.replica, "request_block", request := Mock())
        sweep = simulation.loop.create_task(housekeeping._expire_attachments(node))
        simulation.until(sweep.done)
        sweep.result()
        request.assert_not_called()
        assert node.parts.attachments.pending()
