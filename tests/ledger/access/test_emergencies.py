"""Break-glass access is committed first, expires automatically and is reviewed by another
organization (invariant 5 of docs/internals/ledger.md)."""

import pytest

from chain.block import OK, Result
from chain.types import DAY_MS, HOUR_MS
from ledger.access import patient_queries as queries
from ledger.schema.care import (
    EMERGENCY,
    EMERGENCY_SURGE,
    EmergencyClose,
    EmergencyReview,
)
from ledger.schema.identity import KeyRotate, PrincipalEnroll
from tests.ledger.consent_harness import (
    ANNA,
    IMAGING,
    SUMMARY,
    access,
    case_of,
    consent_of,
    decision,
    emergency,
    everything,
    grant,
    key_grant,
    logged,
)
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    key,
    opening,
    person,
    put,
    record_of,
)

CRASH = case_of("anna", "crash")
IN_SUMMARY = record_of("anna", "allergies")
SUMMED_UP = everything(category=SUMMARY)


@pytest.fixture
def harness() -> Harness:
    """Sets up Anna's emergency summary at hospital A. Hospital B has no consent."""
    harness = Harness()
    harness.register("anna")
    harness.submit("gateway-a", opening(ANNA, SUMMARY), put(IN_SUMMARY, "allergies", SUMMARY))
    return harness


def review(case: bytes = CRASH) -> EmergencyReview:
    return EmergencyReview(case, "justified", digest("review"))


@pytest.mark.guarantee("P18", "P39", "C3", "C16")
def test_emergency_opens_only_the_emergency_summary(harness: Harness) -> None:
    assert not decision(harness, "doctor-b", SUMMED_UP, "ETREAT").permit
    assert harness.submit("doctor-b", emergency("crash")) == OK
    found = decision(harness, "doctor-b", IN_SUMMARY, "ETREAT")
    assert (found.permit, found.basis, found.cited) == (True, "emergency", CRASH)
    assert not decision(harness, "doctor-b", everything(), "ETREAT").permit
    assert not decision(harness, "doctor-b", SUMMED_UP, "TREAT").permit
    assert not decision(harness, "gateway-w", SUMMED_UP, "ETREAT").permit
    claim = access("read", IN_SUMMARY, purpose="ETREAT", basis="emergency", cited=CRASH)
    assert harness.submit("doctor-b", claim) == OK
    assert harness.submit("gateway-a", key_grant(logged(harness, claim), SUMMARY)) == OK
    ((case, entry),) = EMERGENCY.page(harness.state, ANNA, limit=9)
    assert (case, entry.organization, entry.opened_by) == (CRASH, "hospital-b", person("doctor-b"))
    assert entry.categories == (SUMMARY,)
    assert queries.emergency(harness.state, CRASH) == entry


@pytest.mark.guarantee("P39")
def test_emergency_expires_automatically(harness: Harness) -> None:
    harness.submit("doctor-b", emergency("crash"))
    claim = access("read", IN_SUMMARY, purpose="ETREAT", basis="emergency", cited=CRASH)
    harness.submit("doctor-b", claim)
    at = logged(harness, claim)
    entry = queries.emergency(harness.state, CRASH)
    assert entry is not None
    assert entry.ends_ms - entry.opened_ms == 4 * HOUR_MS
    harness.timestamp_ms = entry.ends_ms - 1_001
    assert decision(harness, "doctor-b", SUMMED_UP, "ETREAT").permit
    harness.timestamp_ms = entry.ends_ms - 1_000
    assert not decision(harness, "doctor-b", SUMMED_UP, "ETREAT").permit
    assert harness.submit("doctor-b", claim).code == "access.basis_not_active"
    assert harness.submit("gateway-a", key_grant(at, SUMMARY)).code == "access.basis_not_active"


@pytest.mark.guarantee("P8", "C16")
def test_emergency_overrides_a_denial(harness: Harness) -> None:
    """Emergencies are for when the patient cannot be asked. To opt out, have no summary."""
    denial = consent_of("anna", "hospital-b")
    harness.submit("anna", grant(denial, "deny"))
    harness.submit("doctor-b", emergency("crash"))
    found = decision(harness, "doctor-b", SUMMED_UP, "ETREAT")
    assert (found.why, [each.consent for each in found.considered]) == ("emergency", [denial])


