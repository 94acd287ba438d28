"""A vote releases a member from the consortium (invariant 20 of docs/ledger.md)."""

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from ledger import governance_queries, queries
from ledger.ids import organization_owner
from ledger.schema.care import ErasureAttest
from ledger.schema.consortium import OrganizationRelease, ProposalOpen
from ledger.schema.identity import OrganizationRekey
from ledger.schema.record import CategoryRotate, RecordPut
from ledger.schema.succession import HandoverAccept, HandoverOffer
from node.network.peers import peer_addresses
from tests.ledger.governance_world import (
    ADMINISTRATORS,
    admission,
    announcement,
    card_of,
    decide,
    departure,
    hand_over,
    joining,
    leave,
    reinstatement,
    suspension,
    unseat,
    vote,
)
from tests.ledger.ledger_world import (
    ENCRYPTION,
    GENERAL,
    World,
    digest,
    key,
    person,
    put,
    record_of,
)
from tests.ledger.supply.supply_world import SupplyWorld, lot, pack, quantities

STAYING = ("admin-b", "admin-r", "admin-w")
OTHER_KEY = EncryptionKey(1, b"n" * 32)


@pytest.fixture
def unseated() -> World:
    """Hospital A has no seat any more."""
    world = World()
    unseat(world, "hospital-a")
    return world


def status(world: World, name: str) -> str:
    entry = governance_queries.proposal(world.state, person(name))
    assert entry is not None
    return entry.status


def test_nothing_counts_that_is_signed_or_co_signed_for_a_former_member() -> None:
    world = World()
    world.register("anna")
    leave(world, "hospital-a")
    refused = Result("organization.former", "sender")
    assert world.submit("doctor-a", put(record_of("anna", "x"))) == refused
    assert world.submit("gateway-a", ErasureAttest(record_of("anna", "erasure"))) == refused
    assert world.submit("admin-a", announcement(world, "hospital-a")) == refused
    approved = [("admin-a", key("admin-a"))]
    assert world.submit("admin-b", suspension("p", "wholesaler"), approvals=approved) == Result(
        "organization.former", "approvals[0].principal"
    )


def test_a_former_member_is_no_peer_and_no_member_but_history_can_name_it() -> None:
    world = World()
    leave(world, "hospital-a")
    assert [
        each.member for each in peer_addresses(queries.members(world.state), "wholesaler", {})
    ] == ["hospital-b"]
    assert "hospital-a" not in [each.id for each in queries.members(world.state)]
    assert governance_queries.suspended_members(world.state) == ()
    assert queries.organizations(world.state)[0].name == "Hospital-A"


def test_no_proposal_brings_a_former_member_back_not_even_one_that_was_open(
    unseated: World,
) -> None:
    assert unseated.submit("admin-b", admission("early", "hospital-a")) == OK
    assert decide(unseated, departure("p", "hospital-a"), STAYING) == OK
    assert unseated.submit("admin-b", vote("early")).code == "organization.former"
    for propose in (reinstatement, admission, suspension, departure):
        assert unseated.submit("admin-b", propose("q", "hospital-a")) == Result(
            "organization.former", "actions[0].subject.organization"
        )


def test_former_members_do_not_count_in_votes_and_one_of_two_votes_on_its_own_departure() -> None:
    world = World()
    leave(world, "hospital-a")
    leave(world, "wholesaler")
    assert decide(world, departure("p", "regulator"), ["admin-b"]) == OK
    assert status(world, "p") == "open"
    assert world.submit("admin-r", vote("p")) == OK
    assert [each.id for each in queries.members(world.state)] == ["hospital-b"]
    assert decide(world, joining("q", card_of("clinic-c")), ["admin-b"]) == OK
    assert status(world, "q") == "enacted"


def test_the_id_of_a_former_member_is_not_admitted_again() -> None:
    world = World()
    leave(world, "hospital-a")
    assert (
        world.submit("admin-b", joining("p", card_of("hospital-a"))).code == "organization.exists"
    )


def test_a_validator_is_not_released() -> None:
    assert World().submit("admin-b", departure("p", "hospital-a")) == Result(
        "organization.has_seat", "actions[0].subject.organization"
    )


def test_a_member_with_goods_in_hand_or_under_way_is_not_released() -> None:
    chain, amount = SupplyWorld(), quantities((lot("bulk"), 5, 0, "KGM"))
    unseat(chain, "maker")
    unseat(chain, "hospital")

    def refusal(member: str) -> str:
        name = f"p {chain.height}"
        return chain.submit("maker-admin", departure(name, member)).code

    assert chain.commission("maker", pack("1"), pack("2"), quantities=amount).ok
    assert refusal("maker") == "organization.has_goods"
    assert chain.ship("maker", "hospital", pack("1"), pack("2")).ok
    assert refusal("maker") == "organization.has_goods"
    assert chain.ship("maker", "hospital", quantities=amount).ok
    assert refusal("maker") == refusal("hospital") == "organization.has_shipments"
    assert chain.receive("hospital", pack("1"), pack("2"), quantities=amount).ok
    assert (refusal("maker"), refusal("hospital")) == ("ok", "organization.has_goods")
    assert chain.dispense("hospital", pack("1"), quantities=amount).ok
    assert refusal("hospital") == "organization.has_goods"
    assert chain.dispense("hospital", pack("2")).ok
    assert refusal("hospital") == "ok"


