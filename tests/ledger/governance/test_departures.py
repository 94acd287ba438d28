"""Removing a member from the consortium by vote (invariant 20 of docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.errors import InvalidMessage
from ledger import queries
from ledger.access import patient_queries, task_queries
from ledger.access.care_relationships import may_know_of
from ledger.governance import queries as governance_queries
from ledger.ids import organization_owner
from ledger.schema.care import (
    EmergencyClose,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    HoldLift,
)
from ledger.schema.consent import AccessDispute, AccessResolve
from ledger.schema.consortium import OrganizationRemove, ProposalOpen
from ledger.schema.goods import EventContent, ProductShare
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.identity_change import (
    IdentityCancel,
    IdentityComplete,
)
from ledger.schema.record import CategoryRotate, RecordPut
from ledger.schema.succession import KeyInherited, KeyRange
from ledger.supply import lookups
from node.network.peers import peer_addresses
from tests.ledger.consent_harness import (
    ANNA,
    access,
    consent_of,
    decision,
    emergency,
    erasure,
    everything,
    grant,
    hold,
    key_grant,
    logged,
    revoke,
)
from tests.ledger.governance_harness import (
    ADMINISTRATORS,
    admission,
    agree,
    announcement,
    card_of,
    decide,
    departure,
    joining,
    leave,
    reinstatement,
    remove_validator,
    suspension,
    vote,
)
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    join_proposal,
    key,
    merger,
    person,
    put,
    record_of,
    recovery,
    registration,
    separation,
)
from tests.ledger.supply.harness import RIVALS, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import (
    closing,
    quarantine,
    quarantine_lift,
    recall,
    sold_to,
    verification_request,
    verification_response,
)

STAYING = ("admin-b", "admin-r", "admin-w")


@pytest.fixture
def without_validator() -> Harness:
    """Sets up a consortium in which hospital A is no longer a validator."""
    harness = Harness()
    remove_validator(harness, "hospital-a")
    return harness


def status(harness: Harness, name: str) -> str:
    entry = governance_queries.proposal(harness.state, person(name))
    assert entry is not None
    return entry.status


@pytest.mark.guarantee("L5")
def test_rejects_signatures_and_cosignatures_of_a_former_member() -> None:
    harness = Harness()
    harness.register("anna")
    leave(harness, "hospital-a")
    refused = Result("organization.former", "sender")
    assert harness.submit("gateway-a", put(record_of("anna", "x"))) == refused
    assert harness.submit("gateway-a", ErasureAttest(record_of("anna", "erasure"))) == refused
    assert harness.submit("admin-a", announcement(harness, "hospital-a")) == refused
    approved = [("admin-a", key("admin-a"))]
    assert harness.submit("admin-b", suspension("p", "wholesaler"), approvals=approved) == Result(
        "organization.former", "approvals[0].principal"
    )


def test_former_member_remains_only_in_history() -> None:
    harness = Harness()
    leave(harness, "hospital-a")
    assert [
        each.member for each in peer_addresses(queries.members(harness.state), "wholesaler", {})
    ] == ["hospital-b"]
    assert "hospital-a" not in [each.id for each in queries.members(harness.state)]
    assert governance_queries.suspended_members(harness.state) == ()
    assert queries.organizations(harness.state)[0].name == "Hospital-A"


def test_no_proposal_restores_a_former_member(
    without_validator: Harness,
) -> None:
    assert without_validator.submit("admin-b", admission("early", "hospital-a")) == OK
    assert decide(without_validator, departure("p", "hospital-a"), STAYING) == OK
    assert without_validator.submit("admin-b", vote("early")).code == "proposal.overtaken"
    for propose in (reinstatement, admission, suspension, departure):
        assert without_validator.submit("admin-b", propose("q", "hospital-a")) == Result(
            "organization.former", "actions[0].subject.organization"
        )


def test_votes_exclude_former_members_and_last_two_both_vote() -> None:
    harness = Harness()
    leave(harness, "hospital-a")
    leave(harness, "wholesaler")
    assert decide(harness, departure("p", "regulator"), ["admin-b"]) == OK
    assert status(harness, "p") == "open"
    assert harness.submit("admin-r", vote("p")) == OK
    assert [each.id for each in queries.members(harness.state)] == ["hospital-b"]
    assert decide(harness, joining("q", card_of("clinic-c")), ["admin-b"]) == OK
    assert status(harness, "q") == "enacted"


def test_removal_cannot_leave_a_consortium_without_a_voting_majority(harness: Harness) -> None:
    leave(harness, "regulator")
    remove_validator(harness, "hospital-b")
    agree(harness, suspension("out", "wholesaler"), "wholesaler")
    # Hospital A alone could neither reinstate nor remove the wholesaler.
    assert harness.submit("admin-a", departure("b", "hospital-b")).code == "proposal.too_few_voters"


def test_former_members_id_cannot_be_readmitted() -> None:
    harness = Harness()
    leave(harness, "hospital-a")
    assert (
        harness.submit("admin-b", joining("p", card_of("hospital-a"))).code == "organization.exists"
    )


def test_validator_cannot_be_removed_from_the_consortium() -> None:
    assert Harness().submit("admin-b", departure("p", "hospital-a")) == Result(
        "organization.is_validator", "actions[0].subject.organization"
    )


def test_suspended_member_is_removed_despite_its_stock_and_shipments() -> None:
    chain = SupplyHarness()
    assert chain.commission("manufacturer", *map(pack, "123")).ok
    assert chain.ship("manufacturer", "wholesaler", *map(pack, "123")).ok
    assert chain.receive("wholesaler", pack("1"), pack("2")).ok
    assert chain.ship("wholesaler", "hospital", pack("1")).ok
    agree(chain, suspension("out", "wholesaler"), "wholesaler")
    leave(chain, "wholesaler")

    assert chain.entry().organization == "wholesaler"
    for member in ("hospital", "manufacturer"):
        rotated = CategoryRotate(organization_owner(member), GENERAL, 1, digest("seals"))
        assert chain.submit(f"{member}-service", rotated) == OK
    content = EventContent(GENERAL, 1, digest("document"), digest("commitment"))
    assert chain.receive("hospital", pack("1"), content=content) == OK
    assert chain.observe("manufacturer", "void_shipping", pack("3"), content=content) == OK
    assert chain.submit("manufacturer-admin", recall(lot())) == OK


@pytest.mark.parametrize(
    ("successor", "loss", "lost_keys", "code"),
    [
        (None, "", (), "organization.unclear_succession"),
        ("hospital-b", "all", (), "organization.unclear_succession"),
        ("hospital-b", "", (KeyRange(1, 1),), "organization.unclear_succession"),
        (None, "all", (KeyRange(1, 1),), "organization.unclear_succession"),
        (None, "nothing\u202e", (), "text.unclear"),
    ],
)
def test_removal_needs_a_successor_or_a_readable_loss(
    successor: str | None, loss: str, lost_keys: tuple[KeyRange, ...], code: str
) -> None:
    proposal = ProposalOpen(
        person("p"), OrganizationRemove("regulator", successor, loss, lost_keys)
    )
    with pytest.raises(InvalidMessage) as rejection:
        Harness().prepared("admin-b", proposal)
    assert (rejection.value.code, rejection.value.field) == (code, "actions[0].subject.loss")


def test_successor_must_be_a_suitable_active_member(
    without_validator: Harness,
) -> None:
    def rejection(successor: str) -> str:
        return without_validator.submit("admin-r", departure("q", "hospital-a", successor)).code

    assert rejection("nobody") == "organization.unknown"
    assert rejection("hospital-a") == rejection("wholesaler") == "successor.unsuitable"
    assert without_validator.submit("admin-r", departure("p", "hospital-a", "hospital-b")) == OK
    without_validator.suspend(organization_owner("hospital-b"))
    assert without_validator.submit("admin-r", vote("p")).code == "successor.suspended"
    leave(without_validator, "hospital-b")
    assert rejection("hospital-b") == "organization.former"


def test_suspended_member_can_hand_over_its_keys(without_validator: Harness) -> None:
    without_validator.suspend(organization_owner("hospital-a"))
    leave(without_validator, "hospital-a", "hospital-b")
    assert queries.predecessors(without_validator.state, "hospital-b") == ("hospital-a",)


def test_successor_must_agree(without_validator: Harness) -> None:
    harness = without_validator
    assert (
        decide(harness, joining("join", card_of("clinic-c")), list(ADMINISTRATORS.values())[:3])
        == OK
    )
    assert harness.submit("admin-r", departure("p", "hospital-a", "clinic-c")) == OK
    codes = [harness.submit(each, vote("p")).code for each in STAYING]
    assert codes == ["ok", "ok", "successor.not_agreed"]
    assert harness.submit("clinic-c admin", vote("p", "against")) == OK
    assert status(harness, "p") == "declined"


@pytest.mark.guarantee("L5", "P10")
def test_departure_ends_epochs_the_former_member_could_open() -> None:
    harness = Harness()
    harness.register("anna", "gateway-b")
    leave(harness, "hospital-a")

    def write(name: str, epoch: int) -> str:
        record = RecordPut(record_of("anna", name), GENERAL, epoch, digest(name), digest("c"))
        return harness.submit("gateway-b", record).code

    assert write("old", 0) == "category.epoch_not_current"
    assert (
        harness.submit("gateway-b", CategoryRotate(person("anna"), GENERAL, 1, digest("s"))) == OK
    )
    assert write("new", 1) == "ok"
    # This epoch may have been sealed before the vote.
    harness.pass_time(harness.parameters.validity_ms_max)
    assert write("later", 1) == "category.epoch_not_current"


# A former member's patients.

X_RAY, CONSENT = record_of("anna", "x-ray"), consent_of("anna", "hospital-b")


@pytest.fixture
def cared_for() -> Harness:
    """Sets up Anna's record at hospital A, and a clinic with a privacy officer."""
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(X_RAY)) == OK
    agree(harness, joining("join", card_of("clinic-c")), "clinic-c")
    officer = PrincipalEnroll(person("auditor-c"), "auditor", key("auditor-c").public, ENCRYPTION)
    assert harness.submit("clinic-c admin", officer) == OK
    return harness


