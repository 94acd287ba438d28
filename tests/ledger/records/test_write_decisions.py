"""Who may write about a patient, and who may change a record (invariant 1 of
docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.access.care_relationships import may_know_of
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.care import (
    CarePlanRespond,
    CarePlanRevise,
    ErasureApprove,
    GoalReport,
)
from ledger.schema.record import RecordAmend, RecordRetract
from tests.ledger.consent_harness import (
    ANNA,
    IMAGING,
    SUMMARY,
    case_of,
    consent_of,
    erasure,
    grant,
    plan,
    revoke,
    rotation,
)
from tests.ledger.harness import (
    GENERAL,
    Harness,
    digest,
    opening,
    person,
    put,
    record_by,
    record_of,
)

X_RAY = record_of("anna", "x-ray")
CHANGES = (RecordAmend(X_RAY, 2, GENERAL, 1, digest("new"), digest("k")), RecordRetract(X_RAY, 2))
WHOLESALER = organization_owner("wholesaler")


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(X_RAY)) == OK
    return harness


def deny(harness: Harness, grantee: str, categories: tuple[bytes, ...] = ()) -> None:
    denial = grant(consent_of("anna", grantee), "deny", categories=categories)
    assert harness.submit("anna", denial) == OK
    assert harness.submit("gateway-a", rotation(1)) == OK


@pytest.mark.guarantee("G4", "P45")
@pytest.mark.parametrize("categories", [(), (GENERAL,)])
@pytest.mark.parametrize("change", CHANGES)
def test_only_a_reader_changes_a_record(
    harness: Harness, change: RecordAmend | RecordRetract, categories: tuple[bytes, ...]
) -> None:
    deny(harness, "doctor-a", categories)
    for name in ("doctor-a", "sensor-a"):
        assert not harness.submit(name, change).ok
        result = harness.submit("gateway-a", replace(change, actor=person(name)))
        assert result.code == "record.not_reader"
    # Only the gateway can see whether the change would redirect a feed.
    assert harness.submit("nurse-a", change).code == "sender.wrong_kind"
    assert harness.submit("gateway-a", replace(change, actor=person("nurse-a"))) == OK


@pytest.mark.parametrize("change", CHANGES)
def test_denied_hospital_changes_its_records_only_under_a_duty_to_treat(
    harness: Harness, change: RecordAmend | RecordRetract
) -> None:
    deny(harness, "hospital-a")
    harness.set_parameters(duty_to_treat=0)
    assert harness.submit("gateway-a", change).code == "record.not_reader"
    harness.set_parameters(duty_to_treat=1)
    assert harness.submit("gateway-a", change) == OK


@pytest.mark.parametrize("categories", [(), (IMAGING,)])
def test_denied_clinician_cannot_change_a_care_plan(
    harness: Harness, categories: tuple[bytes, ...]
) -> None:
    knee = case_of("anna", "knee")
    assert harness.submit("doctor-a", plan("knee")) == OK
    assert harness.submit("anna", CarePlanRespond(knee, 1, "accept", None)) == OK
    deny(harness, "doctor-a", categories)
    for action in (
        GoalReport(knee, person("report"), digest("report")),
        CarePlanRevise(knee, 2, digest("revised")),
    ):
        assert harness.submit("doctor-a", action).code == "careplan.not_reader"
        assert harness.submit("nurse-a", action) == OK


@pytest.mark.guarantee("P46")
def test_member_that_does_not_treat_needs_permission_to_write(harness: Harness) -> None:
    consent = new_consent_id(ANNA, WHOLESALER, person("yes"))
    note, other = record_of("anna", "note"), record_of("anna", "other")
    research = grant(new_consent_id(ANNA, WHOLESALER, person("study")), purposes=("HRESCH",))
    assert harness.submit("anna", research) == OK
    assert harness.submit("gateway-w", opening(ANNA)).code == "owner.not_permitted"
    assert harness.submit("anna", grant(consent, categories=(GENERAL,))) == OK
    assert harness.submit("gateway-w", opening(ANNA, SUMMARY)).code == "owner.not_permitted"
    assert harness.submit("gateway-w", opening(ANNA), put(note, "note")) == OK
    assert harness.submit("anna", revoke(consent)) == OK
    assert harness.submit("gateway-w", rotation(1)) == OK
    for action in (replace(put(other, "other"), epoch=1), replace(CHANGES[0], record=note)):
        assert harness.submit("gateway-w", action).code == "owner.not_permitted"
    assert harness.submit("gateway-w", RecordRetract(note, 2)) == OK
    own = put(record_by("wholesaler", "price list"), "prices")
    assert harness.submit("gateway-w", opening(WHOLESALER), own) == OK


@pytest.mark.parametrize("role", ["pharmacy", "laboratory", "research"])
def test_clinician_of_a_member_that_does_not_treat_needs_permission_to_propose_a_plan(
    harness: Harness, role: str
) -> None:
    harness.set_role("hospital-b", role)
    assert harness.submit("doctor-b", plan("knee")).code == "owner.not_permitted"
    assert harness.submit("anna", grant(consent_of("anna", "doctor-b"))) == OK
    assert harness.submit("doctor-b", plan("knee")) == OK


def test_writing_about_a_patient_is_not_a_care_relationship(harness: Harness) -> None:
    assert harness.submit("gateway-b", opening(ANNA), put(record_of("anna", "b"), "b")) == OK
    for name, known in (("doctor-a", True), ("doctor-b", False)):
        assert may_know_of(harness.state, person(name), ANNA, harness.timestamp_ms) == known


@pytest.mark.guarantee("G4")
def test_staff_erase_nothing_that_the_patient_did_not_ask_to_erase(harness: Harness) -> None:
    request = erasure(record=X_RAY)
    for name in ("doctor-a", "gateway-a", "admin-a", "auditor-a", "guardian-a", "auditor-r"):
        assert not harness.submit(name, request).ok
        assert not harness.submit(name, ErasureApprove(request.erasure)).ok
    assert harness.submit("anna", request) == OK
    assert harness.submit("auditor-a", ErasureApprove(request.erasure)) == OK
