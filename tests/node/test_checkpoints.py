"""With a checkpoint, verifiers and syncing nodes reject what former validators sign."""

import dataclasses
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.merkle import MerkleTree
from client.genesis_file import MemberList, load_members
from client.verifier import NotVerified, verify_receipt
from node.assembly import assemble
from node.backend import NotReady
from node.maintenance.chain_verification import verify_chain
from node.operator.directory import Directory
from node.operator.errors import InvalidCheckpoint, VerificationFailed
from node.validators.sets import check_store
from simulator.simulation import Simulation
from tests.node.chain_builder import FORGERIES, GENESIS, REAL, History, member_list, shortened


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> History:
    return History(tmp_path_factory.mktemp("real"), REAL)


def test_genuine_history_agrees_with_each_of_its_checkpoints(real: History) -> None:
    for at in real.receipts:
        checkpoint = real.members_at(at).checkpoint
        checkpoint.verify(GENESIS)
        check_store(real.stores[0], checkpoint)
        for height, raw in real.receipts.items():
            alone = verify_receipt(raw, GENESIS, checkpoint=checkpoint)
            assert alone.confirmed is (height in (at - 1, at))
            history = real.stores[0].history_proof(*sorted((height, at)))
            for steps in range(len(checkpoint.lineage) + 1):
                short = shortened(raw, steps)
                found = verify_receipt(short, GENESIS, checkpoint=checkpoint, history=history)
                assert found.confirmed is (height <= at)
    assert verify_chain(real.export(), GENESIS, bool, checkpoint=checkpoint).confirmed


def test_history_roots_and_proofs_equal_those_of_a_whole_tree(tmp_path: Path) -> None:
    chain = History(tmp_path, "")
    for _ in range(70):
        chain.commit()
    headers = chain.stores[0].headers(0, 71)
    for at, later in enumerate(headers):
        tree = MerkleTree([each.hash for each in headers[:at]])
        assert later.history_root == tree.root
        for height in range(at):
            proof = chain.stores[0].history_proof(height, at)
            assert proof.path == tree.path(height)
            assert proof.proven_hash(height, later) == headers[height].hash
            with pytest.raises(InvalidMessage, match=r"history\.wrong_path"):
                replace(proof, height=height + 1).proven_hash(height + 1, later)