def test_only_the_last_successor_grants_keys_for_logged_accesses(
    cared_for: Harness,
) -> None:
    harness, read = cared_for, access("read", X_RAY, cited=CONSENT)
    leave(harness, "hospital-a", "hospital-b")
    assert not decision(harness, "doctor-b", X_RAY).permit, "a successor is not the author"
    assert harness.submit("anna", grant(CONSENT)) == OK
    assert harness.submit("doctor-b", read) == OK
    given = KeyInherited("hospital-a", key_grant(logged(harness, read)))
    assert harness.bars(given, "anna")
    assert harness.submit("clinic-c service", given).code == "successor.other"
    unlogged = KeyInherited("hospital-a", key_grant(logged(harness, access("other", X_RAY))))
    assert harness.submit("gateway-b", unlogged) == Result(
        "access.unknown", "actions[0].action.access"
    )
    assert harness.submit("gateway-b", given) == OK
    leave(harness, "hospital-b", "clinic-c")
    assert harness.submit("clinic-c service", given).code == "access.basis_not_active"


def test_patients_stay_active_but_cannot_permit_a_former_member(cared_for: Harness) -> None:
    harness = cared_for
    assert harness.submit("anna", grant(CONSENT)) == OK
    leave(harness, "hospital-a")
    leave(harness, "hospital-b")
    assert not decision(harness, "doctor-b", X_RAY).permit
    for grantee in ("hospital-b", "doctor-b"):
        assert harness.submit("anna", grant(consent_of("anna", grantee, "again"))) == Result(
            "organization.former", "actions[0].consent"
        )
    assert harness.submit("anna", revoke(CONSENT)) == OK
    assert decision(harness, "anna", X_RAY).permit


