"""Recovery after a quorum is permanently lost (ADR 0056)."""

import asyncio
import io
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import msgpack
import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Commit
from chain.codec import Codec
from chain.errors import InvalidMessage
from chain.keys import Domain, SigningKey
from chain.lineage import Checkpoint
from chain.ownership import owned
from chain.transaction import SIGNED, Approval
from client.genesis_file import MemberList
from client.verifier import NotVerified, verify_receipt, verify_state
from consensus.messages import Prepare
from ledger import queries
from ledger.governance.queries import count_on, proposal, suspended_members
from ledger.schema.consortium import (
    OrganizationReinstate,
    OrganizationSuspend,
    ProposalOpen,
    ProposalVote,
    ValidatorRemove,
)
from ledger.schema.identity import VALIDATOR_SET
from node.blocks import engine as node_engine
from node.blocks.chain_file import ChainEntry
from node.blocks.execution import Executor, InvalidBlock
from node.blocks.overrides import VoteOverride, accept_loss
from node.blocks.receipts import ReceiptWriter
from node.maintenance.chain_verification import verify_chain
from node.operator.errors import (
    InvalidStatement,
    OperatorError,
    RecoveryRefused,
    VerificationFailed,
)
from node.validators.lost_quorum import Adopted, Survivor, adopted_by, check_peers, record_seal
from node.validators.sets import check_store
from simulator.consortium import PARAMETERS, administrator_id
from simulator.runtime.filters import Filter
from simulator.simulation import Simulation
from tests.node.chain_builder import GENESIS, Chain, admit_regulator, plain, recover, self_signed
from tests.support.signatures import BLANK_SIGNATURE

_ADOPTED = Codec[Adopted](Adopted, name="adopted", bytes_max=1 << 20)
_ENTRY = Codec[ChainEntry](ChainEntry, name="entry", bytes_max=1 << 20)


@pytest.fixture
def network() -> Iterator[Simulation]:
    """Four validators at height 1."""
    with Simulation(4) as simulation:
        simulation.start()
        commit(simulation, "a", *"abcd")
        yield simulation


def commit(network: Simulation, at: str, *waited_for: str, raw: bytes | None = None) -> bytes:
    """Commits a transaction through the node `at`, and returns its ID."""
    transaction_id = SIGNED.decode(network.submit(at, raw=raw).raw).id
    stores = [network.machines[each].process.store for each in (at, *waited_for)]
    network.until(lambda: all(each.find_transaction(transaction_id) for each in stores))
    return transaction_id


def lose(network: Simulation, names: str = "cd") -> None:
    for name in names:
        network.crash(name)
    network.heal()
    network.advance(8)


def survivor(network: Simulation, name: str) -> Survivor:
    machine = network.machines[name]
    votes = machine.vote_store(machine.device).load()
    return Survivor(name, network.genesis, machine.process.store, votes)


def sign(network: Simulation, name: str, draft: MemberList, signer: str = "") -> MemberList:
    keys, now_ms = network.machines[name].keyring.held, network.signing_ms(name)
    return survivor(network, name).sign(
        draft, keys, network.consortium.administrator(signer or name), now_ms
    )


def statement_of(network: Simulation, signers: str = "ab", gone: str = "cd") -> MemberList:
    made = survivor(network, signers[0]).draft(gone, None, network.signing_ms(signers[0]))
    for name in signers:
        made = sign(network, name, made)
    return made


def check(network: Simulation, name: str, statement: MemberList) -> None:
    """Runs the checks that a node runs at its start."""
    statement.checkpoint.verify(network.genesis)
    check_store(network.machines[name].process.store, statement.checkpoint)
    survivor(network, name).blocks_of(statement)


def install(network: Simulation, statement: MemberList, names: str = "ab") -> None:
    for name in names:
        check(network, name, statement)
        network.crash(name)
        network.machines[name].later_members = statement
        network.start(name)
    height = statement.checkpoint.header.height
    network.until(lambda: all(network.height(each) >= height for each in names))


def seen_by(network: Simulation, name: str) -> dict[str, object]:
    return network.machines[name].process.backend.consensus()