@pytest.mark.guarantee("G8", "L3")
@pytest.mark.parametrize("script", FORGERIES)
def test_checkpoint_exposes_a_history_signed_with_replaced_keys(
    real: History, script: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    forged, checkpoint = History(tmp_path_factory.mktemp("forged"), script), real.members_at(10)
    accepted = set()
    for height, raw in forged.receipts.items():
        assert not verify_receipt(raw, GENESIS).confirmed, "it passes without a checkpoint"
        try:
            verified = verify_receipt(raw, GENESIS, checkpoint=checkpoint.checkpoint)
        except NotVerified as error:
            assert error.code == "checkpoint.contradicted"  # noqa: PT017 - some are accepted
            continue
        if raw != real.receipts.get(height):
            assert not verified.confirmed
            history = real.stores[0].history_proof(height, 10)
            with pytest.raises(NotVerified, match=r"checkpoint\.contradicted"):
                verify_receipt(raw, GENESIS, checkpoint=checkpoint.checkpoint, history=history)
            accepted.add(height)
    assert accepted == FORGERIES[script]
    assert not verify_chain(forged.export(), GENESIS, bool).confirmed
    with pytest.raises(VerificationFailed, match=r"checkpoint\.contradicted"):
        verify_chain(forged.export(), GENESIS, bool, checkpoint=checkpoint.checkpoint)
    with pytest.raises(InvalidCheckpoint, match="contradicts the checkpoint"):
        check_store(forged.stores[0], checkpoint.checkpoint)


def test_checkpoint_at_a_change_rules_out_the_set_that_it_replaces(
    real: History, tmp_path_factory: pytest.TempPathFactory
) -> None:
    forged = History(tmp_path_factory.mktemp("forged"), "...xxx")
    with pytest.raises(NotVerified, match=r"checkpoint\.contradicted"):
        verify_receipt(forged.receipts[6], GENESIS, checkpoint=real.members_at(4).checkpoint)


def test_checkpoint_must_follow_from_genesis(real: History) -> None:
    whole = real.members_at(10).checkpoint
    first, second = whole.lineage
    broken = [
        *(replace(whole, lineage=each) for each in ((), (first,), (second,), (second, first))),
        replace(whole, lineage=(replace(first, validators=second.validators), second)),
        replace(whole, header=replace(whole.header, height=11)),
        replace(whole, certificate=replace(whole.certificate, seals=whole.certificate.seals[1:])),
    ]
    for each in broken:
        with pytest.raises(InvalidMessage, match=r"checkpoint\.broken_lineage"):
            each.verify(GENESIS)
    with pytest.raises(InvalidMessage, match=r"checkpoint\.other_network"):
        whole.verify(replace(GENESIS, time_ms=1))


# Syncing nodes.


def grow(simulation: Simulation, height: int) -> None:
    """Commits transactions until node "a" has `height`."""
    while (before := simulation.height("a")) < height:
        simulation.submit("a")
        simulation.until(lambda: simulation.height("a") > before)


def saved(simulation: Simulation) -> MemberList:
    store = simulation.machines["a"].process.store
    return member_list(store, simulation.height("a"), simulation.genesis.hash)


def rotated_history(simulation: Simulation) -> MemberList:
    """Replaces the key of "a" in block 1, and returns a checkpoint at height 3."""
    simulation.start()
    simulation.membership.rotate("a")
    simulation.until(lambda: not simulation.membership.pending)
    grow(simulation, 3)
    return saved(simulation)


@pytest.fixture
def forgers() -> Iterator[Simulation]:
    """A network that still uses the genesis keys, and whose node "d" has the real checkpoint."""
    with Simulation(4) as real:
        members = rotated_history(real)
    # The invariants would blame "d" for penalizing its peers.
    with Simulation(4, invariants=()) as simulation:
        simulation.machines["d"].later_members = members
        yield simulation


@pytest.mark.guarantee("G8")
@pytest.mark.parametrize("is_late", [False, True], ids=["by their votes", "by syncing"])
def test_node_with_a_checkpoint_does_not_follow_former_validators(
    forgers: Simulation, *, is_late: bool
) -> None:
    forgers.start(*"abc" if is_late else "abcd")
    grow(forgers, 5)
    if is_late:
        forgers.start("d")
    forgers.advance(10)
    node = forgers.machines["d"].process.node
    assert forgers.height("d") == 0
    assert not node.is_member(), "the gateway must not start"
    assert node.health.reasons()
    with pytest.raises(NotReady):
        node.readiness()


def test_node_does_not_start_if_its_store_contradicts_the_checkpoint(forgers: Simulation) -> None:
    forgers.start(*"abc")
    grow(forgers, 1)
    parts = forgers.machines["a"].process.node.parts
    with pytest.raises(InvalidCheckpoint, match="block 1 contradicts"):
        assemble(
            dataclasses.replace(parts, later_members=forgers.machines["d"].later_members), (), None
        )


@pytest.mark.guarantee("L3")
def test_node_that_synced_a_forged_block_never_becomes_ready() -> None:
    with Simulation(4) as real:
        real.start()
        grow(real, 4)
        members = saved(real)
    with Simulation(4, invariants=()) as forgers:
        forgers.machines["d"].later_members = members
        forgers.start()
        forgers.submit("b")
        grow(forgers, 5)
        forgers.advance(10)
        assert 0 < forgers.height("d") < 3, "the checkpoint also names the hash of block 3"
        node = forgers.machines["d"].process.node
        assert node.health.reasons()
        assert not node.is_member()


def test_sole_founder_signs_no_block_before_its_checkpoint() -> None:
    with Simulation(1) as real:
        real.start()
        grow(real, 2)
        members = saved(real)
    with Simulation(1) as simulation:
        simulation.machines["a"].later_members = members
        simulation.start()
        simulation.submit("a")
        simulation.advance(10)
        assert simulation.height("a") == 0
        reasons = simulation.machines["a"].process.node.health.reasons()
        assert "chain.behind" in [each.code for each in reasons]


def test_node_uses_the_saved_peers_until_the_checkpoint_and_then_takes_part() -> None:
    with Simulation(4) as simulation:
        members = rotated_history(simulation)
        simulation.crash("d")
        simulation.wipe("d", "data")
        others = tuple(each for each in members.members if each.id != "c")
        simulation.machines["d"].later_members = replace(members, members=others)
        simulation.start("d")
        node = simulation.machines["d"].process.node
        assert [peer.member for peer in node.parts.mesh.peers()] == ["a", "b"]
        # The daemon starts the gateway from this signal, and an idle chain sends no other.
        told, committed = [], node.waiting.committed
        node.waiting.committed = lambda block: (committed(block), told.append(node.is_member()))
        simulation.until(node.is_member)
        assert told[:3] == [False, False, True]
        assert [peer.member for peer in node.parts.mesh.peers()] == ["a", "b", "c"]
        simulation.crash("b")
        grow(simulation, simulation.height("a") + 1)


# A node's own checkpoint.


@pytest.mark.guarantee("G8")
def test_node_that_lost_its_chain_does_not_follow_former_validators() -> None:
    with Simulation(4) as real:
        rotated_history(real)
        real.crash("d")
        real.wipe("d")
    with Simulation(4, invariants=()) as forgers:
        forgers.machines["d"].later_members = real.machines["d"].later_members
        forgers.start()
        grow(forgers, 3)
        forgers.advance(10)
        assert forgers.height("d") == 0


def test_own_checkpoint_survives_failed_saves_crashes_and_syncing_again(tmp_path: Path) -> None:
    directory = Directory(tmp_path / "unwritable until it exists")
    with Simulation(4) as simulation:
        machine = simulation.machines["d"]
        machine.save_members = directory.save_members

        def warnings() -> list[str]:
            simulation.advance(11)
            return [each.code for each in machine.process.node.health.warnings()]

        rotated_history(simulation)
        simulation.crash("d")
        simulation.start("d")
        assert warnings() == ["checkpoint.unsaved"]
        directory.path.mkdir()
        assert warnings() == []
        assert (
            load_members(directory.members_path, simulation.genesis).checkpoint.header.height == 1
        )
        simulation.membership.rotate("b")
        assert warnings() == []
        machine.later_members = load_members(directory.members_path, simulation.genesis)
        assert machine.later_members.checkpoint.header.height == simulation.height("a") > 3
        simulation.crash("d")
        simulation.wipe("d", "data")
        directory.members_path.unlink()
        simulation.start("d")
        assert (warnings(), simulation.height("d")) == ([], simulation.height("a"))
        assert not directory.members_path.exists(), "known changes are not saved again"


def test_saved_checkpoint_is_only_ever_extended(real: History, tmp_path: Path) -> None:
    directory, forged = Directory(tmp_path), History(tmp_path / "forged", "...xxx")
    directory.save_members(real.members_at(4))
    for other in (real.members_at(3), forged.members_at(4), forged.members_at(6)):
        with pytest.raises(InvalidCheckpoint, match=r"later checkpoint|contradicts"):
            directory.save_members(other)
    assert load_members(directory.members_path, GENESIS) == real.members_at(4)
    for height in (4, 5, 8):
        directory.save_members(real.members_at(height))
    directory.members_path.write_text("{")
    with pytest.raises(InvalidCheckpoint, match="not valid JSON"):
        directory.save_members(real.members_at(10))
