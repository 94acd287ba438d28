"""What a node is after its end: R9, R10, R14, R15, R17, R31 of the catalogue.

In a `roles` the first is the primary of view 0, the second of view 1, and so on.
"""

import pytest

from consensus.messages import Prepare, PrePrepare, Status
from simulator.runtime.machine import VOTES
from tests.simulator.regressions.scripted_world import Perturbation, ScriptedWorld


def test_r09_a_proposal_that_was_executed_and_never_decided(perturbation: Perturbation) -> None:
    """Besu 7204: a block is executed, another one is decided, and what the first one wrote stays.
    Here the state of who executed it is that of who never saw it."""
    with ScriptedWorld(perturbation) as world:
        first, second, third, fourth = world.roles
        height = world.begin()
        world.drop(lambda frame, packet: frame.source == first and frame.target != third)
        world.show_only(PrePrepare, third, height=height, view=0)
        lonely = world.submit(first)
        world.until(
            lambda: any(
                isinstance(said, Prepare) and said.height == height
                for said in world.history.said[third]
            ),
            0.9,
        )
        world.isolate(first, abrupt=True)
        others = (second, third, fourth)
        world.commit(by=second, among=others)
        block = world.block(third, height)
        assert block.header.proposer == second
        assert len({world.exported(name) for name in others}) == 1
        world.heal()
        world.until_committed(lonely)
        world.until(lambda: len(set(world.heights().values())) == 1, 10)
        assert len({world.exported(name) for name in world.roles}) == 1


def test_r10_two_of_four_lost_their_chains_and_kept_their_vote_records(
    perturbation: Perturbation,
) -> None:
    """Besu 8307: two of four data directories are wiped, and the network never goes on. Here they
    learn the chain from the others, and all commit again."""
    with ScriptedWorld(perturbation) as world:
        world.begin()
        for _ in range(4):
            world.commit()
        losers = world.chance.sample(world.roles, 2)
        for name in losers:
            world.crash(name)
            world.wipe(name, "data")
        submission = world.submit(next(name for name in world.roles if name not in losers))
        for name in losers:
            world.start(name)
        world.until_committed(submission)


def test_r10_a_sole_validator_restarts_and_goes_on(perturbation: Perturbation) -> None:
    """Besu 6457: a network of one waits for others after its restart. Here it dies between any two
    effects, and each time goes on by itself."""
    with ScriptedWorld(perturbation, 1) as world:
        world.start()
        world.commit()
        for effects in range(perturbation.seed % 2, 30, 2):
            world.crash_after("a", effects)
            world.submit("a")
            world.advance(1)
            if "a" in world.running:
                world.crash("a")
            world.start("a")
            world.commit(within_s=0.5)


@pytest.mark.parametrize("damage", ["cut", "flip"])
def test_r14_the_vote_record_is_cut_or_a_bit_of_it_flips(
    damage: str, perturbation: Perturbation
) -> None:
    """Tendermint 573, 3246: a crash cuts the tail of the vote log, or rot flips a bit of it, and
    the node signs a second time. Here it starts clean, abstains, or refuses; it says nothing that
    contradicts what it said."""
    with ScriptedWorld(perturbation) as world:
        world.begin()
        for _ in range(4):
            victim = world.primary()
            world.drop(lambda frame, packet, victim=victim: frame.source == victim)
            world.submit(victim)
            world.advance(0.5)
            newest = world.machines[victim].process.node.engine._votes._sequence % 2
            world.crash(victim, "torn")
            file = world.chance.choice(("mark", f"slot-{newest}", f"slot-{newest}"))
            _damage(world, victim, file, damage)
            world.heal()
            world.start(victim)
            others = [name for name in world.roles if name != victim]
            if victim in world.running:
                world.submit(victim)
            world.commit(among=others)
            if world.machines[victim].refused:
                world.wipe(victim, "all")
                world.start(victim)
            _commit_until_it_votes(world, victim)


