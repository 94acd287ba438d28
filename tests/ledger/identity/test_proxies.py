"""Only patients appoint proxies, for a limited scope and time (invariant 2 of
docs/internals/ledger.md)."""

import pytest

from chain.block import OK, Result
from ledger.queries import principal
from ledger.schema.consent import APPOINTMENT, ProxyRevoke
from ledger.schema.identity import KeyRotate
from tests.ledger.consent_harness import (
    ANNA,
    IMAGING,
    access,
    appointment,
    consent_of,
    decision,
    everything,
    grant,
    revoke,
)
from tests.ledger.harness import GENERAL, Harness, key, opening, person, put, record_of

RECORD = record_of("anna", "x-ray")
FOR_B = consent_of("anna", "hospital-b")
COSIGNED = [("carol", key("carol"))]


@pytest.fixture
def harness() -> Harness:
    """Sets up the patients Anna and Ben. Carol is not on the ledger yet."""
    harness = Harness()
    harness.register("anna")
    harness.register("ben")
    harness.submit("gateway-a", put(RECORD))
    return harness


def test_new_proxy_grants_and_reads_until_revoked(harness: Harness) -> None:
    assert harness.submit("anna", appointment("carol", new=True), approvals=COSIGNED) == OK
    entry = principal(harness.state, person("carol"))
    assert entry is not None
    assert (entry.kind, entry.organization) == ("proxy", "hospital-a")
    assert harness.submit("carol", grant(FOR_B)) == OK
    assert decision(harness, "carol", RECORD).basis == "proxy"
    assert harness.submit("carol", access("a", RECORD, actor="carol", basis="proxy")) == OK

    assert harness.submit("anna", ProxyRevoke(ANNA, person("carol"))) == OK
    assert harness.submit("carol", revoke(FOR_B)) == Result(
        "proxy.not_appointed", "actions[0].consent"
    )
    assert not decision(harness, "carol", RECORD).permit
    assert harness.submit("carol", access("b", RECORD, actor="carol", basis="proxy")).code == (
        "access.basis_not_active"
    )
    ((proxy, gone),) = APPOINTMENT.page(harness.state, ANNA, limit=9)
    assert (proxy, gone.revoked_ms) == (person("carol"), harness.timestamp_ms - 2_000)
    assert APPOINTMENT.page(harness.state, ANNA, limit=9, after=proxy) == ()
    assert not decision(harness, "doctor-b", RECORD).permit


def test_another_patient_can_be_a_proxy_after_cosigning(harness: Harness) -> None:
    assert harness.submit("anna", appointment("ben")) == Result(
        "approval.missing", "actions[0].proxy"
    )
    assert harness.submit("anna", appointment("ben"), approvals=[("ben", key("ben"))]) == OK
    assert harness.submit("ben", grant(FOR_B)) == OK
    assert decision(harness, "ben", everything()).basis == "proxy"
    assert decision(harness, "ben", record_of("anna", "x-ray")).permit


def test_proxy_must_cosign_with_their_own_key(harness: Harness) -> None:
    stolen = [("ben", key("carol"))]
    assert harness.submit("anna", appointment("ben"), approvals=stolen).code == (
        "approval.key_not_valid"
    )
    missing = harness.submit("anna", appointment("carol", new=True))
    assert missing == Result("approval.missing", "actions[0].keys.signing_key")
    assert principal(harness.state, person("carol")) is None


def test_only_patients_appoint_and_never_themselves(harness: Harness) -> None:
    own = [("anna", key("anna"))]
    assert harness.submit("anna", appointment("anna"), approvals=own) == Result(
        "proxy.self_appointed", "actions[0].proxy"
    )
    harness.submit("anna", appointment("carol", new=True), approvals=COSIGNED)
    for stranger in ("carol", "doctor-a", "admin-a", "guardian-a"):
        assert harness.submit(
            stranger, appointment("ben"), approvals=[("ben", key("ben"))]
        ).code == ("sender.wrong_kind")


