"""Each invariant checker reports the violations that it is meant to detect."""

from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Certificate, Commit, Seal
from chain.validators import Validator, ValidatorSet
from consensus.messages import (
    DOMAINS,
    MESSAGE,
    Message,
    Prepare,
    PrePrepare,
    Signed,
    Status,
    ViewChange,
)
from consensus.votes import Accepted, VoteRecord
from node.member import MemberNode
from simulator.checks import invariants
from simulator.checks.invariants import quorum_of
from simulator.checks.observers import Observer
from simulator.cluster import Violation
from simulator.runtime.machine import Committed
from simulator.simulation import Simulation
from tests.support.signatures import BLANK_SIGNATURE

A, B = b"\xaa" * 32, b"\xbb" * 32


class Recorder(Observer):
    """Records committed blocks, so that tests can replay altered copies."""

    def __init__(self) -> None:
        self.blocks: list[Committed] = []

    def committed(self, machine: object, committed: Committed) -> None:
        self.blocks.append(committed)


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    """A network in which every node has committed two blocks."""
    recorder = Recorder()
    with Simulation(observers=(recorder,)) as made:
        made.start()
        made.advance(1)
        for _ in range(2):
            height = made.height("a")
            made.submit("a")
            made.until(lambda above=height: min(made.heights().values()) > above)
        made.advance(1)
        assert made.violation is None
        yield made


def last(simulation: Simulation) -> Committed:
    recorder = simulation.observers[-1]
    assert isinstance(recorder, Recorder)
    return recorder.blocks[-1]


def commit(simulation: Simulation, committed: Committed, name: str = "a") -> None:
    for observer in simulation.observers:
        observer.committed(simulation.machines[name], committed)


def signed(simulation: Simulation, message: Message, name: str) -> Signed:
    key = simulation.consortium.keys[name].newest
    domain, canonical = DOMAINS[type(message)], MESSAGE.encode(message)
    return Signed(name, message, key.sign(simulation.genesis.hash, domain, canonical))


def send(simulation: Simulation, message: Message, name: str = "a") -> None:
    for observer in simulation.observers:
        observer.sent(simulation.machines[name], signed(simulation, message, name))


def persist(
    simulation: Simulation, record: VoteRecord, name: str = "a", *, durable: bool = True
) -> None:
    for observer in simulation.observers:
        observer.persisted(simulation.machines[name], record, durable=durable)


def violated(simulation: Simulation) -> str:
    with pytest.raises(Violation) as caught:
        simulation.advance(0.001)
    return caught.value.invariant


def changed(block: Block, **fields: object) -> Block:
    return replace(block, header=replace(block.header, **fields))


def test_s1_detects_two_blocks_at_one_height(simulation: Simulation) -> None:
    committed = last(simulation)
    block = changed(committed.block, proposer="d")
    commit(simulation, committed._replace(block=block), "b")
    assert violated(simulation) == "S1"


def test_s2_detects_a_gap(simulation: Simulation) -> None:
    committed = last(simulation)
    commit(simulation, committed._replace(block=changed(committed.block, height=9)))
    assert violated(simulation) == "S2"


def test_s2_detects_a_wrong_parent(simulation: Simulation) -> None:
    committed = last(simulation)
    block = changed(committed.block, height=3, parent_hash=A)
    commit(simulation, committed._replace(block=block))
    assert violated(simulation) == "S2"


def test_s2_detects_a_block_not_newer_than_its_parent(simulation: Simulation) -> None:
    committed = last(simulation)
    header = committed.block.header
    commit(
        simulation,
        committed._replace(
            block=changed(committed.block, height=header.height + 1, parent_hash=header.hash)
        ),
    )
    assert violated(simulation) == "S2"


@pytest.mark.parametrize(
    ("fast", "ahead_ms", "is_broken"),
    [
        ("", 9_000, False),
        ("", 11_000, True),
        ("d", 11_000, True),
        ("cd", 3_609_000, False),
        ("cd", 3_611_000, True),
    ],
)
def test_s2_detects_a_block_ahead_of_f_plus_1_clocks(
    simulation: Simulation, fast: str, ahead_ms: int, is_broken: bool
) -> None:
    for name in fast:
        simulation.shift_clock(name, 3_600_000)
        simulation.shift_clock(name, 0)
    header = last(simulation).block.header
    block = changed(
        last(simulation).block,
        height=header.height + 1,
        parent_hash=header.hash,
        timestamp_ms=simulation.now_ms + ahead_ms,
    )
    for observer in simulation.observers:
        if isinstance(observer, invariants.PrefixChains):
            observer.committed(simulation.machines["a"], last(simulation)._replace(block=block))
    if is_broken:
        assert violated(simulation) == "S2"
    else:
        simulation.advance(0.001)


