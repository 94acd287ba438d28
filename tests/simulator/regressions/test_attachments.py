"""One member cannot delay records by withholding attachments or sending false hints."""

from collections.abc import Callable, Iterable
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from chain.ownership import attachment_hash, owned
from chain.transaction import AttachmentRef
from consensus.messages import Packet
from ledger.ids import organization_owner
from ledger.schema.record import CategoryOpen
from node.housekeeping import KEPT_S_MIN, REANNOUNCE_S
from node.network import replication
from node.network.source import HINTS_PER_S
from p2p.mesh import Channel
from p2p.wire import (
    AttachmentChunk,
    AttachmentHave,
    AttachmentOffer,
    BulkMessage,
    Kind,
    TransactionBatch,
    TransactionItem,
    decode,
    encode,
)
from simulator.adversary import Adversary
from simulator.consortium import VALID_MS, administrator_id
from simulator.runtime.network import Frame
from simulator.simulation import Simulation
from storage.attachments import AttachmentStore
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation

LARGE = 300_000
Responder = Callable[[AttachmentChunk], AttachmentChunk | None]


def silence(response: AttachmentChunk) -> None:
    """Never responds."""
    del response


def denial(response: AttachmentChunk) -> AttachmentChunk:
    """Denies having the attachment."""
    return replace(
        response, parts=tuple(replace(each, size=None, content=b"") for each in response.parts)
    )


def garbage(response: AttachmentChunk) -> AttachmentChunk:
    """Responds with wrong bytes of the right length."""
    return replace(
        response,
        parts=tuple(replace(each, content=bytes(len(each.content))) for each in response.parts),
    )


def single_byte(response: AttachmentChunk) -> AttachmentChunk:
    """Responds with one byte at a time."""
    return replace(
        response, parts=(replace(response.parts[0], content=response.parts[0].content[:1]),)
    )


class AttachmentWithholder(Adversary):
    """Never serves an attachment correctly, and votes only while `votes` is true."""

    def __init__(self, response: Responder) -> None:
        super().__init__()
        self._respond = response
        self.votes = True

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is Channel.BULK and frame.kind == Kind.ATTACHMENT_CHUNK:
            message = decode(frame.kind, frame.payload)
            assert isinstance(message, AttachmentChunk)
            response = self._respond(message)
            return () if response is None else (replace(frame, payload=encode(response)[1]),)
        return super().outgoing(frame)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        return (frame,) if self.votes else ()

    def broadcast(self, message: BulkMessage) -> None:
        process = self.machine.process
        assert process is not None
        for target in self.others():
            frame = Frame(self.machine.name, target, Channel.BULK, *encode(message))
            self.simulation.network.inject(process.endpoint, frame)


def invented(adversary: AttachmentWithholder, count: int) -> list[bytes]:
    return [adversary.rng.randbytes(32) for _ in range(count)]


def nothing(simulation: ScriptedSimulation, adversary: AttachmentWithholder) -> None:
    """Sends no extra traffic."""


def transactions(simulation: ScriptedSimulation, adversary: AttachmentWithholder) -> None:
    """Sends 100 transactions that each reference 60 nonexistent attachments."""
    for _ in range(100):
        digests = [owned(each, administrator_id(adversary.me)) for each in invented(adversary, 60)]
        nonce = adversary.rng.randbytes(16)
        owner = organization_owner(adversary.me)
        raw = simulation.consortium._signed(
            adversary.me,
            nonce,
            simulation.now_ms,
            tuple(CategoryOpen(owner, each[:16], each) for each in digests),
            tuple(AttachmentRef(each, LARGE) for each in digests),
        )
        adversary.broadcast(TransactionBatch((TransactionItem(raw, ()),)))