def test_closing_an_emergency_ends_access_and_the_epoch(harness: Harness) -> None:
    harness.submit("doctor-b", emergency("crash"))
    assert harness.bars(EmergencyClose(CRASH), "admin-b", "anna")
    assert harness.submit("doctor-a", EmergencyClose(CRASH)).code == "emergency.not_opener"
    assert harness.submit("nurse-b", EmergencyClose(CRASH)) == OK
    assert not decision(harness, "doctor-b", SUMMED_UP, "ETREAT").permit
    assert harness.submit("nurse-b", EmergencyClose(CRASH)) == Result(
        "emergency.not_open", "actions[0].emergency"
    )
    newer = put(record_of("anna", "newer"), "newer", SUMMARY)
    assert harness.submit("gateway-a", newer).code == "category.epoch_not_current"
    assert harness.submit("gateway-a", put(record_of("anna", "other"), "other")) == OK
    assert harness.submit("auditor-a", review()) == OK


def test_only_clinicians_open_emergencies_for_registered_patients(harness: Harness) -> None:
    for other in ("gateway-b", "admin-b", "auditor-b", "anna", "guardian-a"):
        assert harness.submit(other, emergency("crash")) == Result(
            "sender.wrong_kind", "actions[0].type"
        )
    assert harness.submit("doctor-b", emergency("x", "nobody")).code == "patient.unknown"


def test_access_beyond_the_summary_requires_a_parameter(harness: Harness) -> None:
    wide = emergency("crash", categories=[GENERAL, SUMMARY])
    assert harness.submit("doctor-b", wide) == Result(
        "emergency.beyond_summary", "actions[0].categories"
    )
    assert harness.submit("doctor-b", emergency("summary", categories=[SUMMARY])) == OK
    harness.set_parameters(emergency_beyond_summary=1)
    harness.pass_time(4 * HOUR_MS)
    assert harness.submit("doctor-b", wide) == OK
    assert decision(harness, "doctor-b", everything(), "ETREAT").permit
    assert not decision(harness, "doctor-b", everything(category=IMAGING), "ETREAT").permit


def test_one_open_emergency_per_organization_and_patient(harness: Harness) -> None:
    harness.submit("doctor-b", emergency("crash"))
    assert harness.submit("nurse-b", emergency("again")) == Result(
        "emergency.open_already", "actions[0].emergency"
    )
    assert harness.submit("doctor-a", emergency("crash")).code == "emergency.exists"
    assert harness.submit("doctor-a", emergency("elsewhere")) == OK
    harness.pass_time(4 * HOUR_MS)
    assert harness.submit("nurse-b", emergency("again")) == OK


@pytest.mark.guarantee("P40")
@pytest.mark.parametrize("role", ["wholesaler", "regulator"])
def test_only_treating_organizations_open_emergencies(harness: Harness, role: str) -> None:
    admin = f"admin-{role[0]}"
    enrollment = PrincipalEnroll(person("curious"), "clinician", key("curious").public, ENCRYPTION)
    approvals = [("curious", key("curious"))]
    assert harness.submit(admin, enrollment, approvals=approvals) == OK
    rejection = Result("emergency.not_treating", "actions[0].emergency")
    assert harness.submit("curious", emergency("crash")) == rejection
    harness.set_role(role, "laboratory")
    assert harness.submit("curious", emergency("crash")) == rejection
    harness.set_role(role, "research")
    assert harness.submit("curious", emergency("crash")) == rejection
    harness.set_role(role, "clinic")
    assert harness.submit("curious", emergency("crash")) == OK


@pytest.mark.guarantee("P40")
def test_one_emergency_per_transaction(harness: Harness) -> None:
    harness.register("ben")
    both = (emergency("crash"), emergency("crash", "ben"))
    assert harness.submit("doctor-b", *both) == Result(
        "emergency.not_first", "actions[1].emergency"
    )
    assert [harness.submit("doctor-b", each) for each in both] == [OK, OK]


