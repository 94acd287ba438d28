"""Members cannot fill a patient's pages with requests, care plans or readers' names."""

from typing import Any

import pytest

from chain.block import OK
from ledger.ids import new_consent_id, organization_owner
from ledger.schema.consent import AccessDecide, ReaderIntroduce
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_B,
    IMAGING,
    access,
    case_of,
    consent_of,
    grant,
    logged,
    plan,
    request,
    revoke,
)
from tests.ledger.harness import GENERAL, Harness, digest, person

WHOLESALER = organization_owner("wholesaler")


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    return harness


@pytest.mark.parametrize(
    ("sender", "denied", "terms", "may_ask"),
    [
        ("gateway-w", WHOLESALER, {}, False),
        ("gateway-w", WHOLESALER, {"purposes": ("HRESCH",)}, False),
        ("gateway-w", HOSPITAL_B, {}, True),
        ("doctor-b", HOSPITAL_B, {}, False),
        ("doctor-b", HOSPITAL_B, {"categories": [GENERAL]}, False),
        ("doctor-b", HOSPITAL_B, {"categories": [IMAGING]}, True),
        ("doctor-b", HOSPITAL_B, {"purposes": ("HRESCH",)}, True),
        ("doctor-b", person("doctor-b"), {}, False),
        ("nurse-b", person("doctor-b"), {}, True),
    ],
)
def test_a_denied_sender_cannot_ask(
    harness: Harness, sender: str, denied: bytes, terms: dict[str, Any], may_ask: bool
) -> None:
    denial, ask = new_consent_id(ANNA, denied, person("no")), request("ask", categories=[GENERAL])
    assert harness.submit("anna", grant(denial, "deny", **terms)) == OK
    assert harness.submit(sender, ask).code == ("ok" if may_ask else "access.sender_denied")
    if not may_ask:
        assert harness.submit("anna", revoke(denial)) == OK
        assert harness.submit(sender, ask) == OK


def test_a_member_has_one_open_request_for_each_patient(harness: Harness) -> None:
    harness.register("ben")
    assert harness.submit("doctor-b", request("a"), request("b")).code == "access.request_open"
    assert harness.submit("doctor-b", request("a"), request("b", "ben")) == OK
    assert harness.submit("nurse-b", request("c")).code == "access.request_open"
    assert harness.submit("gateway-w", request("d")) == OK
    assert harness.submit("anna", AccessDecide(case_of("anna", "a"), "deny", None)) == OK
    assert harness.submit("nurse-b", request("e", until_ms=harness.timestamp_ms + 9_000)) == OK
    assert harness.submit("nurse-b", request("f")).code == "access.request_open"
    harness.timestamp_ms += 9_000
    assert harness.submit("nurse-b", request("f")) == OK


def test_a_denied_clinician_cannot_propose_a_plan(harness: Harness) -> None:
    assert harness.submit("anna", grant(consent_of("anna", "doctor-a"), "deny")) == OK
    assert harness.submit("doctor-a", plan("knee")).code == "careplan.not_reader"
    assert harness.submit("nurse-a", plan("knee")) == OK


def test_a_read_of_nothing_carries_no_name(harness: Harness) -> None:
    consent = new_consent_id(ANNA, WHOLESALER, person("yes"))
    assert harness.submit("anna", grant(consent)) == OK
    for read, code in (
        (access("a", actor="gateway-w", author=WHOLESALER, basis="author"), "owner.not_permitted"),
        (access("b", actor="gateway-w", cited=consent), "ok"),
    ):
        assert harness.submit("gateway-w", read) == OK
        name = ReaderIntroduce(logged(harness, read), digest("Buy now"))
        assert harness.submit("gateway-w", name).code == code
