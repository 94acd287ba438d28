"""Whole networks in virtual time, under one fault at a time."""

import asyncio
import sys
from collections.abc import Callable

import nacl.bindings
import pytest

import chain.keys
from node.network.sync import Sync
from simulator.adversary import Adversary
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.consortium import MEMBERS_MAX
from simulator.faults.chaos import repair
from simulator.run import run_seed
from simulator.runtime.loop import VirtualLoop
from simulator.runtime.network import NetworkConditions
from simulator.runtime.signatures import KeyedHashes
from simulator.simulation import NotReached, Simulation


def all_acknowledged(*submissions: Submission) -> bool:
    return all(each.state == "acknowledged" for each in submissions)


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5, 6, 7, 10, 13])
def test_networks_of_every_size_commit(n: int) -> None:
    with Simulation(n) as simulation:
        simulation.start()
        simulation.advance(1)
        one = simulation.submit("a", attachment_bytes=1_000)
        other = simulation.submit(simulation.names[-1])
        simulation.until(lambda: all_acknowledged(one, other))
        simulation.until(lambda: len(set(simulation.heights().values())) == 1)
        assert len({simulation.state_digest(name) for name in simulation.names}) == 1


def test_crashed_primary_is_replaced_and_rejoins() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.crash("a", "torn")
        submission = simulation.submit("b")
        simulation.until(lambda: all_acknowledged(submission), within_s=3)
        assert simulation.primary("b") != "a"
        simulation.start("a")
        simulation.until(lambda: simulation.height("a") == simulation.height("b"))


def test_split_network_decides_nothing_until_it_heals() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.partition({"a", "b"}, {"c", "d"})
        submission = simulation.submit("c")
        with pytest.raises(NotReached):
            simulation.until(lambda: all_acknowledged(submission), within_s=60)
        simulation.heal()
        simulation.until(lambda: all_acknowledged(submission), within_s=20)


def test_skip_advances_clocks_without_running_the_loop() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.partition({"a", "b"}, {"c", "d"})
        clock, begun_ms = simulation.machines["c"].clock, simulation.now_ms
        before = clock.wall_ms(), clock.monotonic_s()
        simulation.skip(100)
        assert clock.wall_ms() - before[0] == 360_000_000 == simulation.now_ms - begun_ms
        assert clock.monotonic_s() - before[1] == 360_000
        assert simulation.now_s == 1
        simulation.heal()
        submission = simulation.submit("c")
        simulation.until(lambda: all_acknowledged(submission), within_s=20)


def test_large_attachment_is_uploaded_first() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("b", attachment_bytes=300_000)
        simulation.until(lambda: all_acknowledged(submission))
        (digest,) = submission.by_hash
        stores = [each.process.node.parts.attachments for each in simulation.machines.values()]  # type: ignore[union-attr]
        assert sum(store.has(digest) for store in stores) >= 3


def test_paused_node_is_disconnected_and_catches_up_when_resumed() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.pause("c")
        simulation.advance(12)
        assert not simulation.network.is_linked("a", "c")
        submission = simulation.submit("a")
        simulation.until(lambda: all_acknowledged(submission))
        assert simulation.height("c") == 0
        simulation.resume("c")
        simulation.until(lambda: simulation.height("c") == 1)


def test_survives_a_crash_between_any_two_effects() -> None:
    for effects in range(0, 60, 3):
        with Simulation(seed=effects) as simulation:
            simulation.start()
            simulation.advance(1)
            simulation.crash_after("a", effects)
            submission = simulation.submit("b")
            simulation.until(lambda s=submission: all_acknowledged(s))
            simulation.advance(1)
            if "a" not in simulation.running:
                repair(simulation, "a")
            simulation.until(lambda: len(set(simulation.heights().values())) == 1)


def test_wiped_node_resynchronizes_and_abstains_until_it_is_safe() -> None:
    with Simulation() as simulation:
        simulation.start()
        for _ in range(3):
            submission = simulation.submit("a")
            simulation.until(lambda s=submission: all_acknowledged(s))
        simulation.crash("d")
        simulation.wipe("d")
        simulation.start("d")
        assert simulation.is_abstaining("d")
        simulation.until(lambda: simulation.height("d") == 3)
        for _ in range(3):
            simulation.advance(4)
            submission = simulation.submit("a")
            simulation.until(lambda s=submission: all_acknowledged(s))
        simulation.until(lambda: not simulation.is_abstaining("d"))


def test_failing_disk_stops_only_its_node() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.fail_syncs("d")
        submission = simulation.submit("a")
        simulation.until(lambda: all_acknowledged(submission))
        simulation.until(lambda: "d" not in simulation.running)
        repair(simulation, "d")
        simulation.until(lambda: simulation.height("d") == 1)


def test_node_with_corrupted_data_refuses_to_start() -> None:
    with Simulation() as simulation:
        simulation.start()
        submission = simulation.submit("a")
        simulation.until(lambda: all_acknowledged(submission) and simulation.height("d") == 1)
        simulation.crash("d")
        simulation.machines["d"].ledger.corrupted.add(b"m/genesis")
        simulation.start("d")
        assert "d" not in simulation.running
        assert simulation.machines["d"].failed_to_start
        repair(simulation, "d")
        simulation.until(lambda: simulation.height("d") == 1)


