"""A connected quorum always makes progress, whatever was lost earlier."""

from collections.abc import Iterable
from functools import cache

import pytest
from msgspec.structs import replace

from consensus.messages import (
    NewView,
    Packet,
    PrePrepare,
    SignedViewChange,
    Status,
    ViewChange,
)
from node.blocks.mempool import MempoolLimits
from node.network import gossip
from p2p.gossip import GossipLimits
from p2p.mesh import Channel
from p2p.wire import BlockRange, BlockRequest, Kind, decode, encode
from simulator.adversary import Adversary
from simulator.clients import Submission
from simulator.runtime.network import Frame
from simulator.simulation import Simulation

pytestmark = pytest.mark.long

OWNER = "d"
COUNT = 60


def lose(simulation: Simulation, *kinds: Kind) -> None:
    """Drops frames of `kinds` from `OWNER` until the network heals."""

    def is_lost(frame: Frame, _: Packet | None) -> bool:
        return frame.source == OWNER and frame.channel is Channel.BULK and frame.kind in kinds

    simulation.drop(is_lost)


def started(n: int) -> Simulation:
    simulation = Simulation(n)
    simulation.start()
    first = simulation.submit("a")
    simulation.until(lambda: first.state == "acknowledged", 10)
    return simulation


def until_acknowledged(
    simulation: Simulation, submissions: list[Submission], within_s: float
) -> None:
    simulation.until(lambda: all(each.state == "acknowledged" for each in submissions), within_s)


@pytest.mark.parametrize("n", [4, 10, 13])
@pytest.mark.parametrize(
    "lost", [(Kind.TRANSACTIONS, Kind.ANNOUNCE), (Kind.TRANSACTIONS,), (Kind.ANNOUNCE,)]
)
def test_transactions_known_to_one_node_are_offered_again(n: int, lost: tuple[Kind, ...]) -> None:
    """The owner has left the view alone, so it has no timer, and no other node knows of any
    work."""
    with started(n) as simulation:
        lose(simulation, *lost)
        submissions = [simulation.submit(OWNER) for _ in range(COUNT)]
        simulation.advance(20)
        simulation.heal()
        until_acknowledged(simulation, submissions, 15)


@pytest.mark.parametrize("n", [4, 10])
def test_transactions_rejected_by_a_full_mempool_are_offered_again(n: int) -> None:
    with started(n) as simulation:
        pools = [
            process.node.parts.mempool
            for name in simulation.running
            if name != OWNER and (process := simulation.machines[name].process) is not None
        ]
        before = pools[0].limits
        for pool in pools:
            pool.limits = MempoolLimits(transactions_max=1)
        submissions = [simulation.submit(OWNER) for _ in range(COUNT)]
        simulation.advance(20)
        for pool in pools:
            pool.limits = before
        until_acknowledged(simulation, submissions, 15)


