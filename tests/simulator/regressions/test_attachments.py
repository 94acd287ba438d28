"""What one member says about attachments, or keeps to itself, delays nobody's records."""

from collections.abc import Callable, Iterable
from hashlib import sha256

import pytest
from msgspec.structs import replace

from chain.transaction import AttachmentRef
from consensus.messages import Packet
from ledger.ids import organization_owner
from ledger.schema.record import CategoryOpen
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
from simulator.consortium import VALID_MS
from simulator.faults.byzantine import Adversary
from simulator.runtime.network import Frame
from storage.attachments import AttachmentStore
from tests.simulator.regressions.scripted_world import Perturbation, ScriptedWorld

LARGE = 300_000
Answer = Callable[[AttachmentChunk], AttachmentChunk | None]


def silence(answer: AttachmentChunk) -> None:
    """Never answers."""
    del answer


def denial(answer: AttachmentChunk) -> AttachmentChunk:
    """Has nothing, whatever it announced."""
    return replace(
        answer, parts=tuple(replace(each, size=None, content=b"") for each in answer.parts)
    )


def garbage(answer: AttachmentChunk) -> AttachmentChunk:
    """Other bytes, as many."""
    return replace(
        answer,
        parts=tuple(replace(each, content=bytes(len(each.content))) for each in answer.parts),
    )


def crumbs(answer: AttachmentChunk) -> AttachmentChunk:
    """A single byte, as if no more had fitted."""
    return replace(answer, parts=(replace(answer.parts[0], content=answer.parts[0].content[:1]),))


class Miser(Adversary):
    """Gives no attachment as it is, and votes until it is told to stop."""

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self._answer = answer
        self.votes = True

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is Channel.BULK and frame.kind == Kind.ATTACHMENT_CHUNK:
            message = decode(frame.kind, frame.payload)
            assert isinstance(message, AttachmentChunk)
            answer = self._answer(message)
            return () if answer is None else (replace(frame, payload=encode(answer)[1]),)
        return super().outgoing(frame)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        return (frame,) if self.votes else ()

    def tell_all(self, message: BulkMessage) -> None:
        process = self.machine.process
        assert process is not None
        for target in self.others():
            frame = Frame(self.machine.name, target, Channel.BULK, *encode(message))
            self.world.network.inject(process.endpoint, frame)


def invented(liar: Miser, count: int) -> list[bytes]:
    return [liar.chance.randbytes(32) for _ in range(count)]


def nothing(world: ScriptedWorld, liar: Miser) -> None:
    """Says nothing of its own accord."""


def transactions(world: ScriptedWorld, liar: Miser) -> None:
    """100 signed ones that name 60 attachments each which do not exist."""
    for _ in range(100):
        digests = invented(liar, 60)
        nonce = liar.chance.randbytes(16)
        owner = organization_owner(liar.me)
        raw = world.consortium._signed(
            liar.me,
            nonce,
            world.now_ms,
            tuple(CategoryOpen(owner, each[:16], each) for each in digests),
            tuple(AttachmentRef(each, LARGE) for each in digests),
        )
        liar.tell_all(TransactionBatch((TransactionItem(raw, ()),)))


def announcements(world: ScriptedWorld, liar: Miser) -> None:
    """As many hashes as a peer listens to."""
    del world
    for _ in range(HINTS_PER_S // 4_096):
        liar.tell_all(AttachmentHave(tuple(invented(liar, 4_096))))


def offers(world: ScriptedWorld, liar: Miser) -> None:
    """Of attachments that do not exist."""
    del world
    for each in invented(liar, HINTS_PER_S // replication.OFFER_HINTS):
        liar.tell_all(AttachmentOffer(each, LARGE))


def store(world: ScriptedWorld, name: str) -> AttachmentStore:
    process = world.machines[name].process
    assert process is not None
    return process.node.parts.attachments


def upload_s(
    perturbation: Perturbation, answer: Answer, speech: Callable[[ScriptedWorld, Miser], None]
) -> float:
    """How long a record of 300 KB takes that was uploaded while a member was away, whose vote is
    needed because the liar has stopped voting."""
    with ScriptedWorld(perturbation) as world:
        first, second, liar, late = world.roles
        miser = Miser(answer)
        world.corrupt(liar, miser)
        world.begin()
        world.crash(late)
        raw, content = world.consortium.with_attachment(first, world.now_ms, LARGE)
        digest = sha256(content).digest()
        store(world, first).put(digest, content)
        world.machines[first].process.backend.uploaded(digest, LARGE)
        world.until(lambda: store(world, second).has(digest), 20)
        world.start(late)
        world.until(lambda: world.is_connected(late), 5)
        speech(world, miser)
        miser.votes = False
        return world.until_committed(world.submit(first, raw=raw), (first, second, late), 100)


@pytest.mark.parametrize(
    ("answer", "speech"),
    [
        (silence, transactions),
        (denial, transactions),
        (garbage, announcements),
        (crumbs, offers),
    ],
    ids=lambda each: each.__name__,
)
def test_an_honest_upload_takes_at_most_twice_as_long(
    answer: Answer, speech: Callable[[ScriptedWorld, Miser], None], perturbation: Perturbation
) -> None:
    usual_s = upload_s(perturbation, denial, nothing)
    assert upload_s(perturbation, answer, speech) <= 2 * usual_s


def test_what_does_not_exist_is_wanted_no_longer_than_its_transaction_is_valid(
    perturbation: Perturbation,
) -> None:
    with ScriptedWorld(perturbation) as world:
        honest = [world.roles[0], world.roles[1], world.roles[3]]
        miser = Miser(silence)
        world.corrupt(world.roles[2], miser)
        world.begin()

        def wanted() -> list[int]:
            return [len(world.machines[name].process.node.replication._wanted) for name in honest]

        transactions(world, miser)
        world.until(lambda: min(wanted()) > 1_000, 5)
        for name in world.roles:
            world.shift_clock(name, VALID_MS)
        world.until_committed(world.submit(honest[0], by_node_clock=True), honest)
        world.until(lambda: max(wanted()) == 0, 5)
