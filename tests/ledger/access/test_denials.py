"""The reach of a patient's denial, including at the organization that wrote the record (invariant 3
of docs/internals/ledger.md)."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.access import patient_queries as queries
from ledger.access.consents import overriding
from ledger.access.decision import exemptions
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.consent import ACTIVE_CONSENTS_MAX
from ledger.schema.fields import Period, Purpose
from ledger.schema.identity import PARAMETERS
from ledger.schema.record import RecordPut
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    SUMMARY,
    access,
    consent_of,
    decision,
    emergency,
    everything,
    grant,
    revoke,
    rotation,
)
from tests.ledger.harness import GENERAL, Harness, digest, opening, put, record_of

RECORD = record_of("anna", "x-ray")
IN_PERSON = consent_of("anna", "doctor-a")
WHOLE = consent_of("anna", "hospital-a")
PURPOSES: tuple[Purpose, ...] = ("TREAT", "ETREAT", "HPAYMT", "HRESCH")


@pytest.fixture
def harness() -> Harness:
    """Sets up Anna's record and emergency summary, both written by hospital A."""
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(RECORD), opening(ANNA, SUMMARY)) == OK
    return harness


def may(harness: Harness, reader: str, purpose: Purpose = "TREAT") -> bool:
    """Returns whether `reader` may read as the author's staff, checking decision and access log."""
    claim = access(f"{reader} {purpose}", RECORD, actor=reader, purpose=purpose, basis="author")
    logs = harness.submit(reader, claim).ok
    found = decision(harness, reader, RECORD, purpose)
    assert found.permit == logs
    return logs


@pytest.mark.guarantee("P8", "C20")
def test_denied_clinician_cannot_read_own_hospitals_records(harness: Harness) -> None:
    assert harness.submit("anna", grant(WHOLE, purposes=("HRESCH",))) == OK
    assert harness.submit("anna", grant(IN_PERSON, "deny")) == OK
    assert [each for each in PURPOSES if may(harness, "doctor-a", each)] == []
    assert all(may(harness, "nurse-a", each) for each in PURPOSES), "a colleague"
    found = decision(harness, "doctor-a", RECORD)
    assert (found.why, [each.consent for each in found.considered]) == (
        "consent.denies",
        [IN_PERSON],
    )


@pytest.mark.guarantee("P8", "C20")
def test_denied_hospital_can_read_only_for_treatment(harness: Harness) -> None:
    assert harness.submit("anna", grant(WHOLE, "deny")) == OK
    assert [each for each in PURPOSES if may(harness, "doctor-a", each)] == ["TREAT", "ETREAT"]
    found = decision(harness, "doctor-a", RECORD)
    assert (found.basis, found.why) == ("author", "author.duty_to_treat")
    assert [each.consent for each in found.considered] == [WHOLE]


@pytest.mark.guarantee("P8", "C20")
def test_denied_hospital_reads_nothing_without_duty_to_treat(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE, "deny"))
    harness.set_parameters(duty_to_treat=0)
    assert not any(may(harness, "doctor-a", each) for each in PURPOSES)
    harness.set_parameters(duty_to_treat=1)
    harness.set_role("hospital-a", "laboratory")
    assert not any(may(harness, "doctor-a", each) for each in PURPOSES)


def test_permitted_clinician_can_read_at_a_denied_hospital(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE, "deny"), grant(IN_PERSON, purposes=("HRESCH",)))
    assert may(harness, "doctor-a", "HRESCH")
    assert not may(harness, "nurse-a", "HRESCH")


def test_denial_for_a_period_leaves_other_records_readable(harness: Harness) -> None:
    before = Period(0, harness.next_block.timestamp_ms)
    harness.submit("anna", grant(IN_PERSON, "deny", data_period=before))
    later = RecordPut(record_of("anna", "later"), GENERAL, 1, digest("later"), digest("k"))
    assert harness.submit("gateway-a", rotation(1), later) == OK
    assert not may(harness, "doctor-a")
    assert decision(harness, "doctor-a", later.record).permit
    assert not decision(harness, "doctor-a", everything()).permit, "part of the category is denied"