@pytest.mark.parametrize(
    ("successor", "controllers"), [("clinic-c", ["clinic-c"]), (None, ["hospital-b", "clinic-c"])]
)
def test_erasures_and_holds_pass_to_successor_or_treating_members(
    cared_for: Harness, successor: str | None, controllers: list[str]
) -> None:
    harness, asked = cared_for, erasure(record=X_RAY)
    assert harness.submit("anna", asked) == OK
    assert harness.submit("admin-a", hold()) == OK
    leave(harness, "hospital-a", successor)
    others = ("hospital-b", "clinic-c", "wholesaler")
    for listing in (task_queries.erasures_open, task_queries.holds_open):
        assert [each for each in others if listing(harness.state, each, 9)] == controllers
    assert may_know_of(harness.state, person("auditor-c"), ANNA, harness.timestamp_ms)
    for action in (HoldLift(hold().hold), ErasureApprove(asked.erasure)):
        assert not harness.submit("admin-b" if successor else "admin-w", action).ok
        assert harness.submit("auditor-c", action) == OK
    assert task_queries.erasures_open(harness.state, "clinic-c", 9) == ()
    assert task_queries.holds_open(harness.state, "clinic-c", 9) == ()


@pytest.mark.parametrize("successor", ["clinic-c", "hospital-b", None])
def test_open_cases_pass_to_an_independent_reviewer(
    cared_for: Harness, successor: str | None
) -> None:
    harness, read, opened = cared_for, access("read", X_RAY, cited=CONSENT), emergency("crash")
    assert harness.submit("anna", grant(CONSENT)) == OK
    assert harness.submit("doctor-b", read) == OK
    disputed = logged(harness, read)
    assert harness.submit("anna", AccessDispute(disputed, None)) == OK
    assert harness.submit("doctor-b", opened) == OK
    assert harness.submit("doctor-b", EmergencyClose(opened.emergency)) == OK
    leave(harness, "hospital-a", successor)
    others = ("hospital-b", "clinic-c", "regulator", "wholesaler")
    judges = ["clinic-c"] if successor == "clinic-c" else ["clinic-c", "regulator"]
    for listing in (task_queries.reviews_due, task_queries.disputes_open):
        assert [each for each in others if listing(harness.state, each, 9)] == judges
    assert may_know_of(harness.state, person("auditor-c"), ANNA, harness.timestamp_ms)
    for action in (
        EmergencyReview(opened.emergency, "justified", None),
        AccessResolve(disputed, "justified", None),
    ):
        assert not harness.submit("auditor-b", action).ok
        assert harness.submit("auditor-c", action) == OK
    assert task_queries.reviews_due(harness.state, "clinic-c", 9) == ()
    assert task_queries.disputes_open(harness.state, "clinic-c", 9) == ()


