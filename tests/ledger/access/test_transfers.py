"""One clinician shares their hospital's records with the hospital that takes the patient over."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.genesis import Parameters
from chain.types import DAY_MS
from ledger.access import patient_queries, task_queries
from ledger.access.care_relationships import may_know_of
from ledger.access.cases import cases_of
from ledger.codes import REJECTIONS
from ledger.ids import emergency_summary, organization_owner, restricted_category
from ledger.schema.care import EMERGENCY_SURGE, EmergencyClose, EmergencyReview
from node.operator.founding import NEW_NETWORK
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_B,
    IMAGING,
    appointment,
    consent_of,
    decision,
    emergency,
    everything,
    grant,
    revoke,
)
from tests.ledger.desk_harness import CHART, transfer, with_otto
from tests.ledger.governance_harness import ADMINISTRATORS, change, decide
from tests.ledger.harness import digest, key, merger, person

OTTO = person("otto")
OTTOS, ANNAS = transfer(), transfer(patient="anna")


@pytest.fixture
def harness():
    harness = with_otto()
    proxy = appointment("paul", new=True)
    assert harness.submit("anna", proxy, approvals=[("paul", key("paul"))]) == OK
    return harness


def incoming(harness, member="hospital-b"):
    now_ms = harness.next_block.timestamp_ms
    return [row[1] for row in task_queries.transfers_to(harness.state, member, b"", now_ms)]


def test_t1_a_clinician_transfers_their_hospitals_patient_at_once(harness):
    to_wholesaler = OTTO + organization_owner("wholesaler") + person("transfer")
    for sender, action, code in (
        ("doctor-b", OTTOS, "transfer.not_hospital"),
        ("doctor-a", transfer(to="hospital-a"), "transfer.not_receiver"),
        ("doctor-a", transfer(to="doctor-b"), "transfer.not_receiver"),
        ("doctor-a", replace(OTTOS, consent=to_wholesaler), "transfer.not_receiver"),
        ("doctor-a", replace(OTTOS, purposes=()), "consent.wrong_terms"),
        ("doctor-a", transfer(until_ms=harness.timestamp_ms + 15 * DAY_MS), "consent.too_long"),
        ("doctor-a", transfer(until_ms=harness.timestamp_ms), "validity.ended"),
        ("doctor-a", transfer(patient="nobody"), "patient.unknown"),
    ):
        assert harness.submit(sender, action).code == code
    assert harness.bars(OTTOS, "admin-a", "auditor-a", "gateway-a")
    assert harness.submit("doctor-a", OTTOS) == OK
    entry = patient_queries.consent(harness.state, OTTOS.consent)
    assert (entry.by_staff.kind, entry.by_staff.clinician) == ("transfer", person("doctor-a"))
    assert entry.valid_until_ms == harness.timestamp_ms + 14 * DAY_MS
    assert decision(harness, "nurse-b", CHART).cited == OTTOS.consent
    assert not decision(harness, "nurse-b", everything("otto", restricted_category(OTTO))).permit
    assert not decision(harness, "nurse-b", everything("otto", author=OTTO)).permit
    assert harness.submit("doctor-a", OTTOS).code == "consent.exists"
    for number in range(19):
        assert harness.submit("doctor-a", transfer(str(number))) == OK
    assert harness.submit("doctor-a", ANNAS).code == "transfer.too_many"
    assert incoming(harness) == [transfer("18").consent], "a new transfer replaces the last one"
    assert harness.submit("nurse-a", transfer("colleague")) == OK
    harness.pass_time(DAY_MS)
    assert harness.submit("doctor-a", ANNAS) == OK
    harness.suspend(HOSPITAL_B)
    assert harness.submit("doctor-a", transfer("late")).code == "transfer.not_receiver"


@pytest.mark.parametrize("revoker", ["anna", "paul"])
def test_t2_a_patient_with_keys_is_transferred_too_and_can_revoke_it(harness, revoker):
    assert harness.submit("doctor-a", ANNAS) == OK
    assert decision(harness, "doctor-b", everything()).permit
    assert harness.submit(revoker, revoke(ANNAS.consent)) == OK
    assert not decision(harness, "doctor-b", everything()).permit
    assert incoming(harness) == []


def test_t3_a_migrated_network_must_vote_for_transfers():
    assert (NEW_NETWORK.transfer_days, Parameters().transfer_days) == (14, 0)
    harness = with_otto(transfer_days=0)
    assert harness.submit("doctor-a", OTTOS).code == "transfer.disabled"
    assert "transfer_days=14" in REJECTIONS["transfer.disabled"].fix
    decide(harness, change("transfers", transfer_days=3), ADMINISTRATORS.values())
    assert harness.submit("doctor-a", OTTOS) == OK
    assert incoming(harness) == [OTTOS.consent]
    harness.pass_time(3 * DAY_MS)
    assert not decision(harness, "doctor-b", CHART).permit
    assert incoming(harness) == []


@pytest.mark.parametrize("signer", ["anna", "paul"])
@pytest.mark.parametrize("denied", ["doctor-a", "hospital-a", "hospital-b"])
def test_t6_a_denial_prevents_a_transfer(harness, signer, denied):
    assert harness.parameters.duty_to_treat
    research = grant(consent_of("anna", denied, "research"), "deny", purposes=("HRESCH",))
    assert harness.submit(signer, research) == OK
    assert harness.submit("doctor-a", transfer("before", "anna")) == OK
    assert harness.approved("nurse-a", merger("otto", "anna", "nurse-a"), "anna") == OK
    denial = grant(consent_of("anna", denied), "deny", categories=(IMAGING,))
    assert harness.submit(signer, denial) == OK
    for action in (ANNAS, OTTOS):
        assert harness.submit("doctor-a", action).code == "transfer.denied"


@pytest.mark.parametrize("signer", ["anna", "paul"])
@pytest.mark.parametrize("denied", ["doctor-b", "hospital-b"])
def test_t6_a_later_denial_wins_even_if_it_is_less_specific(harness, signer, denied):
    assert harness.submit("doctor-a", ANNAS) == OK
    denial = grant(consent_of("anna", denied), "deny", until_ms=harness.timestamp_ms + DAY_MS)
    assert harness.submit(signer, denial) == OK
    assert not decision(harness, "doctor-b", everything()).permit
    assert decision(harness, "nurse-b", everything()).permit == (denied == "doctor-b")


def test_t7_a_transfer_has_a_reason_and_is_reviewed_and_counted_like_an_emergency(harness):
    assert harness.bars(replace(OTTOS, reason=None), "doctor-a")
    assert harness.submit("doctor-a", OTTOS) == OK
    ((_, case, entry),) = task_queries.reviews_due(harness.state, "hospital-b", 9)
    assert (entry.transfer, entry.note) == (OTTOS.consent, digest("why transfer"))
    assert entry.review_by_ms == harness.timestamp_ms + harness.parameters.emergency_review_ms
    assert [found.kind for _, found in cases_of(harness.state, "hospital-a", 9)] == ["transfer"]
    summary = everything("otto", emergency_summary(OTTO))
    assert not decision(harness, "doctor-b", summary, "ETREAT").permit
    assert harness.submit("doctor-a", EmergencyClose(case)).code == "emergency.not_open"
    assert harness.submit("doctor-a", revoke(OTTOS.consent)) == OK
    assert may_know_of(harness.state, person("auditor-b"), OTTO, harness.timestamp_ms)
    review = EmergencyReview(case, "unjustified", None)
    assert harness.submit("auditor-a", review).code == "emergency.not_reviewer"
    assert harness.submit("auditor-b", review) == OK
    assert task_queries.unreviewed_of(harness.state, "hospital-a", 9) == ()
    for number in range(EMERGENCY_SURGE - 1):
        assert harness.submit("doctor-a", transfer(str(number))) == OK
    assert harness.submit("doctor-a", emergency("crash")) == OK
    cases = task_queries.unreviewed_of(harness.state, "hospital-a", 99)
    assert [row.emergency[:16] for row in cases if patient_queries.in_surge(row.entry)] == [ANNA]
