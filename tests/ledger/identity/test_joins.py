"""Joining a hospital's patient to their record at another (invariant 17 of
docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from ledger.identity import persons
from ledger.identity.changes import DECISION_MS_MAX
from ledger.identity.links import person_of
from ledger.schema.identity_change import IdentityApprove, IdentityCancel, IdentityComplete
from ledger.schema.person import JOINED_IDS_MAX, LINKS_MAX, PERSON_IDS_MAX, RecordMove
from ledger.state import DecodedState, Overlay
from tests.ledger.consent_harness import (
    HOSPITAL_A,
    HOSPITAL_B,
    IMAGING,
    consent_of,
    decision,
    everything,
    grant,
    hold,
    revoke,
)
from tests.ledger.harness import (
    GENERAL,
    Harness,
    first_keys,
    join_proposal,
    merger,
    opening,
    person,
    put,
    record_of,
    recovery,
    registration,
    separation,
)

OK = "ok"
PERMISSION = consent_of("anna", "hospital-b")
JOIN = join_proposal("guest", "anna")
UNDO = separation("anna", "guest", actor="doctor-b")
OLD, NEW = record_of("guest", "x-ray"), record_of("anna", "x-ray")


@pytest.fixture
def harness() -> Harness:
    """Anna has keys from hospital A and permits hospital B, which has registered her as a guest."""
    harness = Harness()
    assert harness.register("anna").ok
    assert harness.submit("anna", grant(PERMISSION)).ok
    written = (registration("guest"), put(OLD, "old"), opening(person("anna")), put(NEW, "new"))
    assert harness.submit("gateway-b", *written).ok
    return harness


def reaches(harness: Harness, patient: str = "guest", author: bytes = HOSPITAL_B) -> bool:
    return decision(harness, "anna", everything(patient, author=author)).permit


def recover(harness: Harness) -> None:
    """Recovers Anna's keys at once: she keeps her signing key, and so agrees."""
    assert harness.give_keys("doctor-a", recovery("anna", "anna"), "anna").ok


def test_join_needs_approval_and_the_signatures_of_both_cards(harness: Harness) -> None:
    assert harness.register("bert", "gateway-b").ok
    join = join_proposal("bert", "anna")
    assert harness.bars(join, "doctor-b", "admin-b")  # They would skip the gateway's comparison.
    for sender, step in (
        ("gateway-b", join),
        ("auditor-b", IdentityApprove(join.change, person("auditor-b"))),
        ("anna", IdentityComplete(join.change)),
        ("bert", IdentityComplete(join.change)),
    ):
        harness.pass_time(harness.parameters.recovery_wait_ms)
        assert not harness.submit("gateway-b", IdentityComplete(join.change)).ok
        assert not reaches(harness, "bert")
        assert harness.submit(sender, step).code == OK
    assert reaches(harness, "bert", HOSPITAL_A)


def test_unsigned_join_expires(harness: Harness) -> None:
    assert harness.approved("gateway-b", JOIN).ok
    harness.pass_time(DECISION_MS_MAX)
    assert harness.submit("gateway-b", IdentityComplete(JOIN.change)).code == "identity.expired"
    assert harness.submit("gateway-b", IdentityCancel(JOIN.change)).ok


def test_other_authors_records_wait_and_nothing_moves(harness: Harness) -> None:
    assert harness.submit("admin-b", hold(patient="guest")).ok
    assert harness.approved("gateway-b", JOIN, "anna").ok
    assert (reaches(harness), reaches(harness, author=HOSPITAL_A)) == (True, False)
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert reaches(harness, author=HOSPITAL_A)
    for change in (JOIN.change, first_keys("anna").change):
        move = RecordMove(change, bytes(40), OLD, 1, NEW)
        assert harness.submit("gateway-b", move).code == "record.not_separated"


