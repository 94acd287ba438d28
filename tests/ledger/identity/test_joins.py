"""Joining a hospital's patient to their record at another (invariant 17 of docs/ledger.md)."""

import pytest
from msgspec.structs import replace

from ledger.identity import persons
from ledger.schema.identity_change import IdentityApprove, IdentityCancel, IdentityComplete
from ledger.schema.person import RecordMove
from ledger.state import DecodedState
from tests.ledger.consent_harness import IMAGING, access, consent_of, grant, hold, logged, revoke
from tests.ledger.harness import (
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


def move_of(harness: Harness, patient: str = "guest") -> RecordMove:
    record = record_of(patient, "x-ray")
    read = access("move", record, actor="doctor-b", patient=patient, basis="author")
    assert harness.submit("doctor-b", read).code == OK
    return RecordMove(JOIN.change, logged(harness, read), record, 1, NEW)


def test_records_move_only_after_approval_and_the_patients_agreement(harness: Harness) -> None:
    move, officer = move_of(harness), harness.officer_of("doctor-b")
    assert harness.bars(JOIN, "doctor-b", "admin-b")  # They would skip the gateway's comparison.
    for sender, step in (
        ("gateway-b", JOIN),
        (officer, IdentityApprove(JOIN.change, person(officer))),
        ("anna", IdentityComplete(JOIN.change)),
    ):
        assert harness.submit("gateway-b", move).code == "record.not_separated"
        assert harness.submit(sender, step).code == OK
    assert harness.submit("gateway-b", move).code == OK


def test_join_moves_only_the_joined_ids_records_to_the_patient(harness: Harness) -> None:
    for name in ("twin", "other"):
        written = (registration(name), put(record_of(name, "x-ray"), name))
        assert harness.submit("gateway-b", *written).ok
    assert harness.approved("gateway-b", merger("twin", "guest", "doctor-b")).ok
    assert harness.approved("gateway-b", JOIN, "anna").code == OK
    move = move_of(harness)
    for wrong in (
        move_of(harness, "other"),
        replace(move, to=record_of("other", "x-ray")),
        replace(move, record=NEW, to=OLD),
    ):
        assert harness.submit("gateway-b", wrong).code == "record.not_separated"
    assert harness.submit("gateway-b", move_of(harness, "twin")).code == OK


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


def test_join_is_rejected_for_keys_holds_and_another_hospitals_patient(harness: Harness) -> None:
    assert harness.register("bert", "gateway-b").ok
    assert harness.submit("gateway-a", registration("carl")).ok
    feed = (registration("dora"), registration("emil"), merger("dora", "emil", None))
    assert harness.submit("gateway-b", *feed).ok
    assert harness.submit("admin-b", hold(patient="guest")).ok
    for patient, into, code in (
        ("bert", "anna", "patient.join_has_keys"),
        ("carl", "anna", "identity.not_hospital"),
        ("dora", "anna", "patient.merged_already"),
        ("emil", "anna", "identity.unconfirmed"),
        ("guest", "anna", "erasure.on_hold"),
        ("guest", "carl", "patient.join_not_permitted"),
        ("guest", "nobody", "patient.unknown"),
        ("guest", "guest", "patient.same"),
    ):
        assert harness.submit("gateway-b", join_proposal(patient, into)).code == code, (
            patient,
            into,
        )


@pytest.mark.guarantee("G15", "P50")
def test_join_retires_the_first_id_and_gives_no_power_over_the_second(harness: Harness) -> None:
    assert harness.submit("gateway-b", registration("other")).ok
    assert harness.register("bert").ok
    assert harness.submit("bert", grant(consent_of("bert", "hospital-b"))).ok
    assert harness.approved("gateway-b", JOIN, "anna").code == OK
    assert persons.same_person(DecodedState(harness.state), person("anna")) == (person("anna"),)
    for keys, phone, code in (
        (first_keys("guest", "doctor-b"), "guest", "patient.joined"),
        (recovery("anna", "thief", "doctor-b"), "thief", "identity.not_hospital"),
    ):
        assert harness.give_keys("doctor-b", keys, phone).code == code
    for proposal, code in (
        (join_proposal("guest", "bert"), "patient.joined"),
        (merger("other", "guest", None), "patient.joined"),
        (merger("guest", "other", None), "patient.joined"),
        (separation("other", "guest", actor="doctor-b"), "patient.joined"),
        (merger("other", "anna", "doctor-b"), "identity.not_hospital"),
        (separation("anna", "other", NEW, actor="doctor-b"), "identity.not_hospital"),
    ):
        assert harness.submit("gateway-b", proposal).code == code, proposal


def test_undoing_a_join_is_a_separation_under_the_same_rule(harness: Harness) -> None:
    undo, move = separation("anna", "guest", NEW, actor="doctor-b"), move_of(harness)
    assert harness.submit("doctor-b", undo).code == "identity.not_hospital"
    assert harness.approved("gateway-b", JOIN, "anna").code == OK
    assert harness.approved("doctor-b", undo).code == OK
    assert persons.joined_to(DecodedState(harness.state), person("guest")) == person("anna")
    assert harness.submit("anna", IdentityComplete(undo.change)).code == OK
    assert harness.submit("gateway-b", move).code == "record.not_separated"
    assert (
        harness.approved("gateway-b", join_proposal("guest", "anna", name="again"), "anna").code
        == OK
    )
    assert not persons.are_separated(DecodedState(harness.state), person("anna"), person("guest"))


def test_move_that_cites_a_change_of_keys_is_rejected(harness: Harness) -> None:
    move = replace(move_of(harness), change=first_keys("anna").change)
    assert harness.submit("gateway-b", move).code == "record.not_separated"


def test_join_is_undone_only_through_the_id_that_was_joined(harness: Harness) -> None:
    """A separation from a merged id would not end the join, so the records would return."""
    assert harness.submit("gateway-b", registration("twin")).ok
    assert harness.approved("gateway-b", merger("twin", "guest", "doctor-b")).ok
    assert harness.approved("gateway-b", JOIN, "anna").code == OK
    undo = separation("anna", "twin", NEW, actor="doctor-b")
    assert harness.submit("doctor-b", undo).code == "patient.joined"