def _damage(world: ScriptedWorld, victim: str, name: str, damage: str) -> None:
    """A file of the vote record: its tail is cut by any length, or any bit of it flips."""
    machine = world.machines[victim]
    file = machine.platter.file(VOTES / name)
    assert file is not None
    machine.votes_lost = True
    if damage == "cut":
        size = len(file.content)
        file.truncate(size - world.chance.randint(1, size))
        file.sync()
    else:
        file.flip(world.chance.randrange(8 * len(file.content)))


def _commit_until_it_votes(world: ScriptedWorld, name: str) -> None:
    """A lost record lets it vote again two heights further on."""
    others = [each for each in world.roles if each != name]
    world.advance(4)
    for _ in range(4):
        world.commit(by=others[0])
    assert world.machines[name].process.node.engine.replica.phase != "abstaining"


def test_r15_a_crash_around_persist_sign_and_send(perturbation: Perturbation) -> None:
    """A crash falls between two effects of a primary or a backup. Its next life says the same bytes
    again, or nothing."""
    with ScriptedWorld(perturbation) as world:
        world.begin()
        for _ in range(8):
            victim = world.chance.choice(world.roles)
            kind = world.chance.choice((None, "send", "write", "sync", "work"))
            loss = world.chance.choice(("torn", "lost", "kept"))
            world.crash_after(victim, world.chance.randint(0, 25), kind, loss)
            world.submit(world.primary())
            world.advance(world.chance.choice((0.3, 3.0)))
            if victim not in world.running:
                world.start(victim)
            else:
                world.machines[victim].process.power.disarm()
        world.until(lambda: all(map(world.is_connected, world.roles)), 5)
        world.commit()


@pytest.mark.parametrize("loss", ["wiped", "slots"])
def test_r17_a_vote_record_is_wiped_or_an_old_one_restored(
    loss: str, perturbation: Perturbation
) -> None:
    """It has forgotten what it said, so it says nothing until it is two heights past anything that
    it may have said. Then it votes again."""
    with ScriptedWorld(perturbation) as world:
        victim, other, *_ = world.chance.sample(world.roles, 4)
        world.begin()
        world.back_up(victim)
        for _ in range(3):
            world.commit()
        world.crash(victim)
        tip = world.height(other)
        if loss == "wiped":
            world.wipe(victim, "votes")
        else:
            world.restore_backup(victim, "slots")
        said = len(_votes_of(world, victim))
        world.start(victim)
        others = [name for name in world.roles if name != victim]
        while world.height(other) < tip + 2:
            assert _phase(world, victim) == "abstaining"
            assert len(_votes_of(world, victim)) == said
            world.advance(4)
            world.commit(by=other, among=others)
        world.until(lambda: _phase(world, victim) != "abstaining", 10)
        world.crash(other)
        world.commit(among=[name for name in world.roles if name != other])


def _phase(world: ScriptedWorld, name: str) -> str:
    process = world.machines[name].process
    assert process is not None
    return process.node.engine.replica.phase


def _votes_of(world: ScriptedWorld, name: str) -> list[object]:
    return [each for each in world.history.said[name] if not isinstance(each, Status)]


def test_r31_who_learnt_ten_heights_by_catching_up_and_restarts_votes(
    perturbation: Perturbation,
) -> None:
    """Its vote record lies ten heights below its tip, and is healthy: with another one mute, the
    network needs its vote, and gets it."""
    with ScriptedWorld(perturbation) as world:
        first, _, third, fourth = world.roles
        world.begin()
        world.crash(fourth)
        for _ in range(10):
            world.commit()
        world.start(fourth)
        world.until(lambda: world.height(fourth) == world.height(first), 20)
        world.crash(fourth, world.chance.choice(("kept", "lost", "torn")))
        world.start(fourth)
        world.crash(third)
        assert _phase(world, fourth) != "abstaining"
        world.until(lambda: len(world.machines[fourth].process.node.connected()) == 2, 5)
        world.commit(within_s=3)