@pytest.mark.guarantee("P40")
def test_emergencies_are_limited_per_day(harness: Harness) -> None:
    harness.set_parameters(emergencies_max=2)
    for patient in ("ben", "carl"):
        harness.register(patient)
    assert harness.submit("doctor-b", emergency("crash")) == OK
    assert harness.submit("doctor-b", emergency("crash", "ben")) == OK
    third = emergency("crash", "carl")
    rejection = Result("emergency.too_many", "actions[0].emergency")
    assert harness.submit("nurse-b", third) == rejection
    assert harness.submit("doctor-a", third) == OK, "the limit is per organization"
    harness.submit("doctor-b", EmergencyClose(CRASH))
    assert harness.submit("nurse-b", emergency("again", "carl")) == rejection
    harness.pass_time(DAY_MS)
    assert harness.submit("nurse-b", emergency("again", "carl")) == OK


def open_many(harness: Harness, clinician: str, count: int) -> list[str]:
    """Opens and closes `count` emergencies, and returns the result codes of the openings."""
    codes = []
    for _ in range(count):
        action = emergency(str(harness.height))
        codes.append(harness.submit(clinician, action).code)
        harness.submit(clinician, EmergencyClose(action.emergency))
    return codes


@pytest.mark.guarantee("G20", "P40")
@pytest.mark.parametrize(("limit", "share"), [(50, 10), (None, 50), (2_100, 210)])
def test_one_clinician_cannot_use_up_the_hospitals_emergencies(
    harness: Harness, limit: int | None, share: int
) -> None:
    if limit:
        harness.set_parameters(emergencies_max=limit)
    assert open_many(harness, "doctor-b", share + 1) == ["ok"] * share + ["emergency.share_used"]
    assert open_many(harness, "nurse-b", 1) == ["ok"]
    harness.pass_time(DAY_MS)
    assert open_many(harness, "doctor-b", 2) == ["ok", "ok"], "no review is needed"


@pytest.mark.guarantee("P40")
def test_closing_a_colleagues_emergencies_cannot_use_up_their_share(harness: Harness) -> None:
    """The doctor opens access again each time that the nurse ends it, which uses the share."""
    harness.set_parameters(emergencies_max=100)
    closings = []
    while len(closings) < 10 and closings.count("ok") == len(closings):
        name = f"again {len(closings)}"
        assert harness.submit("doctor-b", emergency(name)) == OK
        closings.append(harness.submit("nurse-b", EmergencyClose(case_of("anna", name))).code)
    assert closings == ["ok"] * 5 + ["emergency.closed_too_many"]
    assert decision(harness, "doctor-b", IN_SUMMARY, "ETREAT").permit
    assert harness.submit("doctor-b", EmergencyClose(case_of("anna", "again 5"))) == OK
    assert open_many(harness, "doctor-b", 4) == open_many(harness, "nurse-b", 4) == ["ok"] * 4


@pytest.mark.guarantee("P40")
def test_only_blocking_a_clinician_frees_the_hospitals_limit(harness: Harness) -> None:
    harness.set_parameters(emergencies_max=2)
    doctor = person("doctor-b")
    assert open_many(harness, "doctor-b", 2) == ["ok", "ok"]
    own = KeyRotate(doctor, key("own").public, None, 0)
    assert harness.submit("doctor-b", own, approvals=[("doctor-b", key("own"))]) == OK
    assert harness.submit("admin-b", KeyRotate(doctor, key("routine").public, None, 1)) == OK
    assert open_many(harness, "nurse-b", 1) == ["emergency.too_many"]
    assert harness.submit("admin-b", KeyRotate(doctor, key("doctor-b").public, None, 0)) == OK
    assert open_many(harness, "nurse-b", 1) == ["ok"]
    assert open_many(harness, "doctor-b", 2) == ["ok", "emergency.too_many"], "new cases count"


def test_blocking_does_not_give_a_hospital_unlimited_emergencies(harness: Harness) -> None:
    harness.set_parameters(emergencies_max=2)
    for name in ("doctor-b", "nurse-b"):
        assert open_many(harness, name, 2) == ["ok", "ok"]
        for each in (f"new {name}", name):
            assert harness.submit("admin-b", KeyRotate(person(name), key(each).public, None, 0)).ok
    assert open_many(harness, "nurse-b", 1) == ["emergency.too_many"]


