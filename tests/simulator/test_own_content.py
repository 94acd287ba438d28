"""An observer that keeps only its own content fetches the rest when a reader needs it."""

import asyncio
from collections.abc import Iterator
from hashlib import sha256
from typing import Any

import pytest

from chain.transaction import Transaction
from node.backend import Busy
from node.member import Parts
from p2p.wire import AttachmentChunk, AttachmentPart, AttachmentRequest, Kind, decode, encode
from simulator.runtime.machine import NodeProcess
from simulator.runtime.network import Frame
from simulator.simulation import Simulation

SMALL, LARGE = 1_000, 6 << 20


class Network:
    """Four validators, and the observer `e`, which treats all attachments as others' records."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.keeps_all = False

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
        return sha256(*submission.attachments).digest()

    def obtain(self, *hashes: bytes, required: bool = True) -> "asyncio.Task[None]":
        work = self.observer.backend.obtain(hashes, required=required)
        return self.simulation.loop.create_task(work, context=self.observer.context)

    def error_of(self, task: "asyncio.Task[None]") -> BaseException | None:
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
        return Parts(me, *others, **named, keeps_all=me != "e" or made.keeps_all)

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


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_validator_that_keeps_sending_wrong_bytes_does_not_hold_up_a_reader(
    network: Network, size: int, monkeypatch: pytest.MonkeyPatch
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
            0.6 if request.offset else 0, observer.node.frame, *arguments, context=observer.context
        )
        return True

    simulation.drop(lie)
    assert network.error_of(network.obtain(digest)) is None
    assert faulty
    assert observer.backend.attachments.has(digest)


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

    network.keeps_all = True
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
