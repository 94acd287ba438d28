"""Failures that clients and operators can see: R24 to R26 and R33."""

import logging

import pytest
from msgspec.structs import replace

from consensus.messages import PrePrepare, Signed
from simulator.checks.observers import Observer
from simulator.consortium import PARAMETERS, VALID_MS
from simulator.runtime.clocks import EPOCH_MS
from simulator.runtime.machine import Machine
from simulator.runtime.network import NetworkConditions
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation


class Reader(Observer):
    """Reads the tip, the state and every receipt from each node, and checks their consistency."""

    def __init__(self) -> None:
        self.heights: dict[str, int] = {}
        self.states: dict[int, bytes] = {}
        self.reads = 0

    def sampled(self) -> None:
        self.read()

    def sent(self, machine: Machine, signed: Signed) -> None:
        """Checks that a block that was only executed and voted for is not visible yet."""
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
        assert self.states.setdefault(height, state) == state, f"{name} has a different state"
        for done in self.simulation.acknowledged:
            assert done.node != name or self.simulation.has_transaction(name, done.id), "forgotten"
            assert done.place is not None
            if height >= done.place.height:
                assert process.store.find_transaction(done.id) == (
                    done.place.height,
                    done.place.index,
                )
        self.reads += 1


def test_r24_reads_stay_consistent_through_view_changes_and_restarts(
    perturbation: Perturbation,
) -> None:
    """Jepsen on Radix: reads return aborted, partial or stale state."""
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


def test_r25_expired_transaction_does_not_block_its_batch(
    perturbation: Perturbation,
) -> None:
    """Fabric: the leader rejects one transaction of its own batch, and never commits the batch."""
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
def test_r26_survives_a_one_hour_clock_jump_on_one_node(
    role: int, hours: int, perturbation: Perturbation, caplog: pytest.LogCaptureFixture
) -> None:
    """A skewed primary is replaced, a skewed backup is not needed, and a warning is logged."""
    caplog.set_level(logging.WARNING)
    with ScriptedSimulation(perturbation) as simulation:
        skewed = simulation.roles[role]
        others = [name for name in simulation.roles if name != skewed]
        simulation.begin()
        simulation.shift_clock(skewed, hours * 3_600_000)
        simulation.advance(12)  # a block may reuse its parent's time for up to 10 s
        for _ in range(3):
            simulation.commit(by=others[0], among=others, within_s=10)
        warnings = {
            record.getMessage() for record in caplog.records if "rejected" in record.message
        }
        assert any("from this node's clock" in each for each in warnings)
        assert simulation.primary(others[0]) != skewed
        simulation.shift_clock(skewed, 0)
        for _ in range(2):
            simulation.commit(by=others[0], within_s=10)


@pytest.mark.slow
def test_r33_long_backlog_causes_no_view_change(perturbation: Perturbation) -> None:
    """Waiting in a long queue is not censorship, whatever the order of arrival at each node."""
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
            assert not any(map(simulation.requested_view, simulation.roles))
        timeout_s = parameters.censorship_ms / 1_000
        assert simulation.now_s - begun_s > 2 * timeout_s
        assert {submission.state for submission in submissions} == {"acknowledged"}
        heights = range(begun, simulation.height(first) + 1)
        assert {simulation.certificate(first, height).view for height in heights} == {0}


@switches.cases(
    (
        "r24",
        test_r24_reads_stay_consistent_through_view_changes_and_restarts,
        switches.writes_when_it_validates,
        0,
    ),
    (
        "r25",
        test_r25_expired_transaction_does_not_block_its_batch,
        switches.proposes_inadmissible_transactions,
        0,
    ),
    ("r33", test_r33_long_backlog_causes_no_view_change, switches.ignores_block_capacity, 0),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)


def test_r26_fails_if_the_node_logs_no_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    switches.logs_no_warning(monkeypatch)
    with pytest.raises(AssertionError):
        test_r26_survives_a_one_hour_clock_jump_on_one_node(0, 1, Perturbation(0), caplog)