def test_staff_cannot_be_proxies(harness: Harness) -> None:
    for staff in ("doctor-a", "admin-a", "gateway-b", "nobody"):
        approvals = [(staff, key(staff))]
        assert (
            harness.submit("anna", appointment(staff), approvals=approvals).code == "proxy.unknown"
        )
    taken = harness.submit(
        "anna", appointment("doctor-a", new=True), approvals=[("doctor-a", key("doctor-a"))]
    )
    assert taken.code == "principal.exists"


@pytest.mark.guarantee("P18")
def test_rejects_actions_beyond_the_proxys_scope(harness: Harness) -> None:
    scope = appointment("carol", "consent", categories=[IMAGING], new=True)
    harness.submit("anna", scope, approvals=COSIGNED)
    for beyond in (
        grant(FOR_B),
        grant(FOR_B, categories=[GENERAL]),
        grant(FOR_B, categories=[GENERAL, IMAGING]),
    ):
        assert harness.submit("carol", beyond) == Result("proxy.beyond_scope", "actions[0].consent")
    assert harness.submit("carol", grant(FOR_B, categories=[IMAGING])) == OK
    other = consent_of("anna", "hospital-b", "the patient's")
    harness.submit("anna", grant(other))
    assert harness.submit("carol", revoke(other)).code == "proxy.beyond_scope"
    assert harness.submit("carol", revoke(FOR_B)) == OK
    assert not decision(harness, "carol", everything(category=IMAGING)).permit

    reader = appointment("carol", "read", categories=[IMAGING])
    assert harness.submit("anna", reader, approvals=COSIGNED) == OK
    again = consent_of("anna", "hospital-b", "again")
    assert harness.submit("carol", grant(again, categories=[IMAGING])).code == "proxy.beyond_scope"
    assert decision(harness, "carol", everything(category=IMAGING)).permit
    assert not decision(harness, "carol", everything()).permit


def test_appointment_validity_follows_block_time(harness: Harness) -> None:
    now_ms = harness.next_block.timestamp_ms
    for wrong, code in (
        (appointment("carol", new=True, start_ms=now_ms - 1), "validity.retroactive"),
        (appointment("carol", new=True, until_ms=now_ms), "validity.ended"),
    ):
        assert harness.submit("anna", wrong, approvals=COSIGNED).code == code
    begins_ms = harness.next_block.timestamp_ms + 10_000
    short = appointment("carol", new=True, start_ms=begins_ms, until_ms=begins_ms + 10_000)
    assert harness.submit("anna", short, approvals=COSIGNED) == OK
    assert harness.submit("carol", grant(FOR_B)).code == "proxy.not_appointed"
    harness.timestamp_ms = begins_ms - 1_000
    assert harness.submit("carol", grant(FOR_B)) == OK
    harness.timestamp_ms = begins_ms + 9_000
    assert harness.submit("carol", revoke(FOR_B)).code == "proxy.not_appointed"


def test_only_patient_or_proxy_ends_an_appointment(harness: Harness) -> None:
    end = ProxyRevoke(ANNA, person("carol"))
    assert harness.submit("anna", end).code == "proxy.not_appointed"
    harness.submit("anna", appointment("carol", new=True), approvals=COSIGNED)
    assert harness.bars(end, "doctor-a")
    assert harness.submit("ben", end) == Result("proxy.not_party", "actions[0].patient")
    assert harness.submit("carol", end) == OK
    assert harness.submit("carol", end).code == "proxy.not_appointed"


def test_proxy_cannot_write_records_or_open_categories(harness: Harness) -> None:
    harness.submit("anna", appointment("carol", new=True), approvals=COSIGNED)
    assert harness.submit("carol", put(record_of("anna", "x"))).code == "sender.wrong_kind"
    assert harness.submit("carol", opening(ANNA, IMAGING)).code == "sender.wrong_kind"


def test_only_the_proxy_rotates_their_keys(harness: Harness) -> None:
    harness.submit("anna", appointment("carol", new=True), approvals=COSIGNED)
    rotation = KeyRotate(person("carol"), key("new").public, None, 0)
    approvals = [("carol", key("new"))]
    assert harness.submit("admin-a", rotation, approvals=approvals).code == "key.not_permitted"
    assert harness.submit("carol", rotation, approvals=approvals) == OK