def test_all_transactions_arrive_when_they_exceed_the_request_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(gossip, "LIMITS", GossipLimits(asked_ids_max=COUNT // 4))
    with started(10) as simulation:
        submissions = [simulation.submit(OWNER) for _ in range(COUNT)]
        until_acknowledged(simulation, submissions, 40)


class SlowSource(Adversary):
    """Claims to be far ahead, and serves one correct block per request just before the timeout."""

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is not Channel.BULK or frame.kind != Kind.BLOCK_RANGE:
            return super().outgoing(frame)
        response = decode(frame.kind, frame.payload)
        assert isinstance(response, BlockRange)
        _, payload = encode(replace(response, blocks=response.blocks[:1]))
        process = self.machine.process
        assert process is not None
        late = replace(frame, payload=payload)
        self.simulation.loop.call_later(4.9, self.simulation.network.inject, process.endpoint, late)
        return ()

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        status = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(status, Status) or not status.tip:
            return (frame,)
        far = replace(status.tip, height=status.tip.height + 900)
        claim = replace(status, height=status.height + 900, tip=far)
        return (self.frame(frame.target, self.sign(claim)),)


def catching_up_s(byzantine: dict[str, Adversary]) -> float:
    with Simulation(4, byzantine=byzantine) as simulation:
        simulation.start("a", "b", "c")
        while simulation.height("b") < 150:
            submission = simulation.submit("b")
            simulation.until(lambda submission=submission: submission.state == "acknowledged", 20)
        simulation.slow("d", 10)
        begun_s = simulation.now_s
        simulation.start("d")
        simulation.until(lambda: simulation.height("d") >= 150, 600)
        return simulation.now_s - begun_s


@cache
def usual_catching_up_s() -> float:
    return catching_up_s({})


@pytest.mark.parametrize("slow", ["a", "b", "c"])
def test_slow_source_does_not_delay_catch_up(slow: str) -> None:
    assert catching_up_s({slow: SlowSource()}) <= 2 * usual_catching_up_s()


class RequestFlooder(Adversary):
    """Requests a range of blocks 2,000 times per second."""

    def begin(self) -> None:
        process = self.machine.process
        if process is None or not process.alive:
            return
        for number in range(1, 21):
            kind, payload = encode(BlockRequest(number, 1, 128))
            frame = Frame(self.machine.name, "a", Channel.BULK, kind, payload)
            self.simulation.network.inject(process.endpoint, frame)
        self.simulation.loop.call_later(0.01, self.begin)


def response_times_s(byzantine: dict[str, Adversary]) -> list[float]:
    """Returns the time that the slow node a takes for each of twelve requests from b."""
    with Simulation(4, byzantine=byzantine) as simulation:
        simulation.start()
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged", 10)
        simulation.slow("a", 10)
        simulation.advance(2)
        process = simulation.machines["b"].process
        assert process is not None
        requests, took_s = process.node.requests, []
        for _ in range(12):
            request = requests.ask("a", BlockRequest(requests.number(), 1, 1))
            task = simulation.loop.create_task(request, context=process.context)
            begun_s = simulation.now_s
            simulation.until(task.done, 10)
            assert task.result() is not None, "no response"
            took_s.append(simulation.now_s - begun_s)
        return took_s


def test_request_flood_does_not_crowd_out_other_peers() -> None:
    usual_s = response_times_s({})
    assert sum(response_times_s({"d": RequestFlooder()})) <= 2 * sum(usual_s)


class MessageFlooder(Adversary):
    """Sends every peer 3,000 well-formed messages per second that are expensive to verify."""

    def begin(self) -> None:
        process = self.machine.process
        if process is None or not process.alive:
            return
        height = process.node.engine.replica.height
        view_change = ViewChange(height, 1, None)
        nested = SignedViewChange(self.me, view_change, self.sign(view_change).signature)
        proposal = PrePrepare(height, 1, bytes(32))
        signature = self.sign(proposal).signature
        new_view = NewView(height, 1, (nested,) * 12, bytes(32), signature)
        for _ in range(30):
            self.send(new_view)
        self.simulation.loop.call_later(0.01, self.begin)


def deciding_s(byzantine: dict[str, Adversary]) -> float:
    with Simulation(4, byzantine=byzantine) as simulation:
        simulation.start()
        simulation.advance(3)
        begun_s = simulation.now_s
        for _ in range(20):
            submission = simulation.submit("b")
            simulation.until(lambda submission=submission: submission.state == "acknowledged", 60)
        return simulation.now_s - begun_s


def test_message_flood_does_not_delay_votes() -> None:
    assert deciding_s({"d": MessageFlooder()}) <= 2 * deciding_s({})


def test_engine_serves_peers_round_robin_and_drops_only_the_flooders_packets() -> None:
    """Calls the engine directly, because the simulated CPU would never let a backlog reach it."""
    faulty = Adversary()
    with Simulation(4, byzantine={"d": faulty}) as simulation:
        simulation.start()
        simulation.advance(1)
        process = simulation.machines["a"].process
        assert process is not None
        engine = process.node.engine
        raw = faulty.frame("a", faulty.sign(ViewChange(1, 1, None))).payload
        for _ in range(10_000):
            engine.receive("d", raw)
        assert engine.dropped_inputs > 0
        engine.receive("b", raw)
        assert {engine._next_input().member for _ in range(2)} == {"b", "d"}


def test_queues_one_unsolicited_block_per_peer() -> None:
    with started(4) as simulation:
        simulation.isolate("d", abrupt=True)
        submission = simulation.submit("b")
        simulation.until(lambda: submission.state == "acknowledged", 20)
        sender, receiver = simulation.machines["b"].process, simulation.machines["d"].process
        assert sender is not None
        assert receiver is not None
        height = receiver.node.engine.replica.height
        unsolicited = BlockRange(0, tuple(sender.node.sync._read(height, 1)))
        assert len(unsolicited.blocks) == 1
        for member in "bbbbbccccc":
            receiver.node.sync.on_decided(member, unsolicited)
        assert receiver.node.engine.waiting_inputs == 2
        simulation.until(lambda: simulation.height("d") >= height, 5)
        assert receiver.node.engine.waiting_inputs == 0
