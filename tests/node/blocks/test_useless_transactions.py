"""Transactions that can never succeed cost little, and no block stores those of barred senders."""

import pytest
from msgspec.structs import replace

from chain.block import Block
from chain.errors import InvalidMessage, Rejected
from chain.keys import Domain, SigningKey
from chain.ownership import owned
from chain.transaction import BODY, SIGNED, Approval, sign_transaction
from ledger.actions import Action
from ledger.schema.care import ErasureAttest
from ledger.schema.consortium import OrganizationSuspend, ProposalOpen, ProposalVote, StorageDeclare
from node.blocks.admission import Offered
from node.blocks.execution import Executed, InvalidBlock
from p2p.wire import TransactionBatch, TransactionItem
from simulator.consortium import administrator_id, enroll_action
from tests.node.lone_validator import LoneValidator


def gossip(one: LoneValidator, peer: str, *raws: bytes) -> None:
    one.node.gossip.offered(peer, TransactionBatch(tuple(TransactionItem(it, ()) for it in raws)))
    one.simulation.advance(0.02)


def forged(raw: bytes) -> bytes:
    """Adds a co-signature that the sender has not signed, which leaves the ID as it is."""
    signed = SIGNED.decode(raw)
    approval = Approval(bytes(16), enroll_action(bytes(16)).signing_key, signed.signature)
    return SIGNED.encode(replace(signed, approvals=(approval,)))


def cosigned(one: LoneValidator, raw: bytes, count: int, *, is_valid: bool = True) -> bytes:
    """Returns member `a`'s transaction `raw` with `count` co-signatures, signed again by its
    sender. Unless `is_valid`, the last co-signature is for another body."""
    body, genesis, key = SIGNED.decode(raw).body, one.simulation.genesis.hash, SigningKey(bytes(32))
    bodies = [body] * (count - 1) + [body if is_valid else b""]
    approvals = tuple(
        Approval(index.to_bytes(16), key.public, key.sign(genesis, Domain.APPROVAL, each))
        for index, each in enumerate(bodies)
    )
    sender = one.simulation.consortium._administrators["a"]
    return SIGNED.encode(sign_transaction(BODY.decode(body), sender, genesis, approvals))


@pytest.mark.parametrize("path", ["client", "gossip", "proposal"])
def test_signature_is_checked_before_any_action(path: str) -> None:
    with LoneValidator() as one:
        raw = forged(one.simulation.consortium.transaction("a", one.now_ms, ErasureAttest(b"")))
        block_ms = one.now_ms if path == "proposal" else None
        (outcome,) = one.node.admission.admit(
            [Offered(raw, ())], one.node.parameters, strict=path == "client", block_ms=block_ms
        )
        assert isinstance(outcome, InvalidMessage)
        assert outcome.code == "transaction.wrong_signature"


def test_flooding_peer_is_ignored_for_a_while_and_displaces_nothing() -> None:
    with LoneValidator() as one:
        genuine = [one.transaction() for _ in range(400)]
        gossip(one, "b", *map(forged, genuine), *genuine[:2])
        gossip(one, "c", genuine[0])
        assert [entry.prepared.raw for entry in one.node.parts.mempool] == genuine[:1]
        one.simulation.advance(1)
        one.pool(genuine[1])
        assert one.penalties == []


def test_suspended_member_adds_nothing_and_its_relay_is_not_penalized() -> None:
    with LoneValidator() as one:

        def signed(member: str, *actions: Action) -> bytes:
            return one.simulation.consortium.transaction(member, one.now_ms, *actions)

        one.pool(signed("c"))
        proposal = bytes(16)
        opening = signed("a", ProposalOpen(proposal, OrganizationSuspend("c")))
        votes = [signed(each, ProposalVote(proposal, "for", ())) for each in "abd"]
        one.decide(one.executed(opening, *votes).block)
        gossip(one, "b", signed("c"), signed("c", ErasureAttest(bytes(32))))
        assert (len(one.node.parts.mempool), one.penalties) == (0, [])


def test_wasteful_signer_loses_only_its_own_use_of_that_relay() -> None:
    with LoneValidator() as one:
        wasteful = [cosigned(one, one.transaction(), 16, is_valid=False) for _ in range(100)]
        own, relayed = one.transaction(), one.transaction()
        other = one.simulation.consortium.transaction("c", one.now_ms)
        gossip(one, "b", *wasteful)
        gossip(one, "b", own, other)
        gossip(one, "c", relayed)
        assert {entry.prepared.raw for entry in one.node.parts.mempool} == {other, relayed}
        one.simulation.advance(2)
        one.pool(own)


