"""Observers add traffic in proportion to their number, and lose no transactions."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from node.member import MemberNode
from p2p.mesh import Channel
from p2p.wire import Announce, AttachmentHave, AttachmentOffer, TransactionBatch, decode
from simulator.clients import Submission
from simulator.runtime.network import Frame
from simulator.simulation import Simulation

DOCUMENT_BYTES = 300_000
VALIDATORS = "abcd"


@contextmanager
def with_observers(count: int) -> Iterator[Simulation]:
    with Simulation(4, standbys=count) as simulation:
        simulation.start()
        simulation.advance(1)
        for name in simulation.consortium.standbys:
            simulation.membership.announce(name)
        simulation.until(lambda: not simulation.membership.pending)
        simulation.until(lambda: len(set(simulation.heights().values())) == 1)
        simulation.advance(3)
        yield simulation


def node(simulation: Simulation, name: str) -> MemberNode:
    process = simulation.machines[name].process
    assert process is not None
    return process.node


def recorded(simulation: Simulation) -> list[Frame]:
    """Returns a list to which every frame is added from now on."""
    frames: list[Frame] = []
    simulation.drop(lambda frame, _: bool(frames.append(frame)))
    return frames


def commit(simulation: Simulation, name: str, size: int = 0) -> Submission:
    submission = simulation.submit(name, attachment_bytes=size)
    simulation.until(lambda: submission.state == "acknowledged", within_s=10)
    return submission


def everyone_has(simulation: Simulation, digest: bytes) -> bool:
    stores = [node(simulation, name).parts.attachments for name in simulation.running]
    return all(store.has(digest) for store in stores)


@pytest.mark.parametrize("observers", [5, pytest.param(30, marks=pytest.mark.long)])
def test_traffic_grows_linearly_with_the_observers(observers: int) -> None:
    with with_observers(observers) as simulation:
        frames = recorded(simulation)
        submitters = "abefi"
        for name in submitters:
            commit(simulation, name)
            simulation.advance(0.05)
        assert len(frames) / len(submitters) <= 70 + 11 * observers

        for name in submitters:
            before, height = len(frames), simulation.height("a")
            (document,) = simulation.submit(name, attachment_bytes=DOCUMENT_BYTES).by_hash
            simulation.until(lambda: max(simulation.heights().values()) > height)  # noqa: B023
            sent = sum(len(each.payload) for each in frames[before:] if each.source == name)
            assert sent <= 5 * DOCUMENT_BYTES
            simulation.until(partial(everyone_has, simulation, document), 2)
            assert len(frames) - before <= 130 + 15 * observers

        before = len(frames)
        simulation.advance(5)
        assert len(frames) - before <= 50 + 25 * observers, "idle observers poll few peers"

        to_observers = {
            type(decode(each.kind, each.payload))
            for each in frames
            if each.channel is Channel.BULK and each.target not in VALIDATORS
        }
        assert not to_observers & {TransactionBatch, Announce, AttachmentHave, AttachmentOffer}


def test_observer_that_reaches_one_validator_commits_without_a_view_change() -> None:
    with with_observers(1) as simulation:
        for reached in VALIDATORS:
            simulation.heal()
            cut = [("e", other) for other in VALIDATORS if other != reached]
            simulation.network.block([*cut, *(each[::-1] for each in cut)], abrupt=True)
            simulation.advance(10)
            for size in (0, 1_000, DOCUMENT_BYTES):
                height = simulation.height(reached)
                submission = simulation.submit("e", attachment_bytes=size)
                simulation.until(lambda: simulation.height(reached) > height, 0.5)  # noqa: B023
                simulation.until(lambda: submission.state == "acknowledged")  # noqa: B023
        assert simulation.views_seen <= {0}


def test_new_validator_learns_of_pending_transactions_and_their_holders() -> None:
    with with_observers(1) as simulation:
        # Only two validators get the document, so its transaction outlasts the change.
        simulation.drop(lambda frame, _: frame.target in "cd" and len(frame.payload) > 8_000)
        waiting = simulation.submit("a", attachment_bytes=DOCUMENT_BYTES)
        simulation.membership.admit("e")
        while simulation.membership.pending:
            for name in "ae":
                simulation.submit(name, attachment_bytes=1_000)
            simulation.advance(0.05)
        simulation.advance(0.2)
        newcomer = node(simulation, "e")
        assert newcomer.parts.mempool.find(waiting.raw) is not None
        assert newcomer.replication.holders(next(iter(waiting.by_hash)), "ab") == 2
        simulation.heal()
        simulation.until(lambda: {it.state for it in simulation.submissions} == {"acknowledged"})
