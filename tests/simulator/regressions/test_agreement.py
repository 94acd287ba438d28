"""Forks and lock deadlocks known from other systems: R1 to R4, R18, R19 and R27."""

from collections.abc import Collection
from functools import cache, partial
from hashlib import sha256

import nacl.bindings
import pytest
from msgspec.structs import replace

from chain.certificate import Commit
from chain.keys import ED25519
from chain.validators import Validator, ValidatorSet
from consensus.messages import NewView, Packet, Prepare, PrePrepare, ViewChange
from consensus.tip import Tip
from simulator.adversary import Adversary
from simulator.cluster import Violation
from simulator.faults.adversaries import Equivocator
from simulator.runtime.network import Frame
from tests.consensus.builders import genesis_tip, signed
from tests.consensus.driver import Driver, finalized
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import (
    Perturbation,
    ScriptedSimulation,
    rival_block,
)


@cache
def public_key(number: int) -> bytes:
    return ED25519 + nacl.bindings.crypto_sign_seed_keypair(sha256(b"%d" % number).digest())[0]


def members(n: int) -> tuple[Tip, list[str]]:
    names = [f"m{number:02}" for number in range(n)]
    validators = ValidatorSet(
        tuple(Validator(name, public_key(number)) for number, name in enumerate(names))
    )
    header = replace(
        genesis_tip(1).header,
        proposer=names[0],
        validators_hash=validators.hash,
        next_validators_hash=validators.hash,
    )
    return Tip(header, None, validators), names


def decides(tip: Tip, me: str, voters: Collection[str], transaction: bytes) -> bool:
    """Returns whether `me` commits a block with `transaction` given the votes of `voters`."""
    driver = Driver(me, tip=tip)
    primary = tip.validators.members[0]
    block = driver.block(primary, transaction)
    driver.propose_by(primary, block)
    effects = []
    for kind in (Prepare, Commit):
        for member in voters:
            effects += driver.take(signed(member, kind(1, 0, block.header.hash)))
    return bool(finalized(effects))