@pytest.mark.parametrize("path", ["client", "gossip", "proposal"])
def test_app_is_refused_before_its_actions_are_decoded(path: str) -> None:
    with LoneValidator() as one:
        consortium, key = one.simulation.consortium, SigningKey(bytes(32))
        app = replace(enroll_action(bytes(16)), kind="app", signing_key=key.public)
        one.decide(one.executed(consortium.transaction("a", one.now_ms, app)).block)
        malformed = SIGNED.decode(consortium.transaction("a", one.now_ms, ErasureAttest(b"")))
        body = replace(BODY.decode(malformed.body), sender=app.principal)
        raw = SIGNED.encode(sign_transaction(body, key, one.simulation.genesis.hash))
        block_ms = one.now_ms if path == "proposal" else None
        (outcome,) = one.node.admission.admit(
            [Offered(raw, ())], one.node.parameters, strict=path == "client", block_ms=block_ms
        )
        assert isinstance(outcome, Rejected)
        assert outcome.code == "sender.wrong_kind"


def test_only_one_of_two_valid_copies_is_committed() -> None:
    with LoneValidator() as one:

        def validate(*raws: bytes) -> Executed:
            block = one.executed(*raws).block
            return one.result(one.node.validate(block, fresh=True, certified=False))

        first = one.transaction()
        second = cosigned(one, first, 1)
        one.pool(first)
        gossip(one, "c", second)
        assert [entry.prepared.raw for entry in one.node.parts.mempool] == [first]
        with pytest.raises(InvalidBlock, match=r"block\.repeated_transaction"):
            validate(first, second)
        with pytest.raises(InvalidBlock, match=r"block\.bad_transaction"):
            validate(forged(first))

        executed = validate(second)
        assert [each.raw for each in executed.prepared] == [second]
        one.decide(executed.block)
        gossip(one, "b", first)
        assert (len(one.node.parts.mempool), one.penalties) == (0, [])
        with pytest.raises(InvalidBlock, match=r"block\.repeated_transaction"):
            validate(first)


@pytest.mark.parametrize("is_primary", [True, False])
@pytest.mark.parametrize("are_duties", [True, False])
def test_no_block_stores_what_a_restricted_sender_loses_within_it(
    is_primary: bool, are_duties: bool
) -> None:
    with LoneValidator() as one:

        def signed(member: str, *actions: Action) -> bytes:
            return one.simulation.consortium.transaction(member, one.now_ms, *actions)

        node, proposal = one.node, owned(bytes(16), administrator_id("a"))
        kept = [signed("a", ProposalOpen(proposal, OrganizationSuspend("c")))]
        kept += [signed(each, ProposalVote(proposal, "for", ())) for each in "abd"]
        lost, code = [signed("c"), signed("c")], "organization.suspended"
        if are_duties:
            one.decide(one.executed(*kept).block)
            duties = [signed("c", StorageDeclare(None)) for _ in range(12)]
            kept, lost, code = duties[:10], duties[10:], "organization.too_many_duties"
        entries = [one.pool(raw) for raw in kept + lost]
        waiter = one.simulation.loop.create_task(node.waiting.transaction(entries[-1].id, 1))
        block = one.executed(*kept).block
        if is_primary:
            block = one.result(node.build(empty_allowed=False)).block
            assert block.transactions == tuple(kept)
        for certified in (True, False):
            stuffed = Block(block.header, (*kept, *lost))
            with pytest.raises(InvalidBlock, match=r"block\.inadmissible"):
                one.result(node.validate(stuffed, fresh=False, certified=certified))
        one.send_decided(block, one.certificate(block))
        one.simulation.advance(0.02)
        assert waiter.exception().code == code
        assert len(node.parts.mempool) == 0, "the node would blame the primary for what is left"
        assert (
            node.parts.metrics.registry.get_sample_value("medlock_transaction_failures_total") == 0
        )


def test_decoding_stops_once_a_proposal_is_overweight() -> None:
    with LoneValidator() as one:
        built = one.executed(one.transaction(), one.transaction())
        malformed = one.simulation.consortium.transaction("a", one.now_ms, ErasureAttest(b""))
        block = Block(built.block.header, (*built.block.transactions, malformed))
        limit = built.prepared[0].weight
        one.node.parameters = replace(one.node.parameters, block_weight_max=limit)
        with pytest.raises(InvalidBlock, match=r"^block\.too_heavy"):
            one.result(one.node.validate(block, fresh=True, certified=False))


def test_a_proposal_that_repeats_a_transaction_is_not_decoded() -> None:
    with LoneValidator() as one:
        header = one.executed(one.transaction()).block.header
        malformed = one.simulation.consortium.transaction("a", one.now_ms, ErasureAttest(b""))
        block = Block(header, (malformed, malformed))
        with pytest.raises(InvalidBlock, match=r"^block\.repeated_transaction"):
            one.result(one.node.validate(block, fresh=True, certified=False))