def reasons(network: Simulation, name: str) -> dict[str, str]:
    return {it.code: it.cause for it in network.machines[name].process.node.health.reasons()}


@pytest.mark.guarantee("G9")
def test_survivors_commit_and_decide_proposals_again(network: Simulation) -> None:
    lose(network)
    network.submit("b")  # Both survivors vote at the height that the statement then fills.
    network.advance(5)
    install(network, statement_of(network))
    commit(network, "a", "b")
    state = network.machines["b"].process.store.state
    assert queries.validators(state).members == ("a", "b")
    assert suspended_members(state) == ("c", "d")
    assert not reasons(network, "a")

    def propose(name: bytes, subject: OrganizationReinstate | OrganizationSuspend) -> None:
        actions = (ProposalOpen(name, subject), ProposalVote(name, "for", ()))
        raw = network.consortium.transaction("a", network.signing_ms("a"), *actions)
        commit(network, "a", "b", raw=raw)

    back, again = (
        owned(b"c is back".rjust(16), administrator_id("a")),
        owned(b"d is back".rjust(16), administrator_id("a")),
    )
    propose(back, OrganizationReinstate("c"))
    assert proposal(state, back).status == "open", "one survivor is not a majority"
    raw = network.consortium.transaction(
        "b", network.signing_ms("b"), ProposalVote(back, "for", ())
    )
    commit(network, "b", raw=raw)
    assert proposal(state, back).status == "enacted"
    propose(again, OrganizationReinstate("d"))
    counted = count_on(state, again, proposal(state, again))
    assert (counted.voters, counted.needed) == (3, 3), "a reinstated member counts again"


@pytest.mark.guarantee("G9")
@pytest.mark.parametrize("changes_validators", [False, True])
def test_block_that_only_a_lost_validator_committed_is_adopted(
    network: Simulation, *, changes_validators: bool
) -> None:
    if changes_validators:
        network.membership.rotate("a")
    else:
        network.submit("a", attachment_bytes=100)

    def is_lost(frame: object, packet: object) -> bool:
        """Only "b", "c" and "d" prepare the block, and only "c" learns that it is decided."""
        message = packet and packet.signed.message
        if frame.source == "c" and network.height("c") == 2:
            return True
        if isinstance(message, Prepare):
            return frame.target == "a"
        return isinstance(message, Commit) and frame.target != "c"

    network.drop(is_lost)
    network.until(lambda: network.height("c") == 2)
    acknowledged = network.machines["c"].process.store.block(2)
    lose(network)
    assert (network.height("a"), network.height("b")) == (1, 1)

    with pytest.raises(RecoveryRefused, match="b has prepared block 2 in view 0"):
        check_peers(seen_by(network, "a"), "a", None, "cd")
    with pytest.raises(RecoveryRefused, match="this node has prepared block 2 in view 0"):
        statement_of(network, "ab")
    statement = statement_of(network, "ba")
    check_peers(seen_by(network, "a"), "a", statement)
    adopted = adopted_by(statement)
    few = replace(adopted.prepared, prepares=adopted.prepared.prepares[:2])
    weak = replace(adopted.certificate, seals=adopted.certificate.seals[:1])
    for forged in (
        replace(adopted, prepared=few),
        replace(adopted, prepared=replace(adopted.prepared, view=1)),
        replace(adopted, block=Block(adopted.block.header, ())),
        replace(adopted, certificate=weak),
        replace(adopted, certificate=statement.checkpoint.certificate),
    ):
        with pytest.raises(InvalidStatement, match="the adopted block"):
            check(network, "a", replace(statement, adopted=_ADOPTED.encode(forged)))

    install(network, statement)
    commit(network, "a", "b")
    store = network.machines["a"].process.store
    assert store.block(2) == acknowledged
    receipt = ReceiptWriter(store).write(SIGNED.decode(acknowledged.transactions[0]).id)
    assert verify_receipt(receipt, network.genesis, checkpoint=statement.checkpoint).result.ok
    assert not reasons(network, "a")