def test_successor_handles_recoveries_and_merges(
    cared_for: Harness,
) -> None:
    harness, earlier = cared_for, recovery("anna", "phone")

    def pending() -> int:
        harness.pass_time(harness.parameters.recovery_wait_ms)
        return len(task_queries.identity_changes_open(harness.state, "hospital-b", 9))

    assert harness.give_keys("doctor-a", earlier, "phone") == OK
    leave(harness, "hospital-a", "hospital-b")
    assert pending() == 1
    assert harness.submit("gateway-b", IdentityCancel(earlier.change)) == OK
    foreign, own = (recovery("anna", "phone", each) for each in ("clinic-c admin", "doctor-b"))
    assert harness.give_keys("clinic-c admin", foreign, "phone").code == "identity.not_hospital"
    assert harness.give_keys("doctor-b", own, "phone") == OK
    assert pending() == 1
    assert harness.submit("gateway-b", IdentityComplete(own.change)) == OK
    assert pending() == 0
    harness.register("anna again", "gateway-b")
    assert harness.approved("doctor-b", merger("anna", "anna again", "doctor-b")) == OK


def test_data_controller_undoes_the_join_of_a_hospital_that_has_left(harness: Harness) -> None:
    harness.register("anna", "gateway-b")
    assert harness.submit("anna", grant(consent_of("anna", "hospital-a"))) == OK
    assert harness.submit("gateway-a", registration("guest")) == OK
    assert harness.approved("gateway-a", join_proposal("guest", "anna", "doctor-a"), "anna") == OK
    leave(harness, "hospital-a")
    for sender, code in (("admin-w", "identity.not_hospital"), ("doctor-b", "ok")):
        assert decision(harness, "anna", everything("guest")).permit
        assert harness.approved(sender, separation("anna", "guest", actor=sender)).code == code
    assert not decision(harness, "anna", everything("guest")).permit


