"""What clients and operators see: R24, R25, R26, R33 of the catalogue.

In a `roles` the first is the primary of view 0, the second of view 1, and so on.
"""

import logging

import pytest
from msgspec.structs import replace

from consensus.messages import PrePrepare, Signed
from simulator.checks.observers import Observer
from simulator.consortium import PARAMETERS, VALID_MS
from simulator.runtime.clocks import EPOCH_MS
from simulator.runtime.machine import Machine
from simulator.runtime.network import NetworkConditions
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation


class Reader(Observer):
    """Reads at every node, whenever it is asked to: the tip, the state, and every receipt."""

    def __init__(self) -> None:
        self.heights: dict[str, int] = {}
        self.states: dict[int, bytes] = {}
        self.reads = 0

    def sampled(self) -> None:
        self.read()

    def sent(self, machine: Machine, signed: Signed) -> None:
        """What was executed and voted for is not yet to be seen."""
        self._read_at(machine.name)

    def read(self) -> None:
        for name in self.simulation.running:
            self._read_at(name)

    def _read_at(self, name: str) -> None:
        process = self.simulation.machines[name].process
        assert process is not None
        tip = process.store.tip()
        assert tip is not None
        height = tip.header.height
        assert height >= self.heights.get(name, 0), f"{name} went back: a stale read"
        self.heights[name] = height
        state = self.simulation.state_digest(name)
        assert self.states.setdefault(height, state) == state, f"{name} shows another state"
        for done in self.simulation.acknowledged:
            assert done.node != name or self.simulation.has_transaction(name, done.id), "forgotten"
            assert done.place is not None
            if height >= done.place.height:
                assert process.store.find_transaction(done.id) == (
                    done.place.height,
                    done.place.index,
                )
        self.reads += 1


def test_r24_reads_through_view_changes_and_restarts(perturbation: Perturbation) -> None:
    """Jepsen on Radix: reads during view changes and restarts show what was aborted, what is half
    done, or what was before. Here each read is the state of one height, never an earlier one."""
    reader = Reader()
    with ScriptedSimulation(perturbation, observers=(reader,)) as simulation:
        simulation.begin()
        for _ in range(6):
            for _ in range(3):
                simulation.submit(simulation.rng.choice(simulation.running))
            victim = simulation.primary()
            if simulation.rng.random() < 0.5:
                simulation.isolate(victim, abrupt=True)
            else:
                simulation.crash(victim, simulation.rng.choice(("kept", "lost", "torn")))
            for _ in range(12):
                simulation.advance(simulation.rng.uniform(0.01, 0.5))
                reader.read()
            simulation.heal()
            if victim not in simulation.running:
                simulation.start(victim)
            reader.read()
        simulation.commit()
        assert reader.reads > 200
        assert max(reader.heights.values()) > 5


def test_r25_a_batch_holds_a_transaction_that_may_no_longer_be_in_a_block(
    perturbation: Perturbation,
) -> None:
    """Fabric: the leader refuses a transaction of its own batch, and the batch with it, for ever.
    Here it is left out and the block goes on."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, *_ = simulation.roles
        height = simulation.begin()
        simulation.show_only(PrePrepare, height=height, view=0)
        now_ms = EPOCH_MS + simulation.loop.now_us // 1_000
        soon = now_ms + 700 - VALID_MS
        late = simulation.submit(first, raw=simulation.consortium.transaction(first, soon))
        good = [simulation.submit(first), simulation.submit(first)]
        simulation.until(
            lambda: len(simulation.machines[second].process.node.parts.mempool) == 3, 0.5
        )
        for submission in good:
            simulation.until_committed(submission)
        simulation.commit(by=second)
        carried = [
            raw
            for height in range(1, simulation.height(first) + 1)
            for raw in simulation.block(first, height).transactions
        ]
        assert late.raw not in carried
        assert late.state == "pending"


@pytest.mark.parametrize("role", [0, 2])
@pytest.mark.parametrize("hours", [1, -1])
def test_r26_the_wall_clock_of_one_node_jumps_by_an_hour(
    role: int, hours: int, perturbation: Perturbation, caplog: pytest.LogCaptureFixture
) -> None:
    """And back. All go on: an askew primary is replaced, an askew backup is not needed. The node
    says what is wrong."""
    caplog.set_level(logging.WARNING)
    with ScriptedSimulation(perturbation) as simulation:
        skewed = simulation.roles[role]
        others = [name for name in simulation.roles if name != skewed]
        simulation.begin()
        simulation.shift_clock(skewed, hours * 3_600_000)
        simulation.advance(12)  # the time of a block may be that of the one before, 10 s long
        for _ in range(3):
            simulation.commit(by=others[0], among=others, within_s=10)
        warnings = {record.getMessage() for record in caplog.records if "refused" in record.message}
        assert any("from this node's clock" in each for each in warnings)
        assert simulation.primary(others[0]) != skewed
        simulation.shift_clock(skewed, 0)
        for _ in range(2):
            simulation.commit(by=others[0], within_s=10)


def test_r33_a_long_backlog_under_an_honest_primary(perturbation: Perturbation) -> None:
    """Waiting behind many others is not censorship, in whatever order the members received them,
    and a height that takes its turn is no time-out: no view change."""
    parameters = replace(PARAMETERS, block_transactions_max=1, censorship_ms=1_000)
    with ScriptedSimulation(perturbation, 7, parameters=parameters) as simulation:
        first = simulation.roles[0]
        begun = simulation.begin()
        simulation.network.conditions = NetworkConditions(delay_ms_min=20, delay_ms_max=200)
        submissions = [
            simulation.submit(simulation.rng.choice(simulation.roles)) for _ in range(60)
        ]
        begun_s = simulation.now_s
        while any(submission.state == "pending" for submission in submissions):
            simulation.advance(1)
        timeout_s = parameters.censorship_ms / 1_000
        assert simulation.now_s - begun_s > 2 * timeout_s
        assert {submission.state for submission in submissions} == {"acknowledged"}
        heights = range(begun, simulation.height(first) + 1)
        assert {simulation.certificate(first, height).view for height in heights} == {0}
        assert not any(map(simulation.requested_view, simulation.roles))
