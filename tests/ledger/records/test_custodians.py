"""Tests the rules for key custodians (ADR 0067)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from ledger.access.patient_queries import is_erased
from ledger.ids import restricted_category
from ledger.schema.care import ErasureApprove
from ledger.schema.custodians import CUSTODIAN_PAIR, CustodiansName
from tests.ledger.consent_harness import (
    access,
    consent_of,
    erasure,
    grant,
    key_grant,
    key_split,
    logged,
    revoke,
    share_grant,
)
from tests.ledger.governance_harness import agree, decide, departure, remove_validator, suspension
from tests.ledger.harness import Harness, digest, opening, person, put, record_of

A, B, W = "hospital-a", "hospital-b", "wholesaler"
CONSENT = consent_of("anna", B)


def naming(*members: str) -> CustodiansName:
    return CustodiansName(members, "unrestricted")


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("admin-a", naming(B, W)) == OK
    assert harness.submit("gateway-a", key_split("anna", (B, W))) == OK
    return harness


@pytest.fixture
def read(harness: Harness) -> bytes:
    record = record_of("anna", "x-ray")
    claim = access("read", record, actor="doctor-b", cited=CONSENT)
    for sender, action in (
        ("gateway-a", put(record)),
        ("anna", grant(CONSENT)),
        ("doctor-b", claim),
    ):
        assert harness.submit(sender, action) == OK
    return logged(harness, claim)


@pytest.mark.parametrize(
    ("second", "code"),
    [
        (B, "custodians.not_two"),
        (A, "custodians.not_two"),
        ("nobody", "organization.unknown"),
        ("regulator", "custodians.unusable"),
        (W, "custodians.unusable"),
    ],
)
def test_rejection_points_to_the_unsuitable_member(
    harness: Harness, second: str, code: str
) -> None:
    agree(harness, suspension("out", W), W)
    assert harness.submit("admin-a", naming(B, second)) == Result(code, "actions[0].members[1]")


def test_only_the_author_splits_covered_keys_for_its_custodians(harness: Harness) -> None:
    split, restricted = key_split("anna", (B, W), "new"), restricted_category(person("anna"))
    assert harness.submit("gateway-b", split).code == "successor.other"
    assert harness.submit("gateway-a", opening(person("anna"), restricted)) == OK
    for wrong in (key_split("anna", (B, B), "new"), replace(split, category=restricted)):
        assert harness.submit("gateway-a", wrong).code == "custodians.changed"
    assert harness.submit("admin-a", CustodiansName((B, W), "summaries")) == OK
    assert harness.submit("gateway-a", split).code == "custodians.changed"


def test_share_follows_the_rule_for_keys(harness: Harness, read: bytes) -> None:
    assert harness.submit("gateway-w", share_grant(read, B)).code == "share.not_held"
    assert harness.submit("gateway-w", share_grant(read, W)) == OK
    assert harness.submit("gateway-w", share_grant(read, W)).code == "key.granted_already"
    assert harness.submit("anna", revoke(CONSENT)) == OK
    assert harness.submit("gateway-b", share_grant(read, B)).code == "access.basis_not_active"


def test_every_share_is_erased(harness: Harness, read: bytes) -> None:
    assert harness.submit("gateway-w", share_grant(read, W)) == OK
    assert harness.submit("gateway-a", key_split("anna", (B, W), "new")) == OK
    assert harness.submit("gateway-b", share_grant(read, B)).code == "share.not_held"
    assert harness.submit("gateway-b", share_grant(read, B, "new")) == OK
    assert harness.submit("gateway-a", key_grant(read)) == OK
    hashes = [
        digest(it) for it in ("shares split", f"split from {W}", "shares new", f"new from {B}")
    ]
    assert [is_erased(harness.state, it) for it in hashes] == [True, True, False, False]
    assert harness.submit("anna", erasure()) == OK
    assert harness.submit("admin-a", ErasureApprove(erasure().erasure)) == OK
    assert all(is_erased(harness.state, it) for it in hashes)


def test_no_member_inherits_both_shares() -> None:
    harness = Harness()
    remove_validator(harness, B)
    assert harness.submit("admin-w", naming(A, B)) == OK
    assert harness.submit("admin-a", departure("out", B, A)).code == "custodians.same_holder"
    assert harness.submit("admin-w", naming()) == OK
    decide(harness, departure("out", B, A), ("admin-a", "admin-r", "admin-w"))
    assert harness.submit("admin-w", naming(B, A)).code == "custodians.same_holder"


def test_former_members_naming_blocks_no_succession() -> None:
    harness = Harness()
    remove_validator(harness, W)
    assert harness.submit("admin-w", naming(A, B)) == OK
    agree(harness, departure("out", W), W)
    assert list(CUSTODIAN_PAIR.scan(harness.state)) == []


def test_custodian_cannot_write_a_patients_own_key_grant(harness: Harness) -> None:
    claim = access("own", actor="anna", purpose="PATRQT", basis="patient")
    assert harness.submit("anna", claim) == OK
    granted = harness.submit("gateway-w", share_grant(logged(harness, claim), W))
    assert granted.code == "key.granted_already"