@pytest.mark.parametrize(("denier", "permitter"), [("anna", "bert"), ("bert", "anna")])
def test_denial_by_either_card_wins(harness: Harness, denier: str, permitter: str) -> None:
    assert harness.register("bert", "gateway-b").ok
    assert harness.approved("gateway-b", join_proposal("bert", "anna"), "anna", "bert").ok
    target = everything("bert", author=HOSPITAL_B)
    narrow = grant(consent_of(permitter, "nurse-a"), categories=[GENERAL])
    for sender, consent, expected in (
        (permitter, narrow, True),
        (denier, grant(consent_of(denier, "hospital-a"), "deny"), False),
        (denier, grant(consent_of(denier, "nurse-a")), True),
    ):
        assert harness.submit(sender, consent).ok
        assert decision(harness, "nurse-a", target).permit == expected


def test_recovery_voids_a_pending_join(harness: Harness) -> None:
    assert harness.approved("gateway-b", JOIN).ok
    recover(harness)
    assert harness.submit("anna", IdentityComplete(JOIN.change)).code == "identity.void"


def test_merge_does_not_revive_a_lapsed_join(harness: Harness) -> None:
    assert harness.register("bert", "gateway-b").ok
    assert harness.approved("gateway-b", join_proposal("bert", "anna"), "anna", "bert").ok
    recover(harness)
    assert harness.approved("gateway-b", JOIN, "anna").ok
    assert harness.submit("doctor-b", merger("guest", "bert", "doctor-b")).code == "patient.joined"


def test_provisional_card_cannot_join_with_a_merged_ids_permission(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("carl")).ok
    assert harness.give_keys("doctor-a", first_keys("carl"), "carl").ok
    assert harness.approved("doctor-a", merger("anna", "carl"), "anna", "carl").ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    rejected = harness.submit("gateway-b", join_proposal("guest", "carl"))
    assert rejected.code == "patient.join_not_permitted"


def test_separated_ids_cannot_be_joined_to_one_card(harness: Harness) -> None:
    assert harness.submit("gateway-b", registration("twin")).ok
    assert harness.approved("doctor-b", separation("twin", "guest", actor="doctor-b")).ok
    assert harness.approved("gateway-b", JOIN, "anna").ok
    rejected = harness.submit("gateway-b", join_proposal("twin", "anna"))
    assert rejected.code == "patient.separated_already"


@pytest.mark.guarantee("G15", "P50")
def test_join_needs_an_active_permission_until_it_completes(harness: Harness) -> None:
    assert harness.approved("gateway-b", JOIN).code == OK
    assert harness.submit("anna", revoke(PERMISSION)).ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    rejected = harness.submit("gateway-b", IdentityComplete(JOIN.change))
    assert rejected.code == "patient.join_not_permitted"
    again = join_proposal("guest", "anna", name="again")
    research = grant(consent_of("anna", "hospital-b", "research"), purposes=["HRESCH"])
    assert harness.submit("anna", research, grant(consent_of("anna", "nurse-b"))).ok
    assert harness.submit("gateway-b", again).code == "patient.join_not_permitted"
    assert harness.submit("anna", grant(consent_of("anna", "doctor-b"), categories=[IMAGING])).ok
    assert harness.submit("gateway-b", again).code == OK


def test_patient_can_object_to_a_join_and_deny_its_proposer(harness: Harness) -> None:
    assert harness.approved("gateway-b", JOIN).code == OK
    assert harness.submit("anna", IdentityCancel(JOIN.change)).code == OK
    again = join_proposal("guest", "anna", name="again")
    assert harness.submit("gateway-b", again).code == "identity.objected"
    assert harness.submit("anna", grant(consent_of("anna", "doctor-b"), "deny")).ok
    assert harness.submit("gateway-b", again).code == "identity.denied"


def test_join_is_rejected_for_merged_ids_and_another_hospitals_patient(harness: Harness) -> None:
    assert harness.submit("gateway-a", registration("carl")).ok
    feed = (registration("dora"), registration("emil"), merger("dora", "emil", None))
    assert harness.submit("gateway-b", *feed).ok
    for patient, into, code in (
        ("carl", "anna", "identity.not_hospital"),
        ("dora", "anna", "patient.merged_already"),
        ("emil", "anna", "identity.unconfirmed"),
        ("guest", "carl", "patient.join_not_permitted"),
        ("guest", "nobody", "patient.unknown"),
        ("guest", "guest", "patient.same"),
    ):
        assert harness.submit("gateway-b", join_proposal(patient, into)).code == code, (
            patient,
            into,
        )


