"""Transactions that can never succeed cost little, and no block stores those of barred senders."""

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.transaction import SIGNED, Approval
from ledger.actions import Action
from ledger.schema.care import ErasureAttest
from ledger.schema.consortium import OrganizationSuspend, ProposalOpen, ProposalVote
from node.blocks.admission import Offered
from p2p.wire import TransactionBatch, TransactionItem
from simulator.consortium import enroll_action
from tests.node.lone_validator import LoneValidator


def gossip(one: LoneValidator, peer: str, *raws: bytes) -> None:
    one.node.gossip.offered(peer, TransactionBatch(tuple(TransactionItem(it, ()) for it in raws)))
    one.simulation.advance(0.02)


def forged(raw: bytes) -> bytes:
    """Adds a co-signature that the sender has not signed, which leaves the ID as it is."""
    signed = SIGNED.decode(raw)
    approval = Approval(bytes(16), enroll_action(bytes(16)).signing_key, signed.signature)
    return SIGNED.encode(replace(signed, approvals=(approval,)))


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