def announcements(simulation: ScriptedSimulation, adversary: AttachmentWithholder) -> None:
    """Announces as many nonexistent attachments as a peer accepts."""
    del simulation
    for _ in range(HINTS_PER_S // 4_096):
        adversary.broadcast(AttachmentHave(tuple(invented(adversary, 4_096))))


def offers(simulation: ScriptedSimulation, adversary: AttachmentWithholder) -> None:
    """Offers nonexistent attachments."""
    del simulation
    for each in invented(adversary, HINTS_PER_S // replication.OFFER_HINTS):
        adversary.broadcast(AttachmentOffer(each, LARGE))


def store(simulation: ScriptedSimulation, name: str) -> AttachmentStore:
    process = simulation.machines[name].process
    assert process is not None
    return process.node.parts.attachments


def upload_s(
    perturbation: Perturbation,
    response: Responder,
    attack: Callable[[ScriptedSimulation, AttachmentWithholder], None],
) -> float:
    """Returns the time to commit a 300 KB record that was uploaded while one node was down.

    That node's vote is needed, because the Byzantine node has stopped voting.
    """
    with ScriptedSimulation(perturbation) as simulation:
        first, second, byzantine, late = simulation.roles
        adversary = AttachmentWithholder(response)
        simulation.corrupt(byzantine, adversary)
        simulation.begin()
        simulation.crash(late)
        raw, content = simulation.consortium.with_attachment(first, simulation.now_ms, LARGE)
        digest = attachment_hash(content, administrator_id(first))
        store(simulation, first).put(digest, content)
        simulation.machines[first].process.backend.uploaded(digest, LARGE)
        simulation.until(lambda: store(simulation, second).has(digest), 20)
        simulation.start(late)
        simulation.until(lambda: simulation.is_connected(late), 5)
        attack(simulation, adversary)
        adversary.votes = False
        return simulation.until_committed(
            simulation.submit(first, raw=raw), (first, second, late), 100
        )


@pytest.mark.parametrize(
    ("response", "attack"),
    [
        (silence, transactions),
        (denial, transactions),
        (garbage, announcements),
        (single_byte, offers),
    ],
    ids=lambda each: each.__name__,
)
def test_attack_at_most_doubles_the_time_of_an_honest_upload(
    response: Responder,
    attack: Callable[[ScriptedSimulation, AttachmentWithholder], None],
    perturbation: Perturbation,
) -> None:
    usual_s = upload_s(perturbation, denial, nothing)
    assert upload_s(perturbation, response, attack) <= 2 * usual_s


def test_stops_fetching_missing_attachments_when_their_transaction_expires(
    perturbation: Perturbation,
) -> None:
    with ScriptedSimulation(perturbation) as simulation:
        honest = [simulation.roles[0], simulation.roles[1], simulation.roles[3]]
        adversary = AttachmentWithholder(silence)
        simulation.corrupt(simulation.roles[2], adversary)
        simulation.begin()

        def wanted() -> list[int]:
            return [
                len(simulation.machines[name].process.node.replication._wanted) for name in honest
            ]

        transactions(simulation, adversary)
        simulation.until(lambda: min(wanted()) > 1_000, 5)
        for name in simulation.roles:
            simulation.shift_clock(name, VALID_MS)
        simulation.until_committed(simulation.submit(honest[0], by_node_clock=True), honest)
        simulation.until(lambda: max(wanted()) == 0, 5)


def test_transactions_that_nobody_can_propose_expire_without_a_block() -> None:
    with Simulation() as simulation:
        adversary = AttachmentWithholder(silence)
        simulation.corrupt("d", adversary)
        simulation.start()
        simulation.advance(2)
        process = simulation.machines["a"].process
        assert process is not None
        mempool = process.node.parts.mempool

        def offer() -> None:
            raw, _ = simulation.consortium.with_attachment("d", simulation.now_ms, LARGE)
            adversary.broadcast(TransactionBatch((TransactionItem(raw, ()),)))

        offer()
        simulation.advance(KEPT_S_MIN + 2)
        assert len(mempool) == 1
        offer()
        simulation.advance(1)
        simulation.shift_clock("a", 2 * VALID_MS)
        simulation.advance(2)
        assert len(mempool) == 1, "a wrong clock must not drop a transaction that just arrived"
        simulation.shift_clock("a", 0)
        simulation.skip(1)
        simulation.advance(2)
        assert (len(mempool), simulation.height("a")) == (0, 0)


def test_large_transaction_commits_although_every_announcement_was_lost() -> None:
    """A full send queue drops announcements of attachments without closing the connection."""
    with Simulation(4) as simulation:
        simulation.start()
        simulation.advance(0.5)
        with patch.object(replication.Replication, "announced"):
            submission = simulation.submit("b", attachment_bytes=LARGE)
            simulation.advance(2)
        assert submission.state == "pending"
        simulation.until(lambda: simulation.machines["b"].tip[0] > 0, 2 * REANNOUNCE_S)
