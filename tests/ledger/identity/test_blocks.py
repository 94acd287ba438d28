"""Blocks and the purposes of services hold for transactions that bypass the gateway's checks."""

import pytest
from msgspec.structs import replace

from ledger.schema.identity import KeyRotate, LeaseDelegate, PrincipalBlock, PrincipalEnroll
from ledger.schema.record import RecordRetract
from tests.ledger.consent_harness import access, consent_of, decision, grant, request
from tests.ledger.harness import ENCRYPTION, Harness, key, person, put, record_of

RECORD, NEW = record_of("anna", "x-ray"), put(record_of("anna", "new"), "new")
STUDY = PrincipalEnroll(person("study"), "service", key("study").public, ENCRYPTION, ("HRESCH",))


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(RECORD)).ok
    return harness


def block(name: str) -> PrincipalBlock:
    return PrincipalBlock(person(name), blocked=True)


def test_one_of_two_administrators_who_block_each_other_remains(harness: Harness) -> None:
    second = PrincipalEnroll(person("second"), "administrator", key("second").public, ENCRYPTION)
    assert harness.submit("admin-a", second).ok
    first, other = harness.commit(
        harness.prepared("admin-a", block("second")), harness.prepared("second", block("admin-a"))
    ).results
    assert (first.ok, other.code) == (True, "principal.blocked")
    assert harness.submit("admin-a", block("admin-a")).code == "principal.own_block"


def test_block_ends_cosignatures_and_queued_writes(harness: Harness) -> None:
    cosigner = [("doctor-a", key("doctor-a"))]
    write = replace(NEW, actor=person("doctor-a"))
    assert harness.submit("admin-a", block("doctor-a")).ok
    assert harness.submit("gateway-a", write).code == "principal.blocked"
    assert harness.submit("gateway-a", NEW, approvals=cosigner).code == "approval.key_not_valid"
    overlapping = KeyRotate(person("doctor-a"), key("new").public, None, 60_000)
    assert harness.submit("admin-a", overlapping).ok
    assert harness.submit("gateway-a", NEW, approvals=cosigner).code == "approval.key_not_valid"
    assert harness.submit("gateway-a", write).ok


def test_research_service_only_reads_for_research(harness: Harness) -> None:
    consent = consent_of("anna", "hospital-a")
    assert harness.submit("admin-a", STUDY).ok
    assert harness.submit("anna", grant(consent, purposes=("HRESCH", "TREAT"))).ok
    assert decision(harness, "study", RECORD).why == "reader.wrong_purpose"
    read = access("1", RECORD, actor="study", cited=consent)
    for sender, action in (
        ("study", read),
        ("study", NEW),
        ("study", RecordRetract(RECORD, 2)),
        ("study", request("please")),
        ("gateway-a", read),
        ("gateway-a", replace(NEW, actor=STUDY.principal)),
        ("admin-a", LeaseDelegate(STUDY.principal, ("clinician",))),
    ):
        assert harness.submit(sender, action).code == "service.wrong_purpose", action
    for borrowed in (
        replace(read, actor=person("doctor-a")),
        replace(NEW, actor=person("doctor-a")),
    ):
        assert harness.submit("study", borrowed).code in {"access.not_reader", "record.not_actor"}
    assert harness.submit("study", replace(read, purpose="HRESCH")).ok


def test_rejects_what_does_not_apply_to_a_principal(harness: Harness) -> None:
    assert harness.submit("admin-a", block("doctor-a")).ok
    for action, code in (
        (replace(STUDY, kind="clinician"), "principal.not_service"),
        (block("gateway-a"), "principal.is_gateway"),
        (block("nobody"), "principal.unknown"),
        (PrincipalBlock(person("auditor-a"), blocked=False), "principal.not_blocked"),
        (PrincipalBlock(person("doctor-a"), blocked=False), "principal.needs_new_key"),
    ):
        assert harness.submit("admin-a", action).code == code