def test_twins_do_not_split_the_other_nodes() -> None:
    with Simulation() as simulation:
        twin = simulation.twin("a")
        simulation.show("a", ["b"])
        simulation.start()
        simulation.advance(1)
        one, other = simulation.submit("b"), simulation.submit("c")
        simulation.until(lambda: all_acknowledged(one, other))
        assert simulation.network.is_linked("b", "a")
        assert simulation.network.is_linked("c", twin)
        assert not simulation.network.is_linked("b", twin)
        simulation.until(
            lambda: simulation.height("b") == simulation.height("c") == simulation.height("d")
        )


def test_silent_member_only_causes_a_delay() -> None:
    class Mute(Adversary):
        def consensus(self, frame, packet):  # type: ignore[no-untyped-def]
            return () if packet.signed.sender == self.me else (frame,)

    with Simulation(byzantine={"a": Mute()}) as simulation:
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("b")
        simulation.until(lambda: all_acknowledged(submission), within_s=10)


def test_very_bad_network_only_causes_a_delay() -> None:
    conditions = NetworkConditions(
        loss=0.3, duplicates=0.5, reordering=0.5, resets=0.01, delay_ms_max=200
    )
    with Simulation(seed=3, conditions=conditions) as simulation:
        simulation.start()
        submissions = [simulation.submit(name) for name in simulation.names]
        simulation.until(lambda: all(each.state != "pending" for each in submissions), 300)
        simulation.network.conditions = NetworkConditions()
        simulation.until(lambda: len(set(simulation.heights().values())) == 1)


def test_wrong_wall_clock_causes_only_a_short_delay() -> None:
    with Simulation() as simulation:
        simulation.shift_clock("a", 3_600_000)
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("b")
        simulation.until(lambda: all_acknowledged(submission), within_s=30)


def test_messages_are_relayed_around_a_broken_link() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.ring()
        simulation.advance(30)
        submission = simulation.submit("c")
        simulation.until(lambda: all_acknowledged(submission), within_s=30)


def test_invalid_arguments_leave_nothing_open(monkeypatch: pytest.MonkeyPatch) -> None:
    before, create = chain.keys.bindings, VirtualLoop.__init__
    loops: list[VirtualLoop] = []

    def create_and_record(loop: VirtualLoop) -> None:
        create(loop)
        loops.append(loop)

    monkeypatch.setattr(VirtualLoop, "__init__", create_and_record)
    for wrong in (
        {"n": 0},
        {"n": MEMBERS_MAX + 1},
        {"first": "e"},
        {"byzantine": {"e": Adversary()}},
    ):
        with pytest.raises(AssertionError, match=r"members|no such member"):
            Simulation(**wrong)  # type: ignore[arg-type]
    assert chain.keys.bindings is before
    assert all(each.is_closed() for each in loops)


def fail_to_create() -> None:
    Simulation(invariants=[sys.exit])


def fail_to_close() -> None:
    with Simulation() as simulation:
        simulation.loop.call_soon(sys.exit)


def fail_to_report() -> None:
    run_seed(0, procedure=lambda *_: None, finished=lambda _: sys.exit())


def close_out_of_order() -> None:
    with Simulation() as first:
        second = Simulation()
    with second:
        assert chain.keys.bindings is KeyedHashes
        sys.exit(first.seed)


@pytest.mark.parametrize("run", [fail_to_create, fail_to_close, fail_to_report, close_out_of_order])
def test_real_signatures_return_however_a_simulation_ends(run: Callable[[], None]) -> None:
    """A run's time limit raises `SystemExit` at any point, and the process runs more seeds."""
    with pytest.raises(SystemExit) as raised:
        run()
    assert chain.keys.bindings is nacl.bindings, raised


def test_close_leaves_no_task() -> None:
    simulation = Simulation()
    simulation.start()
    simulation.submit("a")
    simulation.advance(2)
    simulation.close()
    assert simulation.leaked_tasks() == []


def test_advance_raises_a_reported_violation() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.report(Violation("S1", "a", 3, "a sentence"))
        with pytest.raises(Violation, match="S1 at a, height 3: a sentence"):
            simulation.advance(1)


def test_node_that_never_yields_time_is_reported_as_stuck(monkeypatch: pytest.MonkeyPatch) -> None:
    async def spin(self: Sync) -> None:
        while True:  # noqa: ASYNC110 - the fault that is to be found
            await asyncio.sleep(0)

    monkeypatch.setattr(Sync, "run", spin)
    with Simulation() as simulation:
        simulation.start()
        with pytest.raises(Violation, match="livelock") as caught:
            simulation.advance(1)
        assert caught.value.invariant == "stuck"


def test_queued_frames_of_a_slow_machine_do_not_delay_a_healed_network() -> None:
    with Simulation(2, conditions=NetworkConditions(delay_ms_max=200.0)) as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.slow("b", 100)
        submission = simulation.submit("b")
        simulation.advance(0.5)
        simulation.slow("b", 1)
        simulation.network.conditions = NetworkConditions()
        simulation.network.end_late_connections()
        simulation.until(lambda: all_acknowledged(submission), within_s=4)