def test_s2_detects_lost_durable_blocks(simulation: Simulation) -> None:
    simulation.crash("a")
    simulation.machines["a"].wipe_data()
    simulation.machines["a"].data_lost = False
    simulation.start("a")
    assert violated(simulation) == "S2"


def test_s3_detects_different_writes(simulation: Simulation) -> None:
    committed = last(simulation)
    for observer in simulation.observers:
        if isinstance(observer, invariants.EqualEffects):
            observer.committed(simulation.machines["b"], committed._replace(effects=A))
    assert violated(simulation) == "S3"


def vote(height: int, view: int, block_hash: bytes) -> VoteRecord:
    return VoteRecord(height, view, Accepted(view, block_hash))


def test_s4_detects_equivocation(simulation: Simulation) -> None:
    persist(simulation, vote(3, 0, A))
    send(simulation, Prepare(3, 0, A))
    persist(simulation, vote(3, 0, B))
    send(simulation, Prepare(3, 0, B))
    assert violated(simulation) == "S4"


def test_s4_detects_equivocation_across_restarts(simulation: Simulation) -> None:
    persist(simulation, vote(3, 0, A))
    send(simulation, Prepare(3, 0, A))
    simulation.crash("a")
    simulation.start("a")
    persist(simulation, vote(3, 0, B))
    send(simulation, Prepare(3, 0, B))
    assert violated(simulation) == "S4"


def view_change_record(height: int, view: int) -> VoteRecord:
    message = ViewChange(height, view, None)
    return VoteRecord(height, view, view_change=Signed("a", message, BLANK_SIGNATURE))


def test_s4_detects_a_vote_in_an_abandoned_view(simulation: Simulation) -> None:
    persist(simulation, view_change_record(3, 2))
    send(simulation, ViewChange(3, 2, None))
    send(simulation, Prepare(3, 1, A))
    assert violated(simulation) == "S4"


def forged(certificate: Certificate, how: str) -> Certificate:
    first = certificate.seals[0]
    seals = {
        "too few": certificate.seals[:2],
        "one twice": (first, *certificate.seals[:2]),
        "unsigned": tuple(replace(seal, signature=BLANK_SIGNATURE) for seal in certificate.seals),
        "stranger": (*certificate.seals[:2], replace(first, validator="z")),
    }[how]
    return replace(certificate, seals=seals)


@pytest.mark.parametrize("how", ["too few", "one twice", "unsigned", "stranger"])
def test_s5_detects_too_few_valid_seals(simulation: Simulation, how: str) -> None:
    committed = last(simulation)
    for observer in simulation.observers:
        if isinstance(observer, invariants.Certified):
            bad = committed._replace(certificate=forged(committed.certificate, how))
            observer.committed(simulation.machines["b"], bad)
    assert violated(simulation) == "S5"


def test_s5_detects_a_certificate_for_another_block(simulation: Simulation) -> None:
    committed = last(simulation)
    for observer in simulation.observers:
        if isinstance(observer, invariants.Certified):
            other = replace(committed.certificate, block_hash=A)
            observer.committed(simulation.machines["b"], committed._replace(certificate=other))
    assert violated(simulation) == "S5"


def change_validators(simulation: Simulation, *members: str, key_of: str = "") -> None:
    """Pretends that the last block made `members` the validators and rotated `key_of`'s key."""
    if key_of:
        simulation.consortium.keys[key_of].make_next(None)
    validators = tuple(
        Validator(name, simulation.consortium.keys[name].newest.public) for name in members
    )
    committed = last(simulation)
    height = committed.block.header.height
    simulation.validators.decided = height - 1
    changed_set = committed._replace(validators=ValidatorSet(validators).encode())
    simulation.validators.committed(simulation.machines["a"], changed_set)


