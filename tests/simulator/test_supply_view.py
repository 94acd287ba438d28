"""Each simulated node keeps a supply view, and the simulator notices if the views differ."""

import pytest

from simulator.faults.swarm import FaultProfile
from simulator.run import require_convergence, run_seed
from simulator.simulation import Simulation
from supply_view.answers.findings import findings_since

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
