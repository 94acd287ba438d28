"""A card whose own ID is erased keeps its authority over the IDs that are not (ADR 0071)."""

import pytest

from ledger.actions import Action
from ledger.ids import emergency_summary, owner_of
from ledger.schema.care import (
    ERASURE,
    TOMBSTONE,
    EmergencyReview,
    ErasureApprove,
    ErasureCancel,
)
from ledger.state import decoded
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_B,
    IMAGING,
    appointment,
    consent_of,
    decision,
    emergency,
    erasure,
    everything,
    grant,
    hold,
    plan,
    request,
)
from tests.ledger.harness import (
    Harness,
    digest,
    join_proposal,
    key,
    opening,
    person,
    put,
    record_of,
    registration,
    separation,
)

GUEST, X_RAY = person("guest"), record_of("guest", "x-ray")
DENIAL = grant(consent_of("anna", "doctor-b"), "deny")
DECISIONS: dict[str, tuple[str, Action]] = {
    "denial": ("anna", DENIAL),
    "permission": ("anna", grant(consent_of("anna", "hospital-a"))),
    "proxy's denial": ("carer", DENIAL),
    "erasure": ("anna", erasure("again")),
    "emergency": ("doctor-a", emergency("collapse")),
    "access request": ("doctor-a", request("referral")),
}
DATA: dict[str, tuple[str, Action]] = {
    "record": ("gateway-a", put(record_of("anna", "new"), "new")),
    "category": ("gateway-a", opening(ANNA, IMAGING)),
    "care plan": ("doctor-a", plan("diet")),
    "hold": ("admin-a", hold()),
}


@pytest.fixture
def harness() -> Harness:
    """Hospital B's guest is joined to Anna's card. Only hospital A has approved her erasure."""
    harness = Harness()
    assert harness.register("anna").ok
    assert harness.submit("anna", grant(consent_of("anna", "hospital-b"))).ok
    assert harness.submit("gateway-b", registration("guest"), put(X_RAY, "x-ray")).ok
    assert harness.approved("gateway-b", join_proposal("guest", "anna"), "anna").ok
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("anna", erasure()).ok
    erase(harness, ANNA)
    cosigned = [("carer", key("carer"))]
    assert harness.submit("anna", appointment("carer", new=True), approvals=cosigned).ok
    return harness


def open_part(harness: Harness, patient: bytes) -> bytes | None:
    parts = (part for part, entry in ERASURE.scan(harness.state) if entry.ended_ms is None)
    return next((part for part in parts if owner_of(part) == patient), None)


def erase(harness: Harness, patient: bytes) -> None:
    while part := open_part(harness, patient):
        assert harness.submit("auditor-r", ErasureApprove(part)).ok


@pytest.mark.parametrize("name", DECISIONS)
@pytest.mark.parametrize("rest", ["unanswered", "held", "declined", "erased", "separated"])
def test_card_decides_as_long_as_any_of_its_ids_remains(
    harness: Harness, name: str, rest: str
) -> None:
    part = open_part(harness, GUEST)
    assert part is not None
    if rest == "held":
        assert harness.submit("admin-b", hold(patient="guest", category=IMAGING)).ok
    elif rest == "declined":
        assert harness.submit("auditor-b", ErasureCancel(part, None)).ok
    elif rest == "erased":
        erase(harness, GUEST)
    elif rest == "separated":
        assert harness.approved("gateway-b", separation("anna", "guest", actor="doctor-b")).ok
    expected = "scope.erased" if rest in {"erased", "separated"} else "ok"
    assert harness.submit(*DECISIONS[name]).code == expected


@pytest.mark.parametrize("name", DATA)
def test_erased_id_takes_no_data_while_others_remain(harness: Harness, name: str) -> None:
    assert harness.submit(*DATA[name]).code == "scope.erased"


def test_decisions_of_the_card_reach_only_what_remains(harness: Harness) -> None:
    summary = everything("guest", emergency_summary(GUEST), HOSPITAL_B)
    assert decision(harness, "doctor-b", X_RAY).permit
    assert not decision(harness, "doctor-a", summary, "ETREAT").permit
    for name in ("denial", "emergency"):
        assert harness.submit(*DECISIONS[name]).ok
    assert not decision(harness, "doctor-b", X_RAY).permit
    assert decision(harness, "doctor-a", summary, "ETREAT").permit
    own = everything("anna", emergency_summary(ANNA))
    assert decision(harness, "doctor-a", own, "ETREAT").why == "scope.erased"


def test_notes_for_the_erased_card_are_erased_with_the_rest(harness: Harness) -> None:
    asked = request("referral")
    opened = emergency("collapse")
    review = EmergencyReview(opened.emergency, "justified", digest("review"))
    assert harness.submit("doctor-b", opened).ok
    assert harness.submit("doctor-a", asked).ok
    harness.pass_time(harness.parameters.emergency_ms)
    assert harness.submit("auditor-r", review).ok
    erase(harness, GUEST)
    for note in (asked.note, opened.note, review.note):
        assert note is not None
        assert TOMBSTONE.get(decoded(harness.state), note) is not None