def sealed(simulation: Simulation, *names: str, of: int) -> Committed:
    """Returns the next block, sealed by `names`, with the validators of height `of` in its
    header."""
    before = last(simulation).block.header
    validators = simulation.validators.at(of).hash
    block = changed(
        last(simulation).block,
        height=before.height + 1,
        parent_hash=before.hash,
        timestamp_ms=before.timestamp_ms + 1,
        validators_hash=validators,
        next_validators_hash=validators,
    )
    commit_ = Commit(block.header.height, 0, block.header.hash)
    seals = tuple(Seal(name, signed(simulation, commit_, name).signature) for name in names)
    certificate = Certificate(commit_.height, 0, commit_.block_hash, seals)
    return last(simulation)._replace(block=block, certificate=certificate, validators=None)


def certified(simulation: Simulation, committed: Committed) -> None:
    for observer in simulation.observers:
        if isinstance(observer, invariants.Certified):
            observer.committed(simulation.machines["b"], committed)


def test_s5_uses_the_validators_of_the_height(simulation: Simulation) -> None:
    change_validators(simulation, "a", "b", "c")
    certified(simulation, sealed(simulation, "a", "b", of=3))
    simulation.advance(0.001)


def test_s5_detects_a_seal_by_a_removed_validator(simulation: Simulation) -> None:
    change_validators(simulation, "a", "b", "c")
    certified(simulation, sealed(simulation, "a", "d", of=3))
    assert violated(simulation) == "S5"


def test_s5_detects_a_seal_with_an_old_key(simulation: Simulation) -> None:
    old = simulation.consortium.keys["c"].newest
    change_validators(simulation, "a", "b", "c", "d", key_of="c")
    certified(simulation, sealed(simulation, "a", "b", "c", of=3))
    simulation.advance(0.001)
    simulation.consortium.keys["c"].held = (old,)
    later = sealed(simulation, "a", "b", "c", of=3)
    certified(simulation, later)
    assert violated(simulation) == "S5"


def test_s5_detects_a_header_with_an_old_validator_set(simulation: Simulation) -> None:
    change_validators(simulation, "a", "b", "c", "d", key_of="d")
    certified(simulation, sealed(simulation, "a", "b", "c", of=2))
    assert violated(simulation) == "S5"


def test_detects_a_message_from_an_observer(simulation: Simulation) -> None:
    change_validators(simulation, "a", "b", "c")
    send(simulation, Status(3, 0, "new", None, (), 1), "d")
    assert violated(simulation) == "validator"


def test_detects_a_message_signed_with_an_old_key(simulation: Simulation) -> None:
    old = simulation.consortium.keys["d"].newest
    change_validators(simulation, "a", "b", "c", "d", key_of="d")
    send(simulation, Status(3, 0, "new", None, (), 1), "d")
    simulation.advance(0.001)
    simulation.consortium.keys["d"].held = (old,)
    send(simulation, Status(3, 0, "new", None, (), 2), "d")
    assert violated(simulation) == "validator"


def locked(simulation: Simulation) -> invariants.LockedValue:
    return next(each for each in simulation.observers if isinstance(each, invariants.LockedValue))


def send_to_s6(simulation: Simulation, name: str, message: Message) -> None:
    locked(simulation).sent(simulation.machines[name], Signed(name, message, BLANK_SIGNATURE))


def test_s6_detects_a_prepare_that_conflicts_with_a_possible_decision(
    simulation: Simulation,
) -> None:
    for name in "abc":
        send_to_s6(simulation, name, Commit(3, 0, A))
    send_to_s6(simulation, "d", Prepare(3, 1, B))
    assert violated(simulation) == "S6"


def test_s6_is_independent_of_message_order(simulation: Simulation) -> None:
    send_to_s6(simulation, "d", Prepare(3, 1, B))
    for name in "abc":
        send_to_s6(simulation, name, Commit(3, 0, A))
    assert violated(simulation) == "S6"


def test_s6_allows_another_block_if_none_could_be_decided(simulation: Simulation) -> None:
    for name in "ab":
        send_to_s6(simulation, name, Commit(3, 0, A))
    send_to_s6(simulation, "d", Prepare(3, 1, B))
    send_to_s6(simulation, "d", Prepare(3, 2, A))
    simulation.advance(0.001)


def test_s6_counts_possible_byzantine_votes(simulation: Simulation) -> None:
    simulation.machines["c"].honest = False
    for name in "ab":
        send_to_s6(simulation, name, Commit(3, 0, A))
    send_to_s6(simulation, "d", Prepare(3, 1, B))
    assert violated(simulation) == "S6"


