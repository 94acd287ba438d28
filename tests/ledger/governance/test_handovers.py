"""Handing a departing member's keys to its successor (invariant 20 of docs/internals/ledger.md)."""

import pytest

from chain.block import OK, Result
from chain.keys import EncryptionKey
from ledger import queries
from ledger.governance import queries as governance_queries
from ledger.governance.voting import PROPOSAL_MS
from ledger.identity.rekeying import INTERVAL_MS_MIN
from ledger.schema.consortium import OrganizationRemove, ProposalOpen
from ledger.schema.identity import OrganizationRekey
from ledger.schema.succession import HandoverAccept, HandoverOffer, KeyRange
from tests.ledger.governance_harness import (
    agree,
    decide,
    departure,
    leave,
    reinstatement,
    remove_validator,
    suspension,
    vote,
)
from tests.ledger.harness import ENCRYPTION, Harness, digest, person
from tests.support.encryption import hybrid_key

A, B, STAYING = "hospital-a", "hospital-b", ("admin-b", "admin-r", "admin-w")
SEALED = digest("keys")
ACCEPT = HandoverAccept(person("p"), SEALED)


@pytest.fixture(autouse=True)
def observer(harness: Harness) -> None:
    remove_validator(harness, A)


def numbered(number: int) -> EncryptionKey:
    return ENCRYPTION if number == 1 else hybrid_key(f"key {number}".encode().ljust(32))


def rekey(harness: Harness, *numbers: int) -> None:
    for number in numbers:
        harness.pass_time(INTERVAL_MS_MIN)
        assert harness.submit("admin-a", OrganizationRekey(numbered(number), 0)) == OK


def offer(*numbers: int) -> HandoverOffer:
    return HandoverOffer(person("p"), tuple(numbered(each).hash for each in numbers), SEALED)


def removal(*lost: tuple[int, int]) -> ProposalOpen:
    ranges = tuple(KeyRange(*each) for each in lost)
    return ProposalOpen(person("p"), OrganizationRemove(A, B, "some" if lost else "", ranges))


def status(harness: Harness) -> str:
    entry = governance_queries.proposal(harness.state, person("p"))
    assert entry is not None
    return entry.status


@pytest.mark.guarantee("G25")
def test_keys_are_handed_over_only_after_the_vote(harness: Harness) -> None:
    assert decide(harness, removal(), STAYING[:-1]) == OK
    assert harness.submit("gateway-a", offer(1)).code == "handover.not_approved"
    assert harness.submit("gateway-b", ACCEPT).code == "handover.not_approved"
    assert harness.submit(STAYING[-1], vote("p")) == OK
    assert (status(harness), queries.former_members(harness.state)) == ("approved", ())
    assert harness.submit("gateway-b", ACCEPT).code == "handover.missing"
    assert harness.bars(offer(1), "doctor-a")
    assert harness.submit("gateway-b", offer(1)).code == "handover.not_party"
    assert harness.submit("gateway-a", offer(1)) == OK
    assert harness.submit("gateway-a", ACCEPT).code == "handover.not_party"
    other = HandoverAccept(person("p"), digest("other"))
    assert harness.submit("gateway-b", other).code == "handover.missing"
    assert harness.submit("gateway-b", ACCEPT) == OK
    assert (status(harness), queries.predecessors(harness.state, B)) == ("enacted", (A,))
    assert not harness.submit("gateway-b", ACCEPT).ok


def test_declined_removal_accepts_no_keys(harness: Harness) -> None:
    assert harness.submit("admin-r", removal(), vote("p", "against")) == OK
    assert harness.submit("gateway-a", offer(1)).code == "handover.not_approved"