@pytest.mark.guarantee("G9")
@pytest.mark.parametrize("seed", range(4))
def test_loss_at_any_moment_keeps_every_acknowledged_transaction(seed: int) -> None:
    n = (4, 7)[seed % 2]
    with Simulation(n, seed) as network:
        rng = network.streams["clients"]
        gone = "".join(rng.sample(network.names, n // 2))
        alive = "".join(each for each in network.names if each not in gone)
        network.start()
        commit(network, alive[0], *network.names)
        network.drop(lambda frame, _: frame.target in alive and rng.random() < 0.3)
        for name in gone:
            network.submit(name)
        network.until(lambda: len(network.acknowledged) > 1 + seed % 4 // 2, 600)
        lose(network, gone)

        def prepared_view(name: str) -> int:
            voters = network.machines[name].process.node.engine.replica.explain().voters
            view = next(each.prepared_view for each in voters if each.member == name)
            return -1 if view is None else view

        statement = statement_of(network, "".join(sorted(alive, key=prepared_view)[::-1]), gone)
        # Each survivor loses power while it applies the statement.
        for name in alive:
            network.crash(name)
            network.machines[name].later_members = statement
            network.start(name)
            network.crash_after(name, rng.randint(1, 8))
        network.until(lambda: not network.running)
        network.start(*alive)
        commit(network, *alive)
        store = network.machines[alive[0]].process.store
        assert all(store.find_transaction(each.id) for each in network.acknowledged)


def test_adopted_block_may_already_remove_the_validator_that_is_gone() -> None:
    """The statement then changes no validator, so later lineages have only its parent."""
    with Simulation(2) as network:
        network.start()
        name = owned(b"remove b".rjust(16), administrator_id("a"))
        opening = ProposalOpen(name, ValidatorRemove("b", forced=True))
        for member, actions in (("a", [opening]), ("b", [])):
            actions.append(ProposalVote(name, "for", ()))
            network.advance(1)
            network.submit(
                "b",
                raw=network.consortium.transaction(member, network.signing_ms(member), *actions),
            )
        network.drop(
            lambda frame, packet: (
                frame.target == "a"
                and (network.height("b") == 2 or (packet and type(packet.signed.message) is Commit))
            )
        )
        network.until(lambda: network.height("b") == 2)
        lose(network, "b")
        statement = statement_of(network, "a", "b")
        assert adopted_by(statement) is not None
        install(network, statement, "a")
        commit(network, "a")
        store = network.machines["a"].process.store
        assert [each.header.height for each in store.lineage_steps(4)] == [2]
        later = replace(
            statement.checkpoint, header=store.header(4), certificate=store.certificate(4)
        )
        later.verify(network.genesis)


def sign_and_reboot(network: Simulation, name: str, draft: MemberList) -> MemberList:
    machine, signed = network.machines[name], sign(network, name, draft)
    network.crash(name)
    record_seal(machine.vote_store(machine.device), signed)
    machine.lose_power("lost")
    network.start(name)
    return signed


@pytest.mark.guarantee("G9")
def test_signer_is_bound_to_one_statement_until_the_chain_continues(network: Simulation) -> None:
    lose(network)
    first = sign_and_reboot(network, "a", statement_of(network, "a"))
    network.advance(8)
    assert "votes.sealed" in reasons(network, "a")
    assert statement_of(network, "a") == first, "a lost file can be created again"
    for signers, gone in (("a", "bd"), ("a", "d"), ("ba", "cd")):
        with pytest.raises(RecoveryRefused, match="already signed the statement 2:"):
            statement_of(network, signers, gone)
    network.start("c")
    network.submit("a")
    network.advance(20)
    assert set(network.heights().values()) == {1}
    network.start("d")
    commit(network, "b", *"acd")
    lose(network, "d")
    commit(network, "a", *"bc")


def test_signer_can_start_over_if_a_survivor_is_lost_before_signing() -> None:
    with Simulation(6) as network:
        network.start()
        commit(network, *"abcdef")
        lose(network, "def")
        sign_and_reboot(network, "a", statement_of(network, "a", "def"))
        network.start("d")
        lose(network, "c")
        with pytest.raises(RecoveryRefused, match="already signed"):
            statement_of(network, "abd", "cef")
        network.crash("a")
        machine = network.machines["a"]
        votes = machine.vote_store(machine.device)
        votes.forget()
        accept_loss(votes, VoteOverride(0, "Ada", "c is lost too", "forgotten", 1))
        network.start("a")
        network.advance(8)
        check_peers(seen_by(network, "a"), "a", None, "cef")
        install(network, statement_of(network, "abd", "cef"), "abd")
        commit(network, *"abd")


def test_first_signer_must_reach_every_survivor(network: Simulation) -> None:
    lose(network)
    with pytest.raises(RecoveryRefused, match="c must sign too"):
        check_peers(seen_by(network, "a"), "a", None, "d")


def test_votes_cast_before_signing_do_not_block_the_last_signer() -> None:
    with Simulation(5, parameters=replace(PARAMETERS, timeout_base_ms=8_000)) as network:
        network.start()
        commit(network, "a", *"bcde")
        lose(network, "e")
        network.drop(Filter({"message": "prepare", "source": "d"}))
        network.submit("a")
        network.advance(0.3)
        draft = statement_of(network, "a", "de")
        one = sign_and_reboot(network, "a", draft)
        two = sign_and_reboot(network, "b", one)
        network.heal()
        network.advance(3)
        lose(network, "d")
        certificate = two.checkpoint.certificate
        seals = (certificate.seals[0], replace(certificate.seals[0], validator="b"))
        forged = replace(two.checkpoint, certificate=replace(certificate, seals=seals))
        for weak in (one, replace(two, checkpoint=forged)):
            with pytest.raises(RecoveryRefused, match="this node has prepared block 2"):
                sign(network, "c", weak)
        install(network, sign(network, "c", two), "abc")
        commit(network, *"abc")


def test_own_checkpoint_keeps_the_statement(network: Simulation) -> None:
    lose(network)
    install(network, statement := statement_of(network))
    network.machines["a"].later_members = None
    network.membership.rotate("a")
    network.until(lambda: not network.membership.pending)
    network.advance(1)
    saved = network.machines["b"].later_members.checkpoint
    saved.verify(network.genesis)
    assert saved.header.next_validators_hash == network.validators.current.hash
    assert saved.recoveries == statement.checkpoint.recoveries
    assert network.machines["a"].later_members is None, "it would not verify at the next start"
    (warning,) = network.machines["a"].process.node.health.warnings()
    assert "no longer has a recovery statement" in warning.cause


def test_suspended_member_cannot_sign(tmp_path: Path) -> None:
    chain = Chain(tmp_path)
    name = b"suspend".ljust(16)
    opening = ProposalOpen(name, OrganizationSuspend("wholesaler"))
    chain.commit(chain.signed("admin-r", opening))
    chain.commit(*(chain.signed(f"admin-{it}", ProposalVote(name, "for", ())) for it in "abr"))
    assert suspended_members(chain.stores[0].state) == ("wholesaler",)
    with pytest.raises(InvalidStatement, match="active administrator"):
        recover(chain, "hospital-a", "wholesaler")


@pytest.mark.guarantee("L4")
def test_refuses_while_the_declaration_is_visibly_false(network: Simulation) -> None:
    lose(network, "d")
    with pytest.raises(RecoveryRefused, match="can reach a quorum: a, b, c"):
        check_peers(seen_by(network, "a"), "a", None, "cd")
    early = statement_of(network)
    commit(network, "a", "b", "c")
    lose(network, "b")
    with pytest.raises(RecoveryRefused, match="c is not gone"):
        check_peers(seen_by(network, "a"), "a", None, "cd")
    network.start("b")
    lose(network, "c")
    with pytest.raises(RecoveryRefused, match="has committed a block after block 1"):
        check_peers(seen_by(network, "a"), "a", early)
    with pytest.raises(RecoveryRefused, match="this node's last block is 2"):
        sign(network, "a", early)
    with pytest.raises(OperatorError, match="contradicts the checkpoint"):
        check(network, "a", early)


@pytest.mark.guarantee("L4")
@pytest.mark.parametrize(
    ("lost", "cause"), [("votes", "is missing"), ("data", "voted at height 2")]
)
def test_survivor_that_cannot_know_what_it_prepared_does_not_sign(
    network: Simulation, lost: str, cause: str
) -> None:
    commit(network, "a", *"bcd")
    lose(network, "abcd")
    network.wipe("a", lost)
    network.start("a")
    with pytest.raises(RecoveryRefused, match=cause):
        statement_of(network, "a")


@pytest.mark.guarantee("G9")
def test_forged_or_weak_statement_changes_nothing(network: Simulation) -> None:
    lose(network)
    good, half = statement_of(network), statement_of(network, "a")
    checkpoint, (recovery,) = good.checkpoint, good.checkpoint.recoveries
    seals, header = checkpoint.certificate.seals, checkpoint.header

    def approved_by(principal: bytes, key: SigningKey) -> Checkpoint:
        signature = key.sign(network.genesis.hash, Domain.RECOVERY, header.hash)
        approvals = (recovery.approvals[0], Approval(principal, key.public, signature))
        return replace(checkpoint, recoveries=(replace(recovery, approvals=approvals),))

    administrator = network.consortium.administrator
    unsigned = replace(recovery.approvals[1], signature=BLANK_SIGNATURE)
    forgeries = [
        half.checkpoint,
        replace(checkpoint, recoveries=half.checkpoint.recoveries),
        replace(checkpoint, recoveries=()),
        replace(checkpoint, genesis_hash=bytes(32)),
        replace(checkpoint, header=replace(header, state_root=bytes(32))),
        *(
            replace(checkpoint, certificate=replace(checkpoint.certificate, **changed))
            for changed in (
                {"seals": seals[:1]},
                {"seals": (seals[0], replace(seals[0], validator="b"))},
                {"view": 0},
            )
        ),
        *(
            replace(checkpoint, recoveries=(replace(recovery, **changed),))
            for changed in (
                {"approvals": (recovery.approvals[0], unsigned)},
                {"survivors": ("a",), "approvals": recovery.approvals[:1]},
                {"survivors": ("b", "a")},
            )
        ),
        approved_by(*administrator("a")),
        approved_by(*administrator("c")),
        approved_by(administrator("b")[0], SigningKey(bytes(32))),
    ]
    for forged in forgeries:
        with pytest.raises((InvalidMessage, InvalidStatement)):
            check(network, "a", replace(good, checkpoint=forged))
    with pytest.raises(InvalidMessage, match=r"checkpoint\.other_network"):
        checkpoint.verify(replace(network.genesis, chain_id="other"))

    future = survivor(network, "a").draft("cd", None, network.signing_ms("a") + 3_600_000)
    refused: dict[str, Callable[[], object]] = {
        "at least 2 of a, b, c, d": lambda: statement_of(network, "a", "bcd"),
        "not a validator: e": lambda: statement_of(network, "a", "cde"),
        "does not name a": lambda: statement_of(network, "a", "ad"),
        "active administrator": lambda: sign(network, "b", half, signer="d"),
        "dated later": lambda: sign(network, "b", future),
    }
    for cause, attempt in refused.items():
        with pytest.raises(InvalidStatement, match=cause):
            attempt()
    network.advance(10)
    assert (network.height("a"), network.height("b")) == (1, 1)
    install(network, good)


def test_executor_checks_the_statement_itself(network: Simulation) -> None:
    """The executor does not rely on the checks that a node runs at its start."""
    lose(network)
    checkpoint = statement_of(network).checkpoint
    (recovery,) = checkpoint.recoveries
    process = network.machines["a"].process
    tip, validators = process.node.engine.tip.header, process.node.engine.tip.validators

    def replay(survivors: str) -> None:
        named = replace(recovery, survivors=tuple(survivors))
        installed = replace(checkpoint, recoveries=(named,))
        executor = Executor(network.genesis, process.store, checkpoint=installed)
        executor.replay(tip, validators, Block(recovery.header, ()), ())

    replay("ab")
    for survivors in ("ba", "abb", "abe"):
        with pytest.raises(InvalidBlock, match=r"block\.inadmissible: statement\.too_few"):
            replay(survivors)
    with (
        patch("ledger.governance.membership.LINEAGE_MAX", 0),
        pytest.raises(InvalidBlock, match=r"validator\.too_many_changes"),
    ):
        replay("ab")


@pytest.mark.guarantee("G9")
def test_node_never_accepts_the_statement_from_the_network(network: Simulation) -> None:
    lose(network)
    statement = statement_of(network)
    install(network, statement, "a")
    network.advance(20)
    assert network.height("b") == 1
    assert "get it from an operator of a or b" in reasons(network, "b")["quorum.recovered"]
    install(network, statement, "b")
    commit(network, "a", "b")

    network.wipe("c", "data")
    network.start("c")
    network.advance(20)
    assert network.height("c") == 1
    assert "quorum.recovered" in reasons(network, "c")
    network.crash("c")
    network.wipe("c", "data")
    network.machines["c"].later_members = statement
    network.start("c")
    commit(network, "a", "c")
    assert network.machines["c"].process.node.engine.replica.phase == "observing"


@pytest.mark.guarantee("G9")
def test_one_signer_cannot_hide_a_second_statement_in_the_file(network: Simulation) -> None:
    """One of two survivors is half of them. A hidden statement would let it replace the other."""
    lose(network)
    good = statement_of(network)
    (recovery,) = good.checkpoint.recoveries
    header = recovery.header
    for changed in (
        {"height": header.height + 1, "parent_hash": header.hash},
        {"height": header.height + 2, "parent_hash": bytes(32)},
        {"height": header.height - 1, "parent_hash": header.hash},
        {"state_root": bytes(32)},
    ):
        hidden = self_signed(replace(header, **changed), network.genesis)
        for recoveries in ((hidden, recovery), (recovery, hidden), (hidden,)):
            checkpoint = replace(good.checkpoint, recoveries=recoveries)
            with pytest.raises(InvalidMessage, match=r"checkpoint\."):
                checkpoint.verify(network.genesis)
        draft = replace(good, checkpoint=replace(good.checkpoint, recoveries=(hidden, recovery)))
        with pytest.raises(InvalidStatement, match="earlier recovery"):
            sign(network, "a", draft)


@pytest.mark.guarantee("G9")
def test_ordinary_checkpoint_cannot_vouch_for_a_later_recovery(tmp_path: Path) -> None:
    """Its block hash, which operators compare, would not reveal the statement."""
    chain = Chain(tmp_path)
    admit_regulator(chain)
    chain.commit(plain(chain))
    store, height = chain.stores[0], chain.height
    certified = store.header(height), store.certificate(height), store.lineage_steps(height)
    ordinary = Checkpoint(GENESIS.hash, *certified)
    ordinary.verify(GENESIS)
    recoveries = recover(chain, "hospital-a", "hospital-b").checkpoint.recoveries
    with pytest.raises(InvalidMessage, match=r"checkpoint\.stray_recovery"):
        replace(ordinary, recoveries=recoveries).verify(GENESIS)

    chain.commit(plain(chain))
    height = chain.height
    certified = store.header(height), store.certificate(height), store.lineage_steps(height)
    later = Checkpoint(GENESIS.hash, *certified, recoveries)
    later.verify(GENESIS)
    child = self_signed(replace(later.header, state_root=bytes(32)))
    for forged in ((child,), (*recoveries, child), recoveries * 2):
        with pytest.raises(InvalidMessage, match=r"checkpoint\.stray_recovery"):
            replace(later, recoveries=forged).verify(GENESIS)


@pytest.mark.guarantee("L4")
def test_statement_does_not_stop_a_quorum_that_has_not_installed_it(network: Simulation) -> None:
    """Anyone who has a statement that its signers have abandoned can send its block to a node."""
    checkpoint = statement_of(network).checkpoint
    blocks = [(Block(checkpoint.header, ()), checkpoint.certificate)]
    engine = network.machines["c"].process.node.engine
    engine.offer(node_engine.Certified(blocks, "a", asyncio.Event()))
    network.until(lambda: engine.needs_statement is not None)
    assert (network.height("c"), reasons(network, "c")) == (1, {})


@pytest.mark.guarantee("L4")
def test_node_that_is_left_behind_still_checks_the_declaration() -> None:
    with Simulation(4, invariants=()) as network:
        network.start()
        commit(network, "a", *"bcd")
        lose(network)
        statement = statement_of(network)
        install(network, statement, "a")
        network.advance(20)
        check_peers(seen_by(network, "b"), "b", statement, installing=True)
        network.start("c")
        network.advance(20)
        assert "quorum.recovered" in reasons(network, "b")
        with pytest.raises(RecoveryRefused, match="c is not gone"):
            check_peers(seen_by(network, "b"), "b", statement, installing=True)
        network.start("d")
        network.advance(20)
        assert [reasons(network, name) for name in "bcd"] == [{}, {}, {}]
        with pytest.raises(RecoveryRefused, match="can reach a quorum: a, b, c, d"):
            check_peers(seen_by(network, "b"), "b", statement, installing=True)


def test_lost_validator_that_returns_with_another_history_is_reported() -> None:
    with Simulation(4, invariants=()) as network:
        network.start()
        commit(network, "a", *"bcd")
        statement = statement_of(network)
        for name in "ab":
            network.back_up(name)
        commit(network, "a", *"bcd")
        for name in "abcd":
            network.crash(name)
        for name in "ab":
            network.restore_backup(name, "image")
            network.machines[name].later_members = statement
        network.start("a", "b")
        commit(network, "a", "b")
        network.start("c")
        network.advance(10)
        warnings = network.machines["a"].process.node.health.warnings()
        assert "chain.other_history" in [each.code for each in warnings]
        commit(network, "a", "b")
        assert network.height("c") == 2
        with pytest.raises(RecoveryRefused, match="contradicts the statement"):
            survivor(network, "c").check_history(statement.checkpoint)


def test_survivor_that_lost_its_vote_record_since_still_starts_and_abstains(
    network: Simulation,
) -> None:
    lose(network)
    statement = statement_of(network)
    network.crash("a")
    network.wipe("a", "votes")
    network.machines["a"].later_members = statement
    network.start("a")
    network.until(lambda: network.height("a") == 2)
    assert "votes.lost" in reasons(network, "a")


@pytest.mark.guarantee("G9")
def test_verifiers_need_the_statement_only_for_what_follows(tmp_path: Path) -> None:
    chain = Chain(tmp_path)
    admit_regulator(chain)
    chain.commit(early := plain(chain))
    first = recover(chain, "hospital-a", "hospital-b")
    chain.commit(between := plain(chain))
    with pytest.raises(InvalidStatement, match="omits an earlier recovery"):
        recover(chain, "hospital-a")
    second = recover(chain, "hospital-a", saved=first)
    chain.commit(late := plain(chain))
    second.checkpoint.verify(GENESIS)
    store = chain.stores[0]
    header, value, proof = store.prove(VALIDATOR_SET.key())

    def state(checkpoint: Checkpoint | None) -> None:
        certified = {"header": header, "certificate": store.certificate(header.height)}
        entry = {"key": VALIDATOR_SET.key(), "value": value, "proof": proof}
        lineage = store.lineage_steps(header.height)
        verify_state(**entry, **certified, lineage=lineage, genesis=GENESIS, checkpoint=checkpoint)

    verifiers: list[Callable[[Checkpoint | None], object]] = [
        state,
        lambda known: verify_receipt(chain.receipt(late), GENESIS, checkpoint=known),
        lambda known: verify_chain(chain.export(), GENESIS, bool, checkpoint=known),
    ]
    for verify in verifiers:
        verify(second.checkpoint)
        for known in (None, first.checkpoint):
            with pytest.raises((NotVerified, VerificationFailed), match="operator of hospital-a"):
                verify(known)
    verify_receipt(chain.receipt(between), GENESIS, checkpoint=first.checkpoint)
    for known in (None, first.checkpoint, second.checkpoint):
        assert verify_receipt(chain.receipt(early), GENESIS, checkpoint=known).height == 5

    frames = list(msgpack.Unpacker(chain.export()))
    entry = _ENTRY.decode(frames[6])
    frames[6] = _ENTRY.encode(replace(entry, block=Block(entry.block.header, (late,))))
    stuffed = io.BytesIO(b"".join(map(msgpack.packb, frames)))
    with pytest.raises(VerificationFailed, match="block 6"):
        verify_chain(stuffed, GENESIS, bool, checkpoint=second.checkpoint)