@pytest.mark.guarantee("C20")
@pytest.mark.parametrize("grantee", ["doctor-a", "hospital-a", "doctor-b", "hospital-b"])
@pytest.mark.parametrize("purposes", [(), ("TREAT",), ("ETREAT",), ("HRESCH",)])
@pytest.mark.parametrize("duty_to_treat", [True, False])
def test_lists_the_exact_exemptions_from_a_denial(
    harness: Harness, grantee: str, purposes: tuple[Purpose, ...], duty_to_treat: bool
) -> None:
    harness.set_parameters(duty_to_treat=int(duty_to_treat))
    theirs = record_of("anna", "theirs")
    assert harness.submit("gateway-b", opening(ANNA), put(theirs, "theirs")) == OK
    denial = consent_of("anna", grantee)
    assert harness.submit("anna", grant(denial, "deny", purposes=purposes)) == OK
    entry = queries.consent(harness.state, denial)
    assert entry is not None
    told = exemptions(decoded(harness.state), denial, entry)

    reader = f"doctor-{grantee[-1]}"
    own = RECORD if reader == "doctor-a" else theirs
    whys = {decision(harness, reader, own, each).why for each in PURPOSES}
    assert ("author.duty_to_treat" in told) == ("author.duty_to_treat" in whys)

    assert harness.submit(reader, emergency("crash")) == OK
    of_others = everything(category=SUMMARY, author=organization_owner("clinic"))
    found = decision(harness, reader, of_others, "ETREAT")
    assert found.why == "emergency"
    assert ("emergency" in told) == (denial in [each.consent for each in found.considered])


def test_non_treating_organization_has_no_exemptions(harness: Harness) -> None:
    denial = new_consent_id(ANNA, organization_owner("wholesaler"), bytes(16))
    assert harness.submit("anna", grant(denial, "deny")) == OK
    entry = queries.consent(harness.state, denial)
    assert entry is not None
    assert exemptions(decoded(harness.state), denial, entry) == ()


def test_permission_has_no_exemptions(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE))
    entry = queries.consent(harness.state, WHOLE)
    assert entry is not None
    assert exemptions(decoded(harness.state), WHOLE, entry) == ()


@pytest.mark.guarantee("G19", "P22")
@pytest.mark.parametrize("hospital", "ab")
def test_research_needs_a_permission_that_names_it(harness: Harness, hospital: str) -> None:
    reader, grantee = f"doctor-{hospital}", f"hospital-{hospital}"
    assert not decision(harness, reader, RECORD, "HRESCH").permit
    general = (grant(consent_of("anna", each, "general")) for each in (reader, grantee))
    assert harness.submit("anna", *general) == OK
    assert decision(harness, reader, RECORD, "HOPERAT").permit
    assert not decision(harness, reader, RECORD, "HRESCH").permit
    assert not may(harness, "doctor-a", "HRESCH")
    assert harness.submit("anna", grant(consent_of("anna", grantee), purposes=("HRESCH",))) == OK
    assert decision(harness, reader, RECORD, "HRESCH").permit
    assert may(harness, "doctor-a", "HRESCH") == (hospital == "a")
    assert harness.submit("anna", grant(consent_of("anna", reader), "deny")) == OK
    assert not decision(harness, reader, RECORD, "HRESCH").permit


def test_opt_out_policy_lets_only_the_author_do_research_until_denied(harness: Harness) -> None:
    opted_out = replace(harness.parameters, research_opt_out=1)
    harness.state.entries[PARAMETERS.key()] = PARAMETERS.encode(opted_out)
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))) == OK
    assert may(harness, "doctor-a", "HRESCH")
    assert not decision(harness, "doctor-b", RECORD, "HRESCH").permit
    assert harness.submit("anna", grant(WHOLE, "deny")) == OK
    assert not may(harness, "doctor-a", "HRESCH")


