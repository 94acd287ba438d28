"""Tests the rules for key custodians (ADR 0067)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.access.patient_queries import is_erased
from ledger.ids import restricted_category
from ledger.schema.care import ErasureApprove
from ledger.schema.custodians import CustodiansApprove, CustodiansName
from ledger.schema.succession import HandoverOffer
from tests.ledger.consent_harness import (
    access,
    consent_of,
    erasure,
    grant,
    key_grant,
    key_split,
    logged,
    revoke,
    rotation,
    share_grant,
)
from tests.ledger.governance_harness import (
    agree,
    decide,
    departure,
    hand_over,
    reinstatement,
    remove_validator,
    suspension,
)
from tests.ledger.harness import ENCRYPTION, Harness, digest, opening, person, put, record_of

A, B, W = "hospital-a", "hospital-b", "wholesaler"
CONSENT = consent_of("anna", B)
APPROVAL = CustodiansApprove((B, W), "unrestricted")
SUMMARIES = CustodiansName((B, W), "summaries")


def naming(*members: str) -> CustodiansName:
    return CustodiansName(members, "unrestricted")


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("admin-a", naming(B, W)) == OK
    assert harness.submit("auditor-a", APPROVAL) == OK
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


@pytest.mark.guarantee("G31")
def test_only_the_author_splits_covered_keys_for_its_custodians(harness: Harness) -> None:
    split, restricted = key_split("anna", (B, W), "new"), restricted_category(person("anna"))
    assert harness.submit("gateway-b", split).code == "successor.other"
    assert harness.submit("gateway-a", opening(person("anna"), restricted)) == OK
    for wrong in (key_split("anna", (B, B), "new"), replace(split, category=restricted)):
        assert harness.submit("gateway-a", wrong).code == "custodians.changed"
    assert harness.submit("admin-a", SUMMARIES) == OK
    assert harness.submit("gateway-a", split).code == "custodians.changed"


@pytest.mark.guarantee("G31")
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


@pytest.mark.guarantee("G33")
@pytest.mark.parametrize("before", [naming(), SUMMARIES])
def test_naming_or_widening_needs_the_members_own_officer(
    harness: Harness, before: CustodiansName
) -> None:
    split = key_split("anna", (B, W), "new")
    assert harness.submit("admin-a", before, naming(B, W), naming(B, W)) == OK
    assert harness.bars(APPROVAL, "admin-a", "gateway-a", "doctor-a")
    for officer, approval in (
        ("auditor-r", APPROVAL),
        ("auditor-a", replace(APPROVAL, coverage="summaries")),
    ):
        assert harness.submit(officer, approval).code == "custodians.not_proposed"
    assert harness.submit("gateway-a", split).code == "custodians.changed"
    assert harness.submit("auditor-a", APPROVAL) == OK
    assert harness.submit("gateway-a", split) == OK


@pytest.mark.parametrize(
    ("event", "code"),
    [
        ("withdrawn", "custodians.not_proposed"),
        ("expired", "custodians.not_proposed"),
        ("admin-a", "custodians.not_proposed"),
        (A, "custodians.not_proposed"),
        (W, "custodians.unusable"),
    ],
)
def test_approval_checks_what_happened_since_the_proposal(event: str, code: str) -> None:
    harness = Harness()
    assert harness.submit("admin-a", naming(B, W)) == OK
    if event == "withdrawn":
        assert harness.submit("admin-a", naming()) == OK
    elif event == "expired":
        harness.pass_time(30 * DAY_MS)
    elif event in {A, W}:
        agree(harness, suspension("out", event), event)
    else:
        harness.suspend(person(event))
    if event == A:
        agree(harness, reinstatement("back", A), A)
    assert harness.submit("auditor-a", APPROVAL).code == code


@pytest.mark.guarantee("G34")
@pytest.mark.parametrize(
    ("change", "retires"), [(naming(), True), (SUMMARIES, True), (naming(W, B), False)]
)
def test_former_custodians_shares_open_no_later_record(
    harness: Harness, change: CustodiansName, *, retires: bool
) -> None:
    harness.register("bert", "gateway-b")
    assert harness.submit("admin-a", change) == OK
    written = harness.submit("gateway-a", put(record_of("anna", "old key")))
    assert written.code == ("category.epoch_not_current" if retires else "ok")
    later = replace(put(record_of("anna", "new key"), "later"), epoch=1)
    assert harness.submit("gateway-a", rotation(1), later) == OK
    assert harness.submit("gateway-b", put(record_of("bert", "other author"), "b")) == OK
    harness.register("cleo")
    assert harness.submit("gateway-a", put(record_of("cleo", "new patient"), "c")) == OK


@pytest.mark.guarantee("G35")
@pytest.mark.parametrize("has_left", [False, True])
def test_handover_needs_erased_shares_but_not_their_author(
    harness: Harness, *, has_left: bool
) -> None:
    harness.set_role(W, "hospital")
    remove_validator(harness, W)
    split = key_split("anna", (B, W), "new")
    erasing = replace(split, split=None)
    assert harness.submit("gateway-b", erasing).code == "successor.other"
    voters = ["admin-b", "admin-r", "admin-a"]
    if has_left:
        remove_validator(harness, A)
        agree(harness, departure("gone", A), A)
        voters.pop()
    assert decide(harness, departure("out", W, B), voters) == OK
    if not has_left:
        for sender, action, code in (
            ("admin-a", naming(W, B), "custodians.same_holder"),
            ("gateway-a", split, "custodians.changed"),
            ("gateway-a", put(record_of("anna", "later")), "category.epoch_not_current"),
        ):
            assert harness.submit(sender, action).code == code
    offer = HandoverOffer(person("out"), (ENCRYPTION.hash,), digest("early"))
    assert harness.submit("admin-w", offer).code == "handover.shares_remain"
    assert harness.submit("gateway-b", split).code == "successor.other"
    assert harness.submit("gateway-b", erasing) == OK
    assert is_erased(harness.state, digest("shares split"))
    hand_over(harness, person("out"), W, B)


def test_custodian_cannot_write_a_patients_own_key_grant(harness: Harness) -> None:
    claim = access("own", actor="anna", purpose="PATRQT", basis="patient")
    assert harness.submit("anna", claim) == OK
    granted = harness.submit("gateway-w", share_grant(logged(harness, claim), W))
    assert granted.code == "key.granted_already"