def test_erasure_needs_no_attestation_from_former_or_later_members(
    cared_for: Harness,
) -> None:
    harness, asked = cared_for, erasure(record=X_RAY)
    assert harness.submit("anna", asked) == OK
    assert harness.submit("admin-a", ErasureApprove(asked.erasure)) == OK
    assert harness.submit("gateway-a", ErasureAttest(asked.erasure)) == OK
    agree(harness, joining("later", card_of("clinic-d")), "clinic-d")
    leave(harness, "hospital-a")
    leave(harness, "wholesaler")
    listed = patient_queries.attestations(harness.state, asked.erasure)
    assert [(name, statement is not None) for name, statement in listed] == [
        ("clinic-c", False),
        ("hospital-a", True),
        ("hospital-b", False),
    ]


# A former member's goods.


@pytest.fixture
def sold() -> SupplyHarness:
    """Sets up a hospital that has the manufacturer's only pack and has requested its
    verification."""
    chain = SupplyHarness()
    assert chain.commission("manufacturer", pack("1")).ok
    sold_to(chain, "hospital", pack("1"))
    assert chain.submit("hospital-nurse", verification_request(pack("1"))) == OK
    return chain


def test_rejects_shipments_and_requests_to_a_former_member(sold: SupplyHarness) -> None:
    leave(sold, "manufacturer")
    rotated = CategoryRotate(organization_owner("hospital"), GENERAL, 1, digest("seals"))
    assert sold.submit("hospital-service", rotated) == OK
    back = sold.event("object", "OBSERVE", "shipping", [pack("1")], receiver="manufacturer")
    for sender, action in (
        ("hospital-service", replace(back, content=replace(back.content, epoch=1))),
        ("hospital-nurse", verification_request(pack("1"), "again")),
        ("rival-service", ProductShare(RIVALS, "manufacturer", digest("sealed"))),
    ):
        assert sold.submit(sender, action).code == "organization.former"
    assert sold.submit("regulator-admin", recall(lot())) == OK


def test_successor_is_responsible_for_a_manufacturers_products(sold: SupplyHarness) -> None:
    assert sold.submit("manufacturer-admin", recall(lot()), quarantine(pack("1"))) == OK
    assert sold.submit("hospital-nurse", verification_request(pack("9", RIVALS), "own")) == OK
    leave(sold, "manufacturer", "rival")
    assert person("question") in dict(lookups.open_verifications(sold.state, "manufacturer"))
    for action in (
        verification_response("genuine"),
        closing(lift=True),
        quarantine_lift(pack("1"), "manufacturer"),
        recall(lot(), name="again"),
    ):
        assert not sold.submit("wholesaler-admin", action).ok
        assert sold.submit("rival-admin", action) == OK
    assert not list(lookups.open_verifications(sold.state, "manufacturer"))
    assert list(dict(lookups.open_verifications(sold.state, "rival"))) == [person("own")]


def test_regulator_verifies_the_product_of_a_manufacturer_without_a_successor(
    sold: SupplyHarness,
) -> None:
    leave(sold, "manufacturer")
    assert sold.submit("regulator-admin", verification_request(pack("1"), "again")) == OK
    assert sold.submit("regulator-admin", verification_response("genuine", "again")) == OK


def test_recall_awaits_a_former_members_response(sold: SupplyHarness) -> None:
    assert sold.dispense("hospital", pack("1")).ok
    leave(sold, "hospital")
    assert sold.submit("manufacturer-admin", recall(lot())) == OK
    assert ("hospital", None) in lookups.acknowledgments(sold.state, person("recall"))


def test_former_regulators_hold_passes_to_the_patients_hospital() -> None:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("admin-r", hold()) == OK
    leave(harness, "regulator")
    assert harness.submit("admin-b", HoldLift(hold().hold)).code == "hold.not_permitted"
    assert harness.submit("admin-a", HoldLift(hold().hold)) == OK