LATER_MS = 2**46
NARROW: dict[str, Any] = {
    "purposes": ("TREAT",),
    "categories": (GENERAL,),
    "data_period": Period(1, LATER_MS),
}


@pytest.mark.guarantee("G19", "P8")
@pytest.mark.parametrize("grantee", ["hospital-b", "doctor-b"])
@pytest.mark.parametrize("term", NARROW)
def test_denial_ends_the_earlier_permissions_that_it_covers(
    harness: Harness, grantee: str, term: str
) -> None:
    permission = grant(consent_of("anna", grantee, "yes"), **NARROW)
    denial = grant(consent_of("anna", grantee, "no"), "deny", **{term: NARROW[term]})
    assert harness.submit("anna", permission, grant(WHOLE, **NARROW)) == OK
    assert decision(harness, "doctor-b", RECORD).permit
    assert harness.submit("anna", denial) == OK
    assert not decision(harness, "doctor-b", RECORD).permit
    ended, other = (queries.consent(harness.state, each) for each in (permission.consent, WHOLE))
    assert ended is not None
    assert other is not None
    assert (ended.revoked_by, other.revoked_by) == (ANNA, None)
    assert harness.submit("anna", revoke(denial.consent)) == OK
    assert not decision(harness, "doctor-b", RECORD).permit, "lifting the denial grants nothing"


@pytest.mark.guarantee("G19", "P8")
@pytest.mark.parametrize(
    ("grantee", "permitted", "denied", "wins"),
    [
        ("doctor-b", {}, {}, True),
        ("doctor-a", {}, {}, False),
        ("hospital-b", NARROW, {"until_ms": LATER_MS}, True),
        ("hospital-b", NARROW, {"start_ms": LATER_MS}, True),
        ("hospital-b", NARROW | {"until_ms": LATER_MS}, {"start_ms": LATER_MS}, False),
        ("hospital-b", NARROW, {"data_period": Period(2, LATER_MS)}, True),
        ("hospital-b", NARROW, {"data_period": Period(0, 1)}, False),
        ("hospital-b", NARROW, {"purposes": ("HPAYMT",)}, False),
        ("hospital-b", NARROW, {"categories": (SUMMARY,)}, False),
        ("hospital-b", {"categories": (GENERAL,)}, {"purposes": ("TREAT",)}, True),
        ("hospital-b", {"categories": (GENERAL,)}, {"purposes": ("HRESCH",)}, False),
        ("hospital-b", {}, {"purposes": ("TREAT",)}, False),
        ("hospital-b", {}, {"categories": (GENERAL,)}, False),
    ],
)
def test_denial_keeps_other_permissions_and_names_those_that_win(
    harness: Harness, grantee: str, permitted: dict[str, Any], denied: dict[str, Any], wins: bool
) -> None:
    permission = grant(consent_of("anna", grantee, "yes"), **permitted)
    denial = grant(consent_of("anna", "hospital-b", "no"), "deny", **denied)
    assert harness.submit("anna", permission, denial) == OK
    entry = queries.consent(harness.state, denial.consent)
    assert entry is not None
    found = overriding(decoded(harness.state), denial.consent, entry, harness.timestamp_ms)
    assert list(found) == [permission.consent] * wins
    assert harness.submit("anna", revoke(permission.consent)) == OK, "it had not ended"


def test_denial_makes_room_in_a_full_list_of_permissions(harness: Harness) -> None:
    for number in range(ACTIVE_CONSENTS_MAX):
        permission = grant(consent_of("anna", "hospital-b", str(number)), **NARROW)
        assert harness.submit("anna", permission) == OK
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"), "deny")) == OK
    assert decision(harness, "doctor-b", RECORD).why == "consent.denies"
