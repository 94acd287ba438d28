"""The simulator's quorum recovery, in which signers reboot and the lost validators return."""

import pytest

from simulator.cluster import Violation
from simulator.run import require_quorum_recovery
from simulator.simulation import Simulation


def recover(n: int, seed: int) -> None:
    with Simulation(n, seed) as simulation:
        simulation.start()
        simulation.submit()
        simulation.advance(2)
        require_quorum_recovery(simulation)


@pytest.mark.guarantee("G9")
@pytest.mark.parametrize("n", [2, 4, 5, 6, 7])
def test_mistaken_recovery_leaves_one_chain(n: int) -> None:
    recover(n, seed=n)


def test_fork_is_found_if_signers_forget_their_seals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("simulator.faults.lost_quorum.record_seal", lambda *_: None)
    for seed in range(20):
        try:
            recover(6, seed)
        except Violation as violation:
            # If all signers have followed the old validators, none can install the statement.
            if violation.invariant == "S1" and "the node committed" in violation.description:
                return
    pytest.fail("no two nodes committed different blocks")
