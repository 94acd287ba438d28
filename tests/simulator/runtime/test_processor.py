"""Per-byte costs on simulated links and CPUs."""

from functools import partial

import pytest

from chain.errors import InvalidMessage
from p2p.limits import Limits
from p2p.mesh import Channel
from p2p.wire import AttachmentHave, Kind, encode
from simulator.adversary import Adversary
from simulator.runtime.network import Frame, with_byte_costs
from simulator.runtime.processor import handle_bytes
from simulator.simulation import Simulation

MEGABYTE = 1_000_000


def taken_s(simulation: Simulation, size: int) -> float:
    """Returns the time from sending `size` bytes at a until b handles them."""
    handled: list[float] = []
    machine = simulation.machines["b"]
    assert machine.process is not None

    def frame(_: str, __: Channel, ___: int, payload: bytes) -> None:
        if len(payload) == size:
            handled.append(simulation.now_s)

    machine.process.events.frame = frame  # type: ignore[method-assign]
    source = simulation.machines["a"].process
    assert source is not None
    begun_s = simulation.now_s
    assert source.mesh.send("b", Channel.BULK, Kind.ANNOUNCE, bytes(size))
    simulation.until(lambda: bool(handled), 100)
    return handled[0] - begun_s


def test_link_takes_time_per_byte() -> None:
    with Simulation(
        2, conditions=with_byte_costs(link_ms_per_mb=80, work_ms_per_mb=0)
    ) as simulation:
        simulation.start()
        simulation.advance(1)
        assert 0.8 <= taken_s(simulation, 10 * MEGABYTE) <= 0.81


def test_work_takes_time_per_byte_and_longer_on_a_slow_machine() -> None:
    with Simulation(1, conditions=with_byte_costs(work_ms_per_mb=20)) as simulation:
        simulation.start()
        simulation.advance(1)
        process = simulation.machines["a"].process
        assert process is not None
        workers = process.node.parts.workers
        took_s = []
        for factor in (1, 10):
            simulation.slow("a", factor)
            work = workers.run(lambda: handle_bytes(MEGABYTE))
            begun_s = simulation.now_s
            task = simulation.loop.create_task(work, context=process.context)
            simulation.until(task.done)
            took_s.append(round(simulation.now_s - begun_s, 3))
        assert took_s == [0.02, 0.2]


def test_long_queue_does_not_delay_a_short_one() -> None:
    with Simulation(1, conditions=with_byte_costs(work_ms_per_mb=20)) as simulation:
        simulation.start()
        process = simulation.machines["a"].process
        assert process is not None
        done: list[str] = []

        def begin() -> None:
            for queue in "bbbbbbc":
                process.processor.take(
                    queue, lambda queue=queue: handle_bytes(MEGABYTE) or partial(done.append, queue)
                )

        process.context.run(begin)
        simulation.until(lambda: "c" in done)
        assert done == ["b", "b", "c"], "only the running job and one more should come first"


def test_exception_in_work_reaches_the_caller() -> None:
    def reject() -> None:
        raise InvalidMessage("test.refused", "test")

    with Simulation(1, conditions=with_byte_costs()) as simulation:
        simulation.start()
        simulation.advance(1)
        process = simulation.machines["a"].process
        assert process is not None
        task = simulation.loop.create_task(
            process.node.parts.workers.run(reject), context=process.context
        )
        simulation.until(task.done)
        assert isinstance(task.exception(), InvalidMessage)


class HintFlooder(Adversary):
    """Floods every peer with valid attachment announcements."""

    def begin(self) -> None:
        process = self.machine.process
        if process is None or not process.alive:
            return
        kind, payload = encode(AttachmentHave(tuple(map(self.rng.randbytes, [32] * 4_000))))
        for target in self.others():
            frame = Frame(self.machine.name, target, Channel.BULK, kind, payload)
            self.simulation.network.inject(process.endpoint, frame)
        self.simulation.loop.call_later(0.01, self.begin)


def deciding_s(simulation: Simulation) -> float:
    """Returns the time that twenty sequential transactions take."""
    simulation.start()
    simulation.advance(3)
    begun_s = simulation.now_s
    for _ in range(20):
        submission = simulation.submit("b")
        simulation.until(lambda submission=submission: submission.state == "acknowledged")  # type: ignore[misc]
    return simulation.now_s - begun_s


@pytest.mark.slow
def test_member_that_saturates_its_links_barely_delays_the_others() -> None:
    """Its frames queue behind each other, while connections are served round robin."""
    with Simulation(4, conditions=with_byte_costs()) as simulation:
        usual_s = deciding_s(simulation)
    with Simulation(4, conditions=with_byte_costs(), byzantine={"d": HintFlooder()}) as simulation:
        assert deciding_s(simulation) <= 2 * usual_s


def test_full_bulk_channel_rejects_frames_and_full_consensus_channel_resets() -> None:
    with Simulation(2, conditions=with_byte_costs(link_ms_per_mb=10_000)) as simulation:
        simulation.start()
        simulation.advance(1)
        source = simulation.machines["a"].process
        assert source is not None
        limits, chunk = Limits(), bytes(MEGABYTE)
        for channel in (Channel.BULK, Channel.CONSENSUS):
            most = limits.queue_bytes_max(channel) // MEGABYTE
            took = [source.mesh.send("b", channel, Kind.PACKET, chunk) for _ in range(most + 1)]
            assert took == [True] * most + [False]
            assert simulation.network.is_linked("a", "b") is (channel is Channel.BULK)