@pytest.mark.guarantee("G15", "P50")
def test_joins_form_no_chains_and_reach_no_keys_that_did_not_sign(harness: Harness) -> None:
    for name in ("bert", "carl"):
        assert harness.register(name, "gateway-b").ok
        permissions = (grant(consent_of(name, each)) for each in ("hospital-a", "hospital-b"))
        assert harness.submit(name, *permissions).ok
    assert harness.submit("gateway-b", registration("other")).ok
    for name, *cards in (("guest", "anna"), ("carl", "anna", "carl"), ("other", "bert")):
        assert harness.approved("gateway-b", join_proposal(name, cards[0]), *cards).ok
    for sender, proposal in (
        ("gateway-b", first_keys("guest", "doctor-b")),
        ("gateway-b", join_proposal("guest", "anna", name="again")),
        ("gateway-b", join_proposal("guest", "bert")),
        ("gateway-b", join_proposal("bert", "carl")),
        ("gateway-a", join_proposal("anna", "bert", "doctor-a")),
        ("gateway-b", merger("guest", "bert", None)),
        ("gateway-b", merger("bert", "carl", None)),
        ("gateway-b", merger("other", "guest", None)),
        ("gateway-b", separation("carl", "guest", actor="doctor-b")),
        ("gateway-b", replace(UNDO, records=(NEW,))),
    ):
        assert harness.submit(sender, proposal).code == "patient.joined", proposal


def test_card_cannot_prevent_the_undoing(harness: Harness) -> None:
    def is_proposed(after_ms: int = 0) -> bool:
        state = Overlay(DecodedState(harness.state))
        return persons.is_undo_proposed(state, person("guest"), harness.timestamp_ms + after_ms)

    assert harness.submit("doctor-b", UNDO).code == "identity.not_hospital"
    assert harness.approved("gateway-b", JOIN, "anna").ok
    denials = (grant(consent_of("anna", each, "no"), "deny") for each in ("doctor-b", "hospital-b"))
    assert harness.submit("anna", *denials).ok
    assert harness.submit("doctor-a", separation("anna", "guest")).code == "identity.not_hospital"
    assert harness.submit("doctor-b", UNDO).ok
    assert harness.submit("anna", IdentityCancel(UNDO.change)).code == "identity.not_party"
    assert (reaches(harness), is_proposed(), is_proposed(DECISION_MS_MAX)) == (True, True, False)
    assert harness.submit("auditor-b", IdentityApprove(UNDO.change, person("auditor-b"))).ok
    assert (reaches(harness), is_proposed()) == (False, False)


def test_undoing_ends_the_joins_of_all_merged_ids(harness: Harness) -> None:
    assert harness.submit("gateway-b", registration("twin")).ok
    for name in ("guest", "twin"):
        assert harness.approved("gateway-b", join_proposal(name, "anna"), "anna").ok
    assert harness.submit("gateway-b", merger("guest", "twin", None)).ok
    assert harness.approved("doctor-b", UNDO).ok
    assert person_of(DecodedState(harness.state), person("anna")).ids == (person("anna"),)


def test_person_is_limited_and_undone_joins_use_no_slot(harness: Harness) -> None:
    for name in map(str, range(LINKS_MAX + 1)):
        assert harness.approved("gateway-b", join_proposal("guest", "anna", name=name), "anna").ok
        undo = separation("anna", "guest", actor="doctor-b", name=name)
        assert harness.approved("doctor-b", undo).ok
    assert harness.approved("gateway-b", JOIN, "anna").ok
    for site, into, room in (
        ("b", "guest", JOINED_IDS_MAX - 1),
        ("a", "anna", PERSON_IDS_MAX - JOINED_IDS_MAX - 1),
    ):
        for number in range(room + 1):
            name, doctor = f"{site}{number}", f"doctor-{site}"
            assert harness.submit(f"gateway-{site}", registration(name)).ok
            outcome = harness.approved(doctor, merger(name, into, doctor), "anna")
            assert outcome.code == (OK if number < room else "patient.too_many_links")
    assert harness.approved("doctor-b", UNDO).ok
