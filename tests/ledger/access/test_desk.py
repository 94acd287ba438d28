"""A patient without keys consents on paper: a clinician asks, and a privacy officer approves."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.types import DAY_MS
from ledger.access import patient_queries, task_queries
from ledger.access.care_relationships import may_know_of
from ledger.ids import organization_owner, restricted_category
from ledger.schema.consent import ACCESS_REQUEST, AccessDecide, StaffGrant
from ledger.schema.fields import Period
from ledger.schema.identity import KeyLease, LeaseDelegate, PrincipalBlock
from ledger.schema.identity_change import IdentityCancel
from ledger.state import decoded
from tests.ledger.consent_harness import (
    IMAGING,
    access,
    case_of,
    consent_of,
    decision,
    everything,
    grant,
    key_grant,
    logged,
    request,
    revoke,
)
from tests.ledger.desk_harness import CHART, approval, signed, with_otto
from tests.ledger.governance_harness import agree, leave, reinstatement, suspension
from tests.ledger.harness import GENERAL, digest, first_keys, key, merger, person, registration

OTTO, FORM = person("otto"), case_of("otto", "form")
CONSENT = consent_of("otto", "hospital-b", "form")
DECLINE = AccessDecide(FORM, "deny", None)


@pytest.fixture
def harness():
    return with_otto()


@pytest.fixture
def asked(harness):
    assert harness.submit("doctor-b", signed()) == OK
    return harness


@pytest.fixture
def permitted(asked):
    assert asked.submit("auditor-a", approval(asked)) == OK
    return asked


def to_do(harness, member="hospital-a"):
    now_ms = harness.next_block.timestamp_ms
    return [row[1] for row in task_queries.signed_requests(harness.state, member, 9, at_ms=now_ms)]


def stored(harness, case=FORM):
    return ACCESS_REQUEST.get(decoded(harness.state), case)


def test_d1_a_signed_request_reaches_the_patients_hospital_and_replaces_the_open_one(harness):
    too_late_ms = harness.timestamp_ms + 91 * DAY_MS
    for sender, action, code in (
        ("doctor-a", signed(), "desk.not_requester"),
        ("gateway-b", signed(), "desk.not_requester"),
        ("doctor-b", replace(signed(), purposes=("HRESCH", "TREAT")), "desk.wrong_terms"),
        ("doctor-b", replace(signed(), categories=(GENERAL,)), "desk.wrong_terms"),
        ("doctor-b", replace(signed(), note=None), "desk.wrong_terms"),
        ("doctor-b", signed(until_ms=too_late_ms), "consent.too_long"),
    ):
        assert harness.submit(sender, action).code == code
    harness.set_role("hospital-b", "pharmacy")
    assert harness.submit("doctor-b", signed()).code == "desk.not_requester"
    harness.set_role("hospital-b", "clinic")
    assert harness.submit("gateway-b", request("plain", "otto")) == OK
    assert to_do(harness) == []
    assert harness.submit("nurse-b", signed("first")) == OK
    assert harness.submit("doctor-b", signed()) == OK
    assert stored(harness).valid_until_ms == harness.timestamp_ms + 90 * DAY_MS
    assert (to_do(harness), to_do(harness, "hospital-b")) == ([FORM], [])
    assert all(stored(harness, case_of("otto", name)).replaced for name in ("plain", "first"))
    assert harness.submit("auditor-a", approval(harness, "first")).code == "access.decided_already"
    assert not decision(harness, "doctor-b", CHART).permit


@pytest.mark.parametrize("officer", ["auditor-a", "auditor-r"])
def test_d2_an_officer_permits_exactly_what_was_asked(asked, officer):
    action = approval(asked)
    for change in (
        {"effect": "deny"},
        {"purposes": ()},
        {"categories": (restricted_category(OTTO),)},
        {"data_period": Period(0, 1)},
        {"valid_from_ms": action.valid_until_ms - 1},
        {"valid_until_ms": None},
        {"valid_until_ms": action.valid_until_ms - 1},
        {"consent": consent_of("otto", "doctor-b")},
        {"consent": consent_of("anna", "hospital-b")},
        {"reason": digest("why")},
    ):
        assert asked.submit(officer, replace(action, **change)).code == "consent.wrong_terms"
    assert asked.submit(officer, action) == OK
    entry = patient_queries.consent(asked.state, CONSENT)
    assert entry.granted_by == person(officer)
    assert entry.by_staff == StaffGrant(
        "desk", "hospital-a", person("doctor-b"), FORM, digest("form")
    )
    assert (stored(asked).effect, stored(asked).consent, to_do(asked)) == ("permit", CONSENT, [])
    read = access("read", CHART, actor="nurse-b", patient="otto", cited=CONSENT)
    assert asked.submit("nurse-b", read) == OK
    assert asked.submit("gateway-a", key_grant(logged(asked, read))) == OK
    for target in (
        everything("otto", restricted_category(OTTO)),
        everything("otto", author=organization_owner("wholesaler")),
        everything("otto", author=OTTO),
    ):
        assert not decision(asked, "doctor-b", target).permit
    assert not decision(asked, "doctor-b", CHART, "HPAYMT").permit
    asked.pass_time(90 * DAY_MS)
    assert not decision(asked, "doctor-b", CHART).permit


@pytest.mark.parametrize("code", ["access.decided_already", "desk.expired"])
def test_d3_a_request_ends_when_it_is_declined_or_after_30_days(asked, code):
    asked.pass_time(29 * DAY_MS)
    assert to_do(asked) == [FORM]
    assert asked.submit("doctor-b", request("plain", "otto")).code == "access.request_open"
    if code == "desk.expired":
        asked.pass_time(DAY_MS)
    else:
        assert asked.submit("auditor-a", DECLINE) == OK
    assert to_do(asked) == []
    assert asked.submit("auditor-a", approval(asked)).code == code
    assert asked.submit("doctor-b", request("plain", "otto")) == OK


def test_d4_nobody_else_decides_and_only_about_a_signed_request(asked):
    assert asked.submit("admin-a", LeaseDelegate(person("gateway-a"), ("auditor",))) == OK
    lease = KeyLease(person("ada"), "auditor", key("ada").public, 2**45)
    assert asked.submit("gateway-a", lease) == OK
    for action in (approval(asked), DECLINE):
        assert asked.bars(action, "doctor-a", "doctor-b", "admin-a", "gateway-a")
        assert asked.submit("auditor-b", action).code == "desk.not_approver"
        assert asked.submit("ada", action).code == "lease.needs_wallet"
    assert asked.submit("anna", approval(asked)).code == "consent.wrong_terms"
    citing = AccessDecide(FORM, "permit", CONSENT)
    assert asked.submit("auditor-a", citing).code == "access.consent_mismatch"
    assert (
        asked.submit("auditor-a", replace(approval(asked), request=CHART)).code == "access.unknown"
    )
    assert asked.submit("gateway-a", registration("paul")) == OK
    assert asked.submit("doctor-b", request("plain", "paul")) == OK
    for action in (
        approval(asked, "plain", "paul"),
        replace(DECLINE, request=case_of("paul", "plain")),
    ):
        assert asked.submit("auditor-a", action).code == "desk.not_signed"


@pytest.mark.parametrize("successor", [None, "hospital-b"])
def test_the_requester_never_approves_for_a_hospital_that_has_left(asked, successor):
    leave(asked, "hospital-a", successor)
    assert asked.submit("auditor-b", approval(asked)).code == "desk.not_approver"
    assert asked.submit("auditor-r", approval(asked)) == OK


@pytest.mark.parametrize("keys", ["own", "linked"])
def test_d5_a_person_with_keys_decides_in_person(asked, keys):
    if keys == "own":
        assert asked.give_keys("doctor-a", first_keys("otto"), "otto") == OK
    else:
        assert asked.approved("doctor-a", merger("otto", "anna"), "anna") == OK
    assert asked.submit("auditor-a", approval(asked)).code == "patient.has_keys"
    assert asked.submit("doctor-b", signed("again")).code == "patient.has_keys"
    assert asked.submit("auditor-a", DECLINE) == OK


@pytest.mark.parametrize("event", ["blocked", "suspended", "reinstated"])
def test_d6_a_request_is_void_once_its_sender_is_in_doubt(asked, event):
    if event == "blocked":
        assert asked.submit("admin-b", PrincipalBlock(person("doctor-b"), True)) == OK
    else:
        agree(asked, suspension("out", "hospital-b"), "hospital-b")
    if event == "reinstated":
        agree(asked, reinstatement("in", "hospital-b"), "hospital-b")
    assert asked.submit("auditor-a", approval(asked)).code == "desk.void"


@pytest.mark.parametrize("hospital", ["a", "b"])
@pytest.mark.parametrize("kind", ["nurse", "admin", "auditor"])
def test_d7_staff_of_either_hospital_record_a_withdrawal(permitted, kind, hospital):
    staff, own = f"{kind}-{hospital}", consent_of("anna", "hospital-b")
    assert permitted.submit("anna", grant(own)) == OK
    assert permitted.submit(staff, revoke(own)).code == "consent.not_revoker"
    for outsider in ("auditor-r", "admin-w"):
        assert permitted.submit(outsider, revoke(CONSENT)).code == "consent.not_revoker"
    assert permitted.bars(revoke(CONSENT), f"gateway-{hospital}")
    assert may_know_of(permitted.state, person("auditor-b"), OTTO, permitted.timestamp_ms)
    assert permitted.submit(staff, revoke(CONSENT)) == OK
    assert not decision(permitted, "doctor-b", CHART).permit
    assert not may_know_of(permitted.state, person("auditor-b"), OTTO, permitted.timestamp_ms)
    again = replace(approval(permitted), consent=consent_of("otto", "hospital-b", "again"))
    assert permitted.submit("auditor-a", again).code == "access.decided_already"


def test_d8_the_consent_stays_when_the_patient_gets_keys_and_yields_to_them(permitted):
    assert permitted.give_keys("doctor-a", first_keys("otto"), "otto") == OK
    assert decision(permitted, "doctor-b", CHART).permit
    # This denial names no purpose, so it is less specific, and it ends too soon to revoke anything.
    denial = consent_of("otto", "hospital-b", "denial")
    until_ms = permitted.timestamp_ms + DAY_MS
    assert permitted.submit("otto", grant(denial, "deny", until_ms=until_ms)) == OK
    assert not decision(permitted, "doctor-b", everything("otto", IMAGING)).permit
    permitted.pass_time(DAY_MS)
    assert decision(permitted, "doctor-b", CHART).permit
    assert permitted.submit("otto", revoke(CONSENT)) == OK
    assert not decision(permitted, "doctor-b", CHART).permit


def test_withdrawing_first_keys_leaves_the_consent(permitted):
    keys = first_keys("otto")
    assert permitted.give_keys("doctor-a", keys, "otto") == OK
    assert permitted.submit("auditor-a", IdentityCancel(keys.change)) == OK
    assert decision(permitted, "doctor-b", CHART).permit
