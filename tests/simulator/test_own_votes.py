"""Tests rule 28 of docs/internals/consensus.md with whole nodes: a node detects a rolled-back
disk."""

import pytest

from chain.certificate import Commit
from node.backend import NotReady
from simulator.cluster import Violation
from simulator.runtime.machine import OldVotes
from simulator.simulation import Simulation


@pytest.mark.guarantee("L9")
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


def test_quorum_on_old_copies_is_noticed_by_both_histories() -> None:
    with Simulation(seed=1, invariants=()) as simulation:
        simulation.start()
        _commit(simulation, 1)
        for name in "abc":
            simulation.back_up(name)
        _commit(simulation, 4)
        kept = simulation.machines["d"].tip
        for name in "abcd":
            simulation.crash(name)
        for name in "abc":
            simulation.restore_backup(name, "image")
        simulation.start("a", "b", "c")
        while simulation.height("a") <= kept[0]:
            simulation.submit("a")
            simulation.advance(3)
        others = [simulation.machines[name].process for name in "abc"]
        simulation.start("d")
        with pytest.raises(Violation, match=r"OtherHistory: \[E071\]"):
            simulation.advance(10)
        assert simulation.machines["d"].tip == kept
        warned = {it.code for each in others if each for it in each.node.health.warnings()}
        assert warned == {"chain.other_history"}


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


def test_restored_observer_does_not_wait_for_blocks_except_to_become_a_validator() -> None:
    with Simulation(seed=1, standbys=1) as simulation:
        simulation.start()
        _commit(simulation, 1)
        simulation.crash("e")
        simulation.wipe("e")
        simulation.start("e")
        simulation.advance(10)
        process = simulation.machines["e"].process
        assert process is not None
        assert "votes.lost" not in [each.code for each in process.backend.reasons()]
        with pytest.raises(NotReady, match="lost its vote record"):
            process.node.health.check_voting()


def restore_after(effects: int, name: str, restore: OldVotes | None) -> bool:
    """Restores `name` after `effects` steps of a block that cannot be decided yet, and offers it
    another transaction. None restores only the keys. Returns whether the block took that many."""
    with Simulation(seed=1) as simulation:
        simulation.start()
        simulation.advance(3)
        _commit(simulation, 1)
        machine = simulation.machines[name]
        simulation.back_up(name)
        simulation.drop(lambda _, it: it is not None and isinstance(it.signed.message, Commit))
        simulation.crash_after(name, effects)
        simulation.submit("a")
        simulation.advance(0.2)
        if machine.process is not None:
            return False
        if restore is None:
            simulation.wipe(name)
        else:
            simulation.restore_backup(name, restore)
        machine.honest = True  # Invariant S4 then fails if the node contradicts one of its votes.
        simulation.start(name)
        simulation.submit(name)
        simulation.advance(0.5)
        simulation.heal()
        simulation.until(lambda: not simulation.is_abstaining(name))
        simulation.crash("d")  # Every certificate now needs the restored node's vote.
        _commit(simulation, 1)
        return True


@pytest.mark.guarantee("H2")
@pytest.mark.long
@pytest.mark.parametrize("name", "ab", ids=["primary", "backup"])
@pytest.mark.parametrize("restore", ["forgotten", None], ids=["snapshot", "backup file"])
def test_key_never_signs_two_votes_after_a_restore_at_any_effect(
    name: str, restore: OldVotes | None
) -> None:
    effects = 0
    while restore_after(effects, name, restore):
        effects += 1
    assert effects > 10


def test_snapshot_without_votes_forget_can_sign_two_votes() -> None:
    with pytest.raises(Violation, match="two different"):
        all(restore_after(effects, "a", "image") for effects in range(12, 100))


def _commit(simulation: Simulation, count: int) -> None:
    for _ in range(count):
        submission = simulation.submit("a")
        simulation.until(lambda s=submission: s.state == "acknowledged")
        simulation.advance(0.5)
