"""An observer that keeps only its own content fetches the rest when a reader needs it."""

import asyncio
from collections.abc import Iterator
from hashlib import sha256
from typing import Any

import pytest

from chain.transaction import Transaction
from node.backend import Busy
from node.parts import Parts
from node.peer_messages import dispatch_frame
from p2p.wire import AttachmentChunk, AttachmentPart, AttachmentRequest, Kind, decode, encode
from simulator.runtime.machine import NodeProcess
from simulator.runtime.network import Frame
from simulator.simulation import Simulation
from storage.errors import AttachmentDamaged

SMALL, LARGE = 1_000, 6 << 20


class Network:
    """Four validators, and the observer `e`, which treats all attachments as others' records."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.keeps_own = {"e"}

    @property
    def observer(self) -> NodeProcess:
        process = self.simulation.machines["e"].process
        assert process is not None
        return process

    def write(self, size: int) -> bytes:
        submission = self.simulation.submit("a", attachment_bytes=size)
        self.simulation.until(lambda: submission.state == "acknowledged")
        self.simulation.advance(1)
        assert self.simulation.height("e") == self.simulation.height("a")
        return next(iter(submission.by_hash))

    def obtain(self, *hashes: bytes, required: bool = True) -> asyncio.Task[None]:
        work = self.observer.backend.obtain(hashes, required=required)
        return self.simulation.loop.create_task(work, context=self.observer.context)

    def error_of(self, task: asyncio.Task[None]) -> BaseException | None:
        self.simulation.until(task.done, within_s=5)
        return task.exception()

    def restart(self) -> None:
        self.simulation.crash("e", "kept")
        self.simulation.start("e")

    def is_fit(self) -> bool:
        return self.observer.backend.readiness()[0].readiness.has_all_content


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Network]:
    def parts(me: str, *others: Any, **named: Any) -> Parts:
        return Parts(me, *others, **named, keeps_all=me not in made.keeps_own)

    def everything(_: object, __: str, transaction: Transaction) -> set[bytes]:
        return {each.hash for each in transaction.attachments}

    monkeypatch.setattr("simulator.runtime.machine.Parts", parts)
    monkeypatch.setattr("node.member.foreign_content", everything)
    with Simulation(4, standbys=1) as simulation:
        made = Network(simulation)
        simulation.start()
        simulation.membership.announce("e")
        simulation.until(lambda: simulation.height("e") > 0)
        yield made


def test_page_is_fetched_in_one_exchange_and_kept(network: Network) -> None:
    page = [network.write(SMALL) for _ in range(5)]
    network.restart()
    network.simulation.advance(3)
    store = network.observer.backend.attachments
    assert store.lacking(page) == page
    assert (store.missing, network.observer.backend.reasons()) == (0, ())
    assert store.committed(page) == set(page), "no other transaction may name them"
    assert store.size(page[0]) == SMALL

    frames: list[Frame] = []
    network.simulation.drop(lambda frame, _: bool(frames.append(frame)))
    assert network.error_of(network.obtain(*page, sha256(b"unknown").digest())) is None
    assert [each.kind for each in frames].count(Kind.ATTACHMENT_REQUEST) == 1
    assert (store.lacking(page), store.pending()) == ([], [])


@pytest.mark.parametrize("holder", "abcd")
def test_read_succeeds_while_one_holder_answers_and_fails_in_time_without(
    network: Network, holder: str
) -> None:
    one, other = network.write(SMALL), network.write(SMALL)
    simulation = network.simulation
    simulation.drop(lambda frame, _: frame.target == "e" and frame.source != holder)
    assert network.error_of(network.obtain(one)) is None
    simulation.isolate("e")
    assert isinstance(network.error_of(network.obtain(one, other, required=False)), Busy)
    simulation.heal()
    simulation.advance(20)
    assert network.error_of(network.obtain(other)) is None


@pytest.mark.parametrize("has_reader", [True, False])
@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_validator_that_keeps_sending_wrong_bytes_does_not_hold_up_a_download(
    network: Network, size: int, has_reader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = network.write(size)
    monkeypatch.setattr("node.network.replication.DOWNLOADS_OWNER_MAX", 1)
    simulation, observer = network.simulation, network.observer
    faulty: list[str] = []

    def lie(frame: Frame, _: object) -> bool:
        """The first validator that is asked sends an endless attachment, always just in time."""
        if frame.kind != Kind.ATTACHMENT_REQUEST or faulty not in ([], [frame.target]):
            return False
        faulty[:] = [frame.target]
        request = decode(frame.kind, frame.payload)
        assert isinstance(request, AttachmentRequest)
        chunk = AttachmentChunk(request.request, (AttachmentPart(1 << 30, bytes(request.length)),))
        arguments = (frame.target, frame.channel, *encode(chunk))
        simulation.loop.call_later(
            0.6 if request.offset else 0,
            dispatch_frame,
            observer.node,
            *arguments,
            context=observer.context,
        )
        return True

    simulation.drop(lie)
    store = observer.backend.attachments
    if has_reader:
        assert network.error_of(network.obtain(digest)) is None
    else:
        observer.node.replication.want_committed(store.mark_committed([digest]))
        simulation.until(lambda: store.has(digest), within_s=40)
    assert faulty
    assert store.has(digest)


def test_idle_node_fetches_an_attachment_that_it_finds_damaged(network: Network) -> None:
    digest, process = network.write(SMALL), network.simulation.machines["b"].process
    assert process is not None
    store = process.backend.attachments
    store._files.overwrite([store._location(digest)])
    with pytest.raises(AttachmentDamaged):
        store.read(digest)
    network.simulation.until(lambda: store.has(digest), within_s=5)


def test_founder_with_only_its_own_content_syncs_but_never_votes(network: Network) -> None:
    simulation = network.simulation
    network.write(SMALL)
    network.keeps_own = {"d"}
    simulation.crash("d", "kept")
    simulation.wipe("d", "data")
    simulation.start("d")
    process = simulation.machines["d"].process
    assert process is not None
    network.write(SMALL)
    simulation.until(lambda: simulation.height("d") == simulation.height("a"))
    assert not process.node.engine.replica.can_sign
    assert [each.code for each in process.node.health.warnings()] == ["validator.own_content"]
    simulation.advance(10)
    for name in "ad":
        running = simulation.machines[name].process
        assert running is not None
        (warning,) = running.node.health.quorum_warnings()
        assert warning.cause.endswith("not voting: d")

    simulation.membership.remove("d", forced=True)
    simulation.until(lambda: "d" not in simulation.validators.current.members)
    simulation.crash("d", "kept")
    simulation.wipe("d", "all")
    simulation.start("d")
    simulation.until(lambda: simulation.height("d") == simulation.height("a"))
    process = simulation.machines["d"].process
    assert process is not None
    assert not process.node.health.warnings()


def test_erasure_reaches_a_download_whose_source_has_stalled(network: Network) -> None:
    digest = network.write(LARGE)
    store, simulation = network.observer.backend.attachments, network.simulation
    task = network.obtain(digest)

    def incoming() -> list[str]:
        return list(store._disk.names(store._files.incoming))

    simulation.until(lambda: bool(incoming()))
    simulation.drop(lambda frame, _: frame.kind == Kind.ATTACHMENT_CHUNK)
    simulation.advance(0.2)
    store.erase([digest])
    assert incoming() == []
    assert network.error_of(task) is None, "the reader learns of the erasure"
    simulation.heal()
    simulation.advance(10)
    assert (store.has(digest), incoming()) == (False, [])


def test_node_can_become_a_validator_only_once_it_keeps_and_has_everything(
    network: Network,
) -> None:
    simulation = network.simulation
    hashes = [network.write(SMALL) for _ in range(3)]
    simulation.membership.admit("e")
    simulation.advance(20)
    assert not network.is_fit()

    network.keeps_own = set()
    simulation.drop(lambda frame, _: frame.kind == Kind.ATTACHMENT_CHUNK)
    network.restart()
    simulation.advance(20)
    assert not network.is_fit()
    assert "e" not in simulation.validators.current.members
    assert network.error_of(network.obtain(*hashes, required=False)) is None
    assert isinstance(network.error_of(network.obtain(*hashes)), Busy)

    simulation.heal()
    simulation.until(lambda: "e" in simulation.validators.current.members)
    network.restart()
    store = network.observer.backend.attachments
    assert (store.lacking(hashes), store.has_remote) == ([], False)
