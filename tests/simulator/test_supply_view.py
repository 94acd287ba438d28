"""Each simulated node keeps a supply view, and the simulator notices if the views differ."""

import pytest

from node.supply.host import ViewError
from node.supply.memory_host import MemoryHost
from simulator.faults.swarm import FaultProfile
from simulator.run import require_convergence, run_seed
from simulator.simulation import Simulation
from supply.view.answers.findings import findings_since
from supply.view.facts import BlockFacts

CRASHES = FaultProfile(crashes=20, partitions=10, supply_events=1.0, disk_failures={"b": "wipe"})


def finding_codes(simulation: Simulation, name: str) -> list[str]:
    with simulation.machines[name].view_host.snapshot() as snapshot:
        return [finding.code for finding in findings_since(snapshot, 0)]


def report_events(simulation: Simulation, count: int) -> None:
    for _ in range(count):
        submission = simulation.submit("a", supply_event=True)
        simulation.advance(1)
        assert submission.state == "acknowledged"


def test_late_events_explain_the_earlier_ones_on_every_node() -> None:
    with Simulation(4, seed=1) as simulation:
        simulation.start()
        simulation.advance(1)
        report_events(simulation, 4)
        assert finding_codes(simulation, "c")
        simulation.crash("c")
        simulation.wipe("c", "data")
        simulation.start("c")
        report_events(simulation, 3)
        require_convergence(simulation)
        assert [finding_codes(simulation, name) for name in "abcd"] == [[]] * 4


@pytest.mark.parametrize("seed", range(3))
def test_views_are_equal_after_crashes(seed: int) -> None:
    outcome = run_seed(seed, profile=CRASHES)
    assert outcome.passed, outcome.violation


class FullDiskHost(MemoryHost):
    is_full = True
    failures = 0

    async def add(self, blocks: list[BlockFacts]) -> None:
        if self.is_full:
            self.failures += 1
            raise ViewError("disk", "database or disk is full")
        await super().add(blocks)


def test_a_node_whose_view_cannot_write_votes_on_and_retries_slowly() -> None:
    with Simulation(4, seed=1) as simulation:
        host = simulation.machines["a"].view_host = FullDiskHost()
        simulation.start("a", "b", "c")
        simulation.advance(1)
        report_events(simulation, 7)
        simulation.advance(120)
        process = simulation.machines["a"].process
        assert process is not None
        status = process.backend.status()
        assert status["supply_view"] == {"state": "failing", "height": 0, "parked": 0}
        assert [warning["code"] for warning in status["warnings"]] == ["supply.view_failing"]
        assert not status["reasons"]
        assert host.failures < 20

        host.is_full = False
        require_convergence(simulation)
        simulation.advance(2)
        assert not process.backend.status()["warnings"]
        metric = process.backend.registry.get_sample_value("medlock_supply_view_height_blocks")
        assert metric == simulation.height("a")
