"""Rule 28 of docs/consensus.md over whole nodes: an old copy of a node's disk is recognised, and
lets it vote again only when that is safe."""

import pytest

from simulator.simulation import World


@pytest.mark.parametrize("seed", range(5))
def test_a_node_that_runs_on_an_old_copy_of_its_disk_abstains(seed: int) -> None:
    with World(seed=seed) as world:
        world.start()
        _commit(world, 1)
        world.back_up("d")
        world.crash("c")  # so that every certificate needs the vote of d
        _commit(world, 4)
        world.crash("d")
        world.restore_backup("d", "image")
        world.start("c", "d")
        world.until(lambda: world.is_abstaining("d"), 10)
        process = world.machines["d"].process
        assert process is not None
        assert process.backend.reasons()[0].code == "votes.unknown"
        world.crash("d")
        world.start("d")
        assert world.is_abstaining("d"), "a restart does not forget it"
        for _ in range(3):
            world.advance(4)
            _commit(world, 1)
        world.until(lambda: not world.is_abstaining("d"))


def _commit(world: World, count: int) -> None:
    for _ in range(count):
        submission = world.submit("a")
        world.until(lambda s=submission: s.state == "acknowledged")
        world.advance(0.5)