@pytest.mark.parametrize(
    ("successor", "loss", "code"),
    [
        (None, "", "organization.unclear_succession"),
        ("hospital-b", "all", "organization.unclear_succession"),
        (None, "nothing\u202e", "text.unclear"),
    ],
)
def test_a_proposal_has_either_a_successor_or_a_readable_loss(
    successor: str | None, loss: str, code: str
) -> None:
    proposal = ProposalOpen(person("p"), OrganizationRelease("regulator", successor, loss))
    with pytest.raises(InvalidMessage) as refusal:
        World().prepared("admin-b", proposal)
    assert (refusal.value.code, refusal.value.field) == (code, "actions[0].subject.loss")


def test_a_successor_is_another_member_in_good_standing_that_can_do_the_work(
    unseated: World,
) -> None:
    def refusal(successor: str) -> str:
        return unseated.submit("admin-r", departure("q", "hospital-a", successor)).code

    assert refusal("nobody") == "organization.unknown"
    assert refusal("hospital-a") == refusal("wholesaler") == "successor.unsuitable"
    assert unseated.submit("admin-r", departure("p", "hospital-a", "hospital-b")) == OK
    unseated.suspend(organization_owner("hospital-b"))
    assert unseated.submit("admin-r", vote("p")).code == "successor.suspended"
    leave(unseated, "hospital-b")
    assert refusal("hospital-b") == "organization.former"


def test_the_deciding_vote_needs_the_present_keys_handed_over_and_accepted(unseated: World) -> None:
    world, sealed = unseated, digest("keys")
    offer, accept = (
        HandoverOffer(person("p"), ENCRYPTION, sealed),
        HandoverAccept(person("p"), sealed),
    )
    assert decide(world, departure("p", "hospital-a", "hospital-b"), STAYING).code == (
        "handover.missing"
    )
    assert world.submit("gateway-b", accept).code == "handover.missing"
    for sender in ("gateway-b", "doctor-a"):
        assert world.submit(sender, offer).code == "handover.not_party"
    assert world.submit("gateway-a", offer) == OK
    assert world.submit("admin-w", vote("p")).code == "handover.not_accepted"
    assert world.submit("gateway-a", accept).code == "handover.not_party"
    assert world.submit("gateway-b", HandoverAccept(person("p"), digest("other"))).code == (
        "handover.missing"
    )
    assert world.submit("gateway-b", accept) == OK
    assert world.submit("admin-a", OrganizationRekey(OTHER_KEY, 0)) == OK
    assert world.submit("admin-w", vote("p")).code == "handover.missing"
    assert world.submit("gateway-a", offer).code == "handover.other_key"
    assert world.submit("gateway-a", HandoverOffer(person("p"), OTHER_KEY, sealed)) == OK
    assert world.submit("admin-w", vote("p")).code == "handover.not_accepted"
    assert world.submit("gateway-b", accept) == OK
    assert world.submit("admin-w", vote("p")) == OK
    assert queries.predecessors(world.state, "hospital-b") == ("hospital-a",)
    assert world.submit("gateway-b", accept).code == "proposal.ended"


def test_a_suspended_member_can_still_hand_its_keys_over(unseated: World) -> None:
    unseated.suspend(organization_owner("hospital-a"))
    leave(unseated, "hospital-a", "hospital-b")
    assert queries.predecessors(unseated.state, "hospital-b") == ("hospital-a",)


def test_nobody_becomes_a_successor_against_their_will(unseated: World) -> None:
    world = unseated
    assert (
        decide(world, joining("join", card_of("clinic-c")), list(ADMINISTRATORS.values())[:3]) == OK
    )
    assert world.submit("admin-r", departure("p", "hospital-a", "clinic-c")) == OK
    hand_over(world, person("p"), "hospital-a", "clinic-c")
    codes = [world.submit(each, vote("p")).code for each in STAYING]
    assert codes == ["ok", "ok", "successor.not_agreed"]
    assert world.submit("clinic-c admin", vote("p", "against")) == OK
    assert status(world, "p") == "declined"


def test_nothing_is_written_under_a_key_that_a_former_member_may_have() -> None:
    world = World()
    world.register("anna", "doctor-b")
    leave(world, "hospital-a")

    def write(name: str, epoch: int) -> str:
        record = RecordPut(record_of("anna", name), GENERAL, epoch, digest(name), digest("c"))
        return world.submit("doctor-b", record).code

    assert write("old", 0) == "category.epoch_not_current"
    assert world.submit("doctor-b", CategoryRotate(person("anna"), GENERAL, 1, digest("s"))) == OK
    assert write("new", 1) == "ok"
    # That epoch may have been sealed before the vote.
    world.pass_time(world.parameters.validity_ms_max)
    assert write("later", 1) == "category.epoch_not_current"