def test_s6_uses_the_quorum_and_byzantine_validators_of_the_height(
    simulation: Simulation,
) -> None:
    change_validators(simulation, "a", "b", "c")
    simulation.machines["d"].honest = False
    for name in "ad":
        send_to_s6(simulation, name, Commit(3, 0, A))
    send_to_s6(simulation, "c", Prepare(3, 1, B))
    simulation.advance(0.001)
    send_to_s6(simulation, "b", Commit(3, 0, A))
    assert violated(simulation) == "S6"


@pytest.mark.parametrize(
    "message",
    [
        PrePrepare(3, 0, A),
        Prepare(3, 0, A),
        Commit(3, 0, A),
        ViewChange(3, 1, None),
        Prepare(3, 1, A),
    ],
)
def test_s7_detects_a_message_sent_before_it_is_durable(
    simulation: Simulation, message: Message
) -> None:
    send(simulation, message)
    assert violated(simulation) == "S7"


def test_s7_ignores_an_unsynced_record(simulation: Simulation) -> None:
    persist(simulation, vote(3, 0, A), durable=False)
    send(simulation, Prepare(3, 0, A))
    assert violated(simulation) == "S7"


def test_s7_detects_a_message_above_the_durable_tip(simulation: Simulation) -> None:
    send(simulation, Status(9, 0, "new", None, (), 1))
    assert violated(simulation) == "S7"


def test_s8_detects_a_transaction_in_two_blocks(simulation: Simulation) -> None:
    committed = last(simulation)
    again = committed._replace(block=changed(committed.block, height=3))
    for observer in simulation.observers:
        if isinstance(observer, invariants.ExecutedOnce):
            observer.committed(simulation.machines["b"], again)
    assert violated(simulation) == "S8"


def test_s8_detects_a_duplicate_within_a_block(simulation: Simulation) -> None:
    committed = last(simulation)
    block = changed(committed.block, height=3)
    for observer in simulation.observers:
        if isinstance(observer, invariants.ExecutedOnce):
            observer.committed(
                simulation.machines["b"], committed._replace(block=block, transaction_ids=[A, A])
            )
    assert violated(simulation) == "S8"


def test_detects_an_unsigned_transaction(simulation: Simulation) -> None:
    committed = last(simulation)
    simulation.consortium.signed.discard(committed.block.transactions[0])
    for observer in simulation.observers:
        if isinstance(observer, invariants.OnlySigned):
            observer.committed(simulation.machines["b"], committed)
    assert violated(simulation) == "valid"


def test_s9_detects_a_table_above_its_limit(
    simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("consensus.explain.HEIGHTS_AHEAD_MAX", -1)
    with pytest.raises(Violation, match="future votes uses 0") as caught:
        simulation.advance(2)
    assert caught.value.invariant == "S9"


def test_detects_a_penalty_for_an_honest_node(simulation: Simulation) -> None:
    simulation.machines["b"].process.mesh.penalize("c", 1, "a whim")  # type: ignore[union-attr]
    assert violated(simulation) == "blame"


def test_detects_a_node_that_stops_itself(
    simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: MemberNode) -> bool:
        raise AssertionError("broken")

    monkeypatch.setattr(MemberNode, "has_work", fail)
    simulation.submit("c")
    with pytest.raises(Violation, match="AssertionError: broken") as caught:
        simulation.advance(5)
    assert caught.value.invariant == "stopped"


@pytest.mark.parametrize("misbehave", [commit, send], ids=["commit", "send"])
def test_byzantine_nodes_are_exempt_from_the_invariants(
    simulation: Simulation, misbehave: Callable[..., None]
) -> None:
    simulation.machines["a"].honest = False
    committed = last(simulation)
    if misbehave is commit:
        commit(simulation, committed._replace(block=changed(committed.block, proposer="d")))
    else:
        send(simulation, Prepare(3, 0, A))
        send(simulation, Prepare(3, 0, B))
    simulation.advance(0.001)


def test_quorum_matches_the_closed_formula() -> None:
    for n in range(1, 101):
        f = (n - 1) // 3
        assert quorum_of(n) == (n + f) // 2 + 1
        assert n - f >= quorum_of(n)