def test_emergency_records_the_recent_count(harness: Harness) -> None:
    patients = ("ben", "carl", "dora")
    for patient in patients:
        harness.register(patient)
    counted = []
    for patient in patients:
        harness.submit("doctor-b", emergency("crash", patient))
        entry = queries.emergency(harness.state, case_of(patient, "crash"))
        assert entry is not None
        counted.append(entry.recent)
        harness.pass_time(HOUR_MS // 2 - 1_000)
    assert counted == [1, 2, 2]


def test_old_cases_do_not_hide_a_surge_while_time_stands_still(harness: Harness) -> None:
    harness.stands_still = True
    assert set(open_many(harness, "doctor-b", 200)) == {"ok"}
    harness.pass_time(DAY_MS)
    open_many(harness, "doctor-b", EMERGENCY_SURGE - 1)
    assert harness.submit("doctor-b", emergency("crash")) == OK
    entry = queries.emergency(harness.state, CRASH)
    assert entry is not None
    assert entry.recent == EMERGENCY_SURGE


def test_overdue_review_blocks_no_emergency(harness: Harness) -> None:
    harness.set_parameters(emergency_ms=HOUR_MS, emergency_review_ms=DAY_MS)
    harness.register("ben")
    harness.submit("doctor-b", emergency("crash"))
    entry = queries.emergency(harness.state, CRASH)
    assert entry is not None
    assert entry.reviewer == "hospital-a"
    assert entry.review_by_ms == entry.opened_ms + HOUR_MS + DAY_MS
    harness.timestamp_ms = entry.review_by_ms - 1_000
    assert harness.submit("doctor-a", emergency("in time", "ben")) == OK
    assert harness.submit("doctor-b", emergency("elsewhere")) == OK
    assert harness.submit("nurse-a", emergency("late")) == OK


@pytest.mark.guarantee("P40")
def test_outsider_reviews_an_ended_emergency_once(harness: Harness) -> None:
    harness.submit("doctor-b", emergency("crash"))
    assert harness.submit("auditor-a", review()) == Result(
        "emergency.not_ended", "actions[0].emergency"
    )
    harness.pass_time(4 * HOUR_MS)
    assert harness.bars(review(), "doctor-b", "nurse-b", "admin-b", "doctor-a", "admin-a", "anna")
    assert harness.submit("auditor-b", review()) == Result(
        "emergency.not_reviewer", "actions[0].emergency"
    )
    assert harness.submit("auditor-r", review()) == OK
    assert harness.submit("auditor-a", review()).code == "emergency.reviewed_already"
    entry = queries.emergency(harness.state, CRASH)
    assert entry is not None
    assert (entry.outcome, entry.reviewed_by) == ("justified", person("auditor-r"))
    newer = put(record_of("anna", "newer"), "newer", SUMMARY)
    assert harness.submit("gateway-a", newer).code == "category.epoch_not_current"


@pytest.mark.parametrize("opener", ["doctor-a", "doctor-b"])
def test_reviewer_must_be_a_treating_organization_or_regulator(
    harness: Harness, opener: str
) -> None:
    enrollment = PrincipalEnroll(
        person("auditor-w"), "auditor", key("auditor-w").public, ENCRYPTION
    )
    harness.submit("admin-w", enrollment, approvals=[("auditor-w", key("auditor-w"))])
    harness.submit(opener, emergency("crash"))
    harness.pass_time(4 * HOUR_MS)
    assert harness.submit("auditor-w", review()).code == "emergency.not_reviewer"


@pytest.mark.guarantee("P40")
@pytest.mark.parametrize("officer", ["auditor-b", "auditor-r"])
def test_home_hospitals_emergency_is_reviewed_elsewhere(harness: Harness, officer: str) -> None:
    harness.submit("doctor-a", emergency("crash"))
    entry = queries.emergency(harness.state, CRASH)
    assert entry is not None
    assert entry.reviewer is None
    harness.timestamp_ms = entry.review_by_ms
    assert harness.submit("auditor-a", review()).code == "emergency.not_reviewer"
    assert harness.submit("doctor-a", emergency("again")) == OK, "the opener has no review due"
    assert harness.submit(officer, review()) == OK


def test_rejects_closing_or_reviewing_an_unknown_emergency(harness: Harness) -> None:
    assert harness.submit("doctor-b", EmergencyClose(CRASH)).code == "emergency.unknown"
    assert harness.submit("auditor-a", review()).code == "emergency.unknown"
