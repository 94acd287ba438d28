"""The reach of a patient's denial, including at the organization that wrote the record (invariant 3
of docs/ledger.md)."""

import pytest

from chain.block import OK
from ledger.access import patient_queries as queries
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.fields import Period, Purpose
from ledger.schema.policies import Policies
from ledger.schema.record import RecordPut
from tests.ledger.consent_harness import (
    ANNA,
    SUMMARY,
    access,
    consent_of,
    decision,
    emergency,
    everything,
    grant,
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
    assert harness.submit("doctor-a", put(RECORD), opening(ANNA, SUMMARY)) == OK
    return harness


def may(harness: Harness, reader: str, purpose: Purpose = "TREAT") -> bool:
    """Returns whether `reader` may read as the author's staff, checking decision and access log."""
    claim = access(f"{reader} {purpose}", RECORD, actor=reader, purpose=purpose, basis="author")
    logs = harness.submit(reader, claim).ok
    found = decision(harness, reader, RECORD, purpose)
    assert found.permit == logs
    return logs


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


def test_denied_hospital_can_read_only_for_treatment(harness: Harness) -> None:
    assert harness.submit("anna", grant(WHOLE, "deny")) == OK
    assert [each for each in PURPOSES if may(harness, "doctor-a", each)] == ["TREAT", "ETREAT"]
    found = decision(harness, "doctor-a", RECORD)
    assert (found.basis, found.why) == ("author", "author.duty_to_treat")
    assert [each.consent for each in found.considered] == [WHOLE]


def test_denied_hospital_reads_nothing_without_duty_to_treat(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE, "deny"))
    harness.set_policies(Policies(duty_to_treat=False))
    assert not any(may(harness, "doctor-a", each) for each in PURPOSES)
    harness.set_policies(Policies(treating_roles=("clinic",)))
    assert not any(may(harness, "doctor-a", each) for each in PURPOSES)


def test_permitted_clinician_can_read_at_a_denied_hospital(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE, "deny"), grant(IN_PERSON, purposes=("HRESCH",)))
    assert may(harness, "doctor-a", "HRESCH")
    assert not may(harness, "nurse-a", "HRESCH")


def test_denial_for_a_period_leaves_other_records_readable(harness: Harness) -> None:
    before = Period(0, harness.next_block.timestamp_ms)
    harness.submit("anna", grant(IN_PERSON, "deny", data_period=before))
    later = RecordPut(record_of("anna", "later"), GENERAL, 1, digest("later"), digest("k"))
    assert harness.submit("nurse-a", rotation(1), later) == OK
    assert not may(harness, "doctor-a")
    assert decision(harness, "doctor-a", later.record).permit
    assert not decision(harness, "doctor-a", everything()).permit, "part of the category is denied"


@pytest.mark.parametrize("grantee", ["doctor-a", "hospital-a", "doctor-b", "hospital-b"])
@pytest.mark.parametrize("purposes", [(), ("TREAT",), ("ETREAT",), ("HRESCH",)])
@pytest.mark.parametrize("duty_to_treat", [True, False])
def test_lists_the_exact_exemptions_from_a_denial(
    harness: Harness, grantee: str, purposes: tuple[Purpose, ...], duty_to_treat: bool
) -> None:
    harness.set_policies(Policies(duty_to_treat=duty_to_treat))
    theirs = record_of("anna", "theirs")
    assert harness.submit("doctor-b", opening(ANNA), put(theirs, "theirs")) == OK
    denial = consent_of("anna", grantee)
    assert harness.submit("anna", grant(denial, "deny", purposes=purposes)) == OK
    entry = queries.consent(harness.state, denial)
    assert entry is not None
    told = queries.exemptions_from(harness.state, denial, entry)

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
    assert queries.exemptions_from(harness.state, denial, entry) == ()


def test_permission_has_no_exemptions(harness: Harness) -> None:
    harness.submit("anna", grant(WHOLE))
    entry = queries.consent(harness.state, WHOLE)
    assert entry is not None
    assert queries.exemptions_from(harness.state, WHOLE, entry) == ()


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
    harness.set_policies(Policies(research_opt_out=True))
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))) == OK
    assert may(harness, "doctor-a", "HRESCH")
    assert not decision(harness, "doctor-b", RECORD, "HRESCH").permit
    assert harness.submit("anna", grant(WHOLE, "deny")) == OK
    assert not may(harness, "doctor-a", "HRESCH")