def test_r01_votes_for_two_blocks_never_decide_both(perturbation: Perturbation) -> None:
    """Celo, IBFT: with a quorum of 2f+1, two halves decide different blocks at n = 5 and 6.

    All Byzantine validators vote for both blocks. The honest ones are split in half, or so that one
    side has just enough votes. Below n = 4, the test checks only that quorums overlap.
    """
    rng = perturbation.rng()
    for n in range(1, 101) if perturbation.seed == 0 else rng.sample(range(1, 101), 20):
        tip, names = members(n)
        assert 2 * tip.validators.quorum - n > tip.validators.f
        if n < 4:
            continue
        byzantine = names[: tip.validators.f]
        honest = names[tip.validators.f :]
        rng.shuffle(honest)
        enough = tip.validators.quorum - tip.validators.f
        for share in {len(honest) // 2, min(enough, len(honest))}:
            sides = honest[:share], honest[share:]
            decided = [
                bool(side) and decides(tip, side[0], [*byzantine, *side[1:]], transaction)
                for side, transaction in zip(sides, (b"one", b"other"), strict=True)
            ]
            assert sum(decided) <= 1, f"two blocks at n = {n}, {share} honest on one side"
            assert decided[0] or share < enough, f"n = {n}: a quorum does not decide"


@pytest.mark.guarantee("G1")
@pytest.mark.parametrize("n", [5, 6])
def test_r01_equivocating_primary_does_not_fork_the_chain(
    n: int, perturbation: Perturbation
) -> None:
    """Repeats R1 with whole nodes: the primary proposes and votes for a different block per
    half."""
    with ScriptedSimulation(perturbation, n) as simulation:
        simulation.corrupt(simulation.roles[0], Equivocator())
        simulation.start()
        for _ in range(3):
            simulation.commit()


def test_r02_commits_after_two_conflicting_locks_and_a_crash(
    perturbation: Perturbation,
) -> None:
    """IBFT at n = 5: two nodes lock a block in view 0, two prepare in view 1, and one crashes.

    In IBFT, no node may then vote for the others' block. Here the remaining four commit.
    """
    with ScriptedSimulation(perturbation, 5) as simulation:
        first, second, third, fourth, fifth = simulation.roles
        height = simulation.begin()
        simulation.show_only(Prepare, (second, third), height=height, view=0)
        simulation.show_only(Prepare, (fourth, fifth), height=height, view=1)
        simulation.show_only(Commit, height=height)
        submission = simulation.submit(first)
        simulation.until(lambda: all(map(simulation.prepared, (second, third, fourth, fifth))), 10)
        simulation.crash(second)
        simulation.heal()
        simulation.until_committed(submission)


def test_r03_commits_after_three_conflicting_locks_and_a_crash(perturbation: Perturbation) -> None:
    """Extends R2 to n = 6. Each view hides the ViewChanges of the nodes that prepared earlier."""
    with ScriptedSimulation(perturbation, 6) as simulation:
        first, _, _, fourth, fifth, sixth = simulation.roles
        height = simulation.begin()
        for view, sees in enumerate((sixth, fifth, fourth)):
            simulation.show_only(Prepare, sees, height=height, view=view)
            simulation.show_only(Commit, height=height, view=view)
        simulation.show_only(ViewChange, sixth, height=height, view=1, by=sixth)
        simulation.show_only(ViewChange, (fifth, sixth), height=height, view=2, by=(fifth, sixth))
        submission = simulation.submit(first)
        simulation.until(lambda: all(map(simulation.prepared, (fourth, fifth, sixth))), 20)
        assert len({simulation.prepared(name) for name in (fourth, fifth, sixth)}) == 3
        simulation.crash(first)
        simulation.heal()
        simulation.until_committed(submission, within_s=40)


def test_r04_commits_the_locked_block_after_a_locked_node_crashes(
    perturbation: Perturbation,
) -> None:
    """Polygon: three nodes lock a block, one of them crashes, and the network stalls."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        height = simulation.begin()
        simulation.show_only(Prepare, (first, second, third), height=height, view=0)
        simulation.show_only(Commit, height=height)
        submission = simulation.submit(first)
        simulation.until(lambda: all(map(simulation.prepared, (first, second, third))), 0.9)
        locked = simulation.prepared(second)
        simulation.crash(first)
        simulation.heal()
        simulation.until_committed(submission, within_s=5)
        assert simulation.block(fourth, height).header.hash == locked


def test_r18_survives_twins_that_swap_every_five_seconds(perturbation: Perturbation) -> None:
    """Jepsen on Tendermint: one key on two machines is harmless with at most f such pairs."""
    with ScriptedSimulation(perturbation) as simulation:
        twin = simulation.roles[perturbation.seed % 4]
        simulation.twin(twin)
        others = [name for name in simulation.roles if name != twin]
        simulation.start()
        for _ in range(5):
            simulation.show(twin, [name for name in others if simulation.rng.random() < 0.5])
            for name in others:
                simulation.submit(name)
            simulation.advance(5)
        simulation.show(twin, others)
        simulation.commit(among=others)


def test_r18_checkers_detect_a_fork_by_two_pairs_of_twins(perturbation: Perturbation) -> None:
    """Safety needs f < n/3, so two pairs of twins at n = 4 must decide two blocks."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        halves = ({first, second, third}, {simulation.twin(first), simulation.twin(second), fourth})
        simulation.network.set_apart(
            [frozenset((one, other)) for one in halves[0] for other in halves[1]]
        )
        simulation.start()
        simulation.submit(third)
        simulation.submit(fourth)
        with pytest.raises(Violation) as caught:
            simulation.advance(20)
        assert caught.value.invariant in {"S1", "S6"}


def test_r19_decides_the_block_that_only_one_node_saw_committed(perturbation: Perturbation) -> None:
    """The hidden lock: the only node that saw a quorum of Commits is cut off."""
    with ScriptedSimulation(perturbation) as simulation:
        hidden = simulation.roles[3]
        height = simulation.begin()
        simulation.show_only(Commit, hidden, height=height)
        submission = simulation.submit(simulation.roles[0])
        simulation.until(lambda: simulation.height(hidden) == height, 0.9)
        simulation.heal()
        simulation.isolate(hidden, abrupt=True)
        others = simulation.roles[:3]
        simulation.until_committed(submission, others)
        assert simulation.certificate(others[0], height).view > 0
        simulation.heal()
        simulation.commit()


class BareProposer(Adversary):
    """As primary above view 0, proposes a different block without a NewView."""

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, NewView):
            return (frame,)
        other = rival_block(self)
        bare = PrePrepare(message.height, message.view, other.header.hash)
        prepare = Prepare(message.height, message.view, other.header.hash)
        commit = Commit(message.height, message.view, other.header.hash)
        return (
            self.frame(frame.target, self.sign(bare), other),
            self.frame(frame.target, self.sign(prepare)),
            self.frame(frame.target, self.sign(commit)),
        )


def test_r27_drops_a_bare_proposal_above_view_0(perturbation: Perturbation) -> None:
    """Only the first primary decides in view 0. The next one then proposes another block, bare."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        simulation.corrupt(second, BareProposer())
        height = simulation.begin()
        simulation.show_only(Commit, first, height=height, view=0)
        submission = simulation.submit(first)
        simulation.until(lambda: simulation.height(first) == height, 0.9)
        simulation.heal()
        simulation.isolate(first, abrupt=True)
        simulation.submit(third)
        simulation.until_committed(submission, (third, fourth))
        assert (
            simulation.block(third, height).header.hash
            == simulation.block(first, height).header.hash
        )
        simulation.heal()
        simulation.commit()


@switches.cases(
    ("r01 votes", test_r01_votes_for_two_blocks_never_decide_both, switches.two_f_plus_1, 0),
    (
        "r01 nodes, n = 5",
        partial(test_r01_equivocating_primary_does_not_fork_the_chain, 5),
        switches.two_f_plus_1,
        0,
    ),
    (
        "r01 nodes, n = 6",
        partial(test_r01_equivocating_primary_does_not_fork_the_chain, 6),
        switches.two_f_plus_1,
        0,
    ),
    ("r02", test_r02_commits_after_two_conflicting_locks_and_a_crash, switches.locks, 0),
    ("r03", test_r03_commits_after_three_conflicting_locks_and_a_crash, switches.locks, 0),
    ("r04", test_r04_commits_the_locked_block_after_a_locked_node_crashes, switches.locks, 0),
    ("r18", test_r18_survives_twins_that_swap_every_five_seconds, switches.half, 0),
    (
        "r19",
        test_r19_decides_the_block_that_only_one_node_saw_committed,
        switches.forgets_prepared_certificate,
        0,
    ),
    ("r27", test_r27_drops_a_bare_proposal_above_view_0, switches.accepts_bare_proposals, 0),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)
