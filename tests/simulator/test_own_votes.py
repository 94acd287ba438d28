"""Tests rule 28 of docs/consensus.md with whole nodes: a node detects a rolled-back disk."""

import pytest

from simulator.simulation import Simulation


@pytest.mark.parametrize("seed", range(5))
def test_node_on_an_old_disk_image_abstains(seed: int) -> None:
    with Simulation(seed=seed) as simulation:
        simulation.start()
        _commit(simulation, 1)
        simulation.back_up("d")
        simulation.crash("c")  # every certificate now needs d's vote
        _commit(simulation, 4)
        simulation.crash("d")
        simulation.restore_backup("d", "image")
        simulation.start("c", "d")
        simulation.until(lambda: simulation.is_abstaining("d"), 10)
        process = simulation.machines["d"].process
        assert process is not None
        assert process.backend.reasons()[0].code == "votes.unknown"
        simulation.until(lambda: process.node.engine._votes.lost, 1)  # The finding is on disk.
        simulation.crash("d")
        simulation.start("d")
        assert simulation.is_abstaining("d"), "abstention should survive a restart"
        for _ in range(3):
            simulation.advance(4)
            _commit(simulation, 1)
        simulation.until(lambda: not simulation.is_abstaining("d"))


@pytest.mark.parametrize("name", "abcd")
def test_abstention_ends_on_an_idle_chain(name: str) -> None:
    with Simulation(seed=1) as simulation:
        simulation.start()
        _commit(simulation, 1)
        simulation.crash(name)
        simulation.wipe(name, "votes")
        simulation.start(name)
        assert simulation.is_abstaining(name)
        simulation.until(lambda: not simulation.is_abstaining(name), 30)
        simulation.advance(10)
        height = simulation.height(name)
        simulation.advance(60)
        assert simulation.height(name) == height, "the chain should be idle again"


def _commit(simulation: Simulation, count: int) -> None:
    for _ in range(count):
        submission = simulation.submit("a")
        simulation.until(lambda s=submission: s.state == "acknowledged")
        simulation.advance(0.5)