@pytest.mark.guarantee("G25")
@pytest.mark.parametrize(
    ("lost", "offered", "is_complete"),
    [
        ((), (3,), False),
        ((), (1, 2), False),
        ((), (1, 3, 3), False),
        ((), (1, 3, 9), False),
        ((), (3, 9, 1, 2), True),
        (((1, 1),), (1, 3), False),
        (((1, 1),), (2, 3), True),
        (((1, 1),), (1, 2, 3), True),
        (((3, 3), (1, 1)), (2,), True),
        (((1, 2), (1, 1)), (), False),
        (((1, 3),), (), True),
    ],
    ids=str,
)
def test_handover_needs_every_key_that_is_not_declared_lost(
    harness: Harness, lost: tuple[tuple[int, int], ...], offered: tuple[int, ...], is_complete: bool
) -> None:
    rekey(harness, 2, 3)
    assert decide(harness, removal(*lost), STAYING) == OK
    before, result = dict(harness.state.entries), harness.submit("gateway-a", offer(*offered))
    assert result == (OK if is_complete else Result("handover.incomplete", "actions[0].keys"))
    assert (harness.state.entries != before) == is_complete


@pytest.mark.parametrize("lost", [(0, 1), (2, 1), (1, 3)], ids=str)
def test_only_existing_keys_can_be_declared_lost(harness: Harness, lost: tuple[int, int]) -> None:
    rekey(harness, 2)
    assert harness.submit("admin-b", removal(lost)) == Result(
        "handover.unknown_key", "actions[0].subject.lost_keys[0]"
    )


def test_member_with_more_keys_than_a_wallet_stores_can_leave(harness: Harness) -> None:
    rekey(harness, *range(2, 201))
    assert decide(harness, removal((2, 137)), STAYING) == OK
    assert harness.submit("gateway-a", offer(1, *range(138, 201))) == OK
    assert harness.submit("gateway-b", ACCEPT) == OK


def test_new_key_after_the_offer_needs_a_new_offer(harness: Harness) -> None:
    assert decide(harness, removal(), STAYING) == OK
    assert harness.submit("gateway-a", offer(1)) == OK
    rekey(harness, 2)
    assert harness.submit("gateway-b", ACCEPT).code == "handover.incomplete"
    assert harness.submit("gateway-a", offer(1, 2)) == OK
    assert harness.submit("gateway-b", ACCEPT) == OK


def test_successor_that_was_suspended_or_left_after_the_vote_gets_no_keys(harness: Harness) -> None:
    assert decide(harness, removal(), STAYING) == OK
    agree(harness, suspension("out", B), B)
    assert harness.submit("gateway-a", offer(1)).code == "successor.suspended"
    agree(harness, reinstatement("back", B), B)
    assert harness.submit("gateway-a", offer(1)).code == "successor.not_agreed"
    leave(harness, B)
    assert harness.submit("gateway-a", offer(1)).code == "organization.former"


@pytest.mark.parametrize("expired", [False, True])
def test_removal_with_a_loss_passes_if_no_handover_arrives(harness: Harness, expired: bool) -> None:
    period_ms = PROPOSAL_MS
    assert decide(harness, removal(), STAYING[:-1]) == OK
    harness.pass_time(period_ms - 10_000)
    assert harness.submit(STAYING[-1], vote("p")) == OK
    harness.pass_time(period_ms - 10_000)
    assert harness.submit("gateway-a", offer(1)) == OK, "a late vote leaves time for the handover"
    if expired:
        harness.pass_time(10_000)
        for sender, action in (("gateway-a", offer(1)), ("gateway-b", ACCEPT)):
            assert harness.submit(sender, action).code == "proposal.ended"
    assert decide(harness, departure("q", A), STAYING) == OK
    assert queries.predecessors(harness.state, None) == (A,)
    assert harness.submit("gateway-b", ACCEPT).code == "proposal.overtaken"


def test_handover_cannot_leave_one_member_that_can_never_pass_a_vote(harness: Harness) -> None:
    leave(harness, "regulator")
    assert decide(harness, removal(), ("admin-b", "admin-w")) == OK
    assert harness.submit("gateway-a", offer(1)) == OK
    agree(harness, suspension("out", "wholesaler"), "wholesaler")
    assert harness.submit("gateway-b", ACCEPT).code == "proposal.too_few_voters"
    agree(harness, reinstatement("back", "wholesaler"), "wholesaler")
    assert harness.submit("gateway-b", ACCEPT) == OK
