"""Failures after a crash or restart: R9, R10, R14, R15, R17 and R31."""

from functools import partial

import pytest

from consensus.messages import Prepare, PrePrepare, Status
from node.blocks.engine import FLUSH_S
from simulator.runtime.machine import VOTES
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation


def test_r09_undecided_proposal_leaves_no_trace_in_the_state(perturbation: Perturbation) -> None:
    """Besu 7204: a block is executed, another is decided, and the first block's writes remain."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        height = simulation.begin()
        simulation.drop(lambda frame, packet: frame.source == first and frame.target != third)
        simulation.show_only(PrePrepare, third, height=height, view=0)
        isolated = simulation.submit(first)
        simulation.until(
            lambda: any(
                isinstance(each, Prepare) and each.height == height
                for each in simulation.history.sent_messages[third]
            ),
            0.9,
        )
        simulation.isolate(first, abrupt=True)
        others = (second, third, fourth)
        simulation.commit(by=second, among=others)
        block = simulation.block(third, height)
        assert block.header.proposer == second
        assert len({simulation.state_digest(name) for name in others}) == 1
        simulation.heal()
        simulation.until_committed(isolated)
        simulation.until(lambda: len(set(simulation.heights().values())) == 1, 10)
        assert len({simulation.state_digest(name) for name in simulation.roles}) == 1


def test_r10_recovers_when_two_of_four_nodes_lose_their_data(
    perturbation: Perturbation,
) -> None:
    """Besu 8307: the network halts after two of four data directories are wiped."""
    with ScriptedSimulation(perturbation) as simulation:
        simulation.begin()
        for _ in range(4):
            simulation.commit()
        losers = simulation.rng.sample(simulation.roles, 2)
        for name in losers:
            simulation.crash(name)
            simulation.wipe(name, "data")
        submission = simulation.submit(
            next(name for name in simulation.roles if name not in losers)
        )
        for name in losers:
            simulation.start(name)
        simulation.until_committed(submission)


def test_r10_single_validator_continues_after_a_restart(perturbation: Perturbation) -> None:
    """Besu 6457: a network of one waits for peers after a restart."""
    with ScriptedSimulation(perturbation, 1) as simulation:
        simulation.start()
        simulation.commit()
        for effects in range(perturbation.seed % 2, 30, 2):
            simulation.crash_after("a", effects)
            simulation.submit("a")
            simulation.advance(1)
            if "a" in simulation.running:
                simulation.crash("a")
            simulation.start("a")
            simulation.commit(within_s=0.5)


@pytest.mark.parametrize("damage", ["cut", "flip"])
def test_r14_damaged_vote_record_causes_no_double_vote(
    damage: str, perturbation: Perturbation
) -> None:
    """Tendermint 573, 3246: a node signs twice after its vote log is truncated or corrupted.

    Here the node must start cleanly, abstain or refuse to start.
    """
    with ScriptedSimulation(perturbation) as simulation:
        simulation.begin()
        for _ in range(4):
            victim = simulation.primary()
            simulation.drop(lambda frame, packet, victim=victim: frame.source == victim)
            simulation.submit(victim)
            simulation.advance(0.5)
            newest = simulation.machines[victim].process.node.engine._votes._sequence % 2
            simulation.crash(victim, "torn")
            file = simulation.rng.choice(("mark", f"slot-{newest}", f"slot-{newest}"))
            _damage(simulation, victim, file, damage)
            simulation.heal()
            simulation.start(victim)
            others = [name for name in simulation.roles if name != victim]
            if victim in simulation.running:
                simulation.submit(victim)
            simulation.commit(among=others)
            if simulation.machines[victim].failed_to_start:
                simulation.wipe(victim, "all")
                simulation.start(victim)
            _commit_until_it_votes(simulation, victim)


def _damage(simulation: ScriptedSimulation, victim: str, name: str, damage: str) -> None:
    """Truncates a file of the vote record or flips one of its bits."""
    machine = simulation.machines[victim]
    file = machine.device.file(VOTES / name)
    assert file is not None
    machine.votes_lost = True
    if damage == "cut":
        size = len(file.content)
        file.truncate(size - simulation.rng.randint(1, size))
        file.sync()
    else:
        file.flip(simulation.rng.randrange(8 * len(file.content)))


def _commit_until_it_votes(simulation: ScriptedSimulation, name: str) -> None:
    """Commits blocks until `name` votes again, which takes two heights after a lost record."""
    others = [each for each in simulation.roles if each != name]
    simulation.advance(4)
    for _ in range(4):
        simulation.commit(by=others[0])
    assert simulation.machines[name].process.node.engine.replica.phase != "abstaining"


def test_r15_crash_between_persist_sign_and_send_causes_no_double_vote(
    perturbation: Perturbation,
) -> None:
    """After the restart, the node must send the same bytes again or nothing."""
    with ScriptedSimulation(perturbation) as simulation:
        simulation.begin()
        for _ in range(8):
            victim = simulation.rng.choice(simulation.roles)
            kind = simulation.rng.choice((None, "send", "write", "sync", "work"))
            loss = simulation.rng.choice(("torn", "lost", "kept"))
            simulation.crash_after(victim, simulation.rng.randint(0, 25), kind, loss)
            simulation.submit(simulation.primary())
            simulation.advance(simulation.rng.choice((0.3, 3.0)))
            if victim not in simulation.running:
                simulation.start(victim)
            else:
                simulation.machines[victim].process.power.disarm()
        simulation.until(lambda: all(map(simulation.is_connected, simulation.roles)), 5)
        simulation.commit()


@pytest.mark.parametrize("loss", ["wiped", "slots"])
def test_r17_abstains_after_losing_its_vote_record(loss: str, perturbation: Perturbation) -> None:
    """The node must stay silent until it is two heights past anything it may have signed."""
    with ScriptedSimulation(perturbation) as simulation:
        victim, other, *_ = simulation.rng.sample(simulation.roles, 4)
        simulation.begin()
        simulation.back_up(victim)
        for _ in range(3):
            simulation.commit()
        simulation.advance(FLUSH_S + 0.1)  # Until then, a power loss can take the mark.
        simulation.crash(victim)
        tip = simulation.height(other)
        if loss == "wiped":
            simulation.wipe(victim, "votes")
        else:
            simulation.restore_backup(victim, "slots")
        vote_count = len(_votes_of(simulation, victim))
        simulation.start(victim)
        others = [name for name in simulation.roles if name != victim]
        while simulation.height(other) < tip + 2:
            assert _phase(simulation, victim) == "abstaining"
            assert len(_votes_of(simulation, victim)) == vote_count
            simulation.advance(4)
            simulation.commit(by=other, among=others)
        simulation.until(lambda: _phase(simulation, victim) != "abstaining", 10)
        simulation.crash(other)
        simulation.commit(among=[name for name in simulation.roles if name != other])


def _phase(simulation: ScriptedSimulation, name: str) -> str:
    process = simulation.machines[name].process
    assert process is not None
    return process.node.engine.replica.phase


def _votes_of(simulation: ScriptedSimulation, name: str) -> list[object]:
    return [each for each in simulation.history.sent_messages[name] if not isinstance(each, Status)]


def test_r31_votes_after_catching_up_and_restarting(
    perturbation: Perturbation,
) -> None:
    """A vote record ten heights below the tip is healthy, and the network needs the node's vote."""
    with ScriptedSimulation(perturbation) as simulation:
        first, _, third, fourth = simulation.roles
        simulation.begin()
        simulation.crash(fourth)
        for _ in range(10):
            simulation.commit()
        simulation.start(fourth)
        simulation.until(lambda: simulation.height(fourth) == simulation.height(first), 20)
        simulation.crash(fourth, simulation.rng.choice(("kept", "lost", "torn")))
        simulation.start(fourth)
        simulation.crash(third)
        assert _phase(simulation, fourth) != "abstaining"
        simulation.until(lambda: len(simulation.machines[fourth].process.node.connected()) == 2, 5)
        simulation.commit(within_s=3)


@switches.cases(
    (
        "r09",
        test_r09_undecided_proposal_leaves_no_trace_in_the_state,
        switches.writes_when_it_validates,
        0,
    ),
    (
        "r10 two of four",
        test_r10_recovers_when_two_of_four_nodes_lose_their_data,
        switches.never_behind,
        0,
    ),
    (
        "r10 alone",
        test_r10_single_validator_continues_after_a_restart,
        switches.forgets_its_own_votes,
        0,
    ),
    *(
        (
            f"r14 {damage}",
            partial(test_r14_damaged_vote_record_causes_no_double_vote, damage),
            switches.recreates_a_lost_record,
            0,
        )
        for damage in ("cut", "flip")
    ),
    (
        "r15",
        test_r15_crash_between_persist_sign_and_send_causes_no_double_vote,
        switches.never_persists,
        0,
    ),
    *(
        (
            f"r17 {loss}",
            partial(test_r17_abstains_after_losing_its_vote_record, loss),
            switches.recreates_a_lost_record,
            0,
        )
        for loss in ("wiped", "slots")
    ),
    (
        "r31",
        test_r31_votes_after_catching_up_and_restarting,
        switches.abstains_below_its_tip,
        0,
    ),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)
