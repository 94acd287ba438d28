"""What a proxy has set up ends with their appointment, and never overrides the patient's denial."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from chain.block import OK
from ledger.actions import Action
from ledger.ids import access_id, restricted_category
from ledger.rules import RULES
from ledger.schema.care import (
    GOAL_REPORT,
    CarePlanRespond,
    ErasureApprove,
    ErasureCancel,
    GoalReport,
)
from ledger.schema.consent import (
    ACCESS,
    DISPUTE,
    AccessDecide,
    AccessDispute,
    ProxyRevoke,
)
from ledger.schema.discovery import FINDABLE
from ledger.schema.fields import StandingKey
from ledger.schema.identity import KeyRotate
from ledger.schema.identity_change import IdentityCancel
from ledger.senders import Senders
from tests.ledger.consent_harness import (
    ANNA,
    HOSPITAL_A,
    IMAGING,
    access,
    appointment,
    case_of,
    consent_of,
    decision,
    erasure,
    everything,
    grant,
    hide,
    plan,
    request,
    revoke,
)
from tests.ledger.harness import GENERAL, Harness, digest, key, person, put, record_of

RECORD, KNEE = record_of("anna", "x-ray"), case_of("anna", "knee")
FOR_B, FOR_DOCTOR = consent_of("anna", "hospital-b"), consent_of("anna", "doctor-b")
OWN = consent_of("anna", "doctor-b", "own")
RESTRICTED = restricted_category(ANNA)
STANDING = (StandingKey(GENERAL, HOSPITAL_A, 0, digest("standing")),)
COSIGNED = [("carol", key("carol"))]
DISMISSAL = ProxyRevoke(ANNA, person("carol"))
ACCEPTANCE = CarePlanRespond(KNEE, 1, "accept", None)
TERM_MS = 600_000


def appointed() -> Harness:
    """Returns a ledger on which Carol is Anna's proxy for `TERM_MS`."""
    harness = Harness()
    harness.register("anna")
    assert harness.submit("gateway-a", put(RECORD)) == OK
    assert harness.submit("doctor-a", plan("knee")) == OK
    term = appointment("carol", new=True, until_ms=harness.timestamp_ms + TERM_MS)
    assert harness.submit("anna", term, approvals=COSIGNED) == OK
    return harness


def reads(harness: Harness) -> bool:
    return decision(harness, "doctor-b", RECORD).permit


class Arrangement(NamedTuple):
    """What Carol signs after the steps `before`, and whether it `stays` after her appointment."""

    action: Action
    in_effect: Callable[[Harness], bool]
    stays: bool = False
    before: tuple[tuple[str, Action], ...] = ()


REPORT = GoalReport(KNEE, person("report"), digest("progress"))
READ = access("read", RECORD, actor="carol", basis="proxy")
ARRANGEMENTS = {
    "permission": Arrangement(grant(FOR_B), reads),
    "long permission": Arrangement(grant(FOR_DOCTOR, until_ms=1 << 47), reads),
    "standing key": Arrangement(grant(FOR_B, standing=STANDING), reads),
    "approved request": Arrangement(
        AccessDecide(case_of("anna", "ask"), "permit", FOR_B),
        reads,
        before=(("doctor-b", request("ask")), ("carol", grant(FOR_B))),
    ),
    "accepted plan": Arrangement(ACCEPTANCE, lambda it: it.submit("doctor-a", REPORT).ok),
    "erasure": Arrangement(
        erasure(), lambda it: it.submit("admin-a", ErasureApprove(erasure().erasure)).ok
    ),
    "denial": Arrangement(
        grant(FOR_DOCTOR, "deny"), lambda it: not reads(it), True, (("anna", grant(FOR_B)),)
    ),
    "revocation": Arrangement(
        revoke(FOR_B), lambda it: not reads(it), True, (("anna", grant(FOR_B)),)
    ),
    "hiding": Arrangement(hide("anna"), lambda it: bool(FINDABLE.page(it.state, ANNA, 1)), True),
    "logged read": Arrangement(READ, lambda it: bool(ACCESS.page(it.state, ANNA, 1)), True),
    "dispute": Arrangement(
        AccessDispute(access_id(READ.access, appointed().next_block.timestamp_ms), None),
        lambda it: bool(DISPUTE.page(it.state, ANNA, 1)),
        True,
        (("carol", READ),),
    ),
    "report": Arrangement(
        REPORT, lambda it: bool(GOAL_REPORT.page(it.state, KNEE, 1)), True, (("anna", ACCEPTANCE),)
    ),
}
ENDINGS = ("dismissed", "resigned", "expired", "narrowed", "replaced")


def end(harness: Harness, ending: str) -> None:
    if ending == "expired":
        harness.timestamp_ms += TERM_MS
    elif ending in {"dismissed", "resigned"}:
        assert harness.submit("anna" if ending == "dismissed" else "carol", DISMISSAL) == OK
    else:
        following = appointment("carol", categories=[IMAGING] if ending == "narrowed" else [])
        assert harness.submit("anna", following, approvals=COSIGNED) == OK


def test_the_table_has_every_action_that_a_proxy_can_sign() -> None:
    signable = {kind for kind, rule in RULES.items() if Senders.PROXY in rule.senders}
    # These concern the proxy's own key and appointment, or only stop a change or an erasure.
    sets_nothing_up = {KeyRotate, ProxyRevoke, IdentityCancel, ErasureCancel}
    assert {type(each.action) for each in ARRANGEMENTS.values()} == signable - sets_nothing_up


@pytest.mark.parametrize("ending", [None, *ENDINGS])
@pytest.mark.parametrize("name", ARRANGEMENTS)
def test_what_a_proxy_set_up_ends_for_good(name: str, ending: str | None) -> None:
    harness, arranged = appointed(), ARRANGEMENTS[name]
    for sender, action in (*arranged.before, ("carol", arranged.action)):
        assert harness.submit(sender, action) == OK
    if ending is None:
        assert arranged.in_effect(harness)
        return
    end(harness, ending)
    assert arranged.in_effect(harness) == arranged.stays
    assert harness.submit("anna", appointment("carol"), approvals=COSIGNED) == OK
    assert arranged.in_effect(harness) == arranged.stays


@pytest.mark.parametrize("ending", [each for each in ENDINGS if each != "expired"])
def test_ending_an_appointment_retires_keys_and_spares_the_patients_own(ending: str) -> None:
    harness = appointed()
    assert harness.submit("anna", grant(OWN)) == OK
    end(harness, ending)
    assert reads(harness)
    later = harness.submit("gateway-a", put(record_of("anna", "later")))
    assert later.code == "category.epoch_not_current"


def test_a_permission_cannot_start_after_the_appointment() -> None:
    harness = appointed()
    late = grant(FOR_B, start_ms=harness.timestamp_ms + TERM_MS)
    assert harness.submit("carol", late).code == "validity.ended"


def test_one_action_ends_as_many_permissions_as_a_proxy_can_give() -> None:
    harness = appointed()
    given = [consent_of("anna", "hospital-b", f"consent {number}") for number in range(64)]
    for each in given:
        assert harness.submit("carol", grant(each)) == OK
    assert harness.submit("carol", grant(FOR_DOCTOR)).code == "proxy.too_many_permissions"
    assert harness.submit("carol", grant(consent_of("anna", "doctor-a"), "deny")) == OK
    assert harness.submit("carol", revoke(given[0]), grant(FOR_DOCTOR)) == OK
    end(harness, "dismissed")
    assert not reads(harness)


@pytest.mark.parametrize("denied", ["doctor-b", "hospital-b"])
@pytest.mark.parametrize("is_partial", [False, True])
@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_proxy_never_overrides_the_patients_denial(
    denied: str, is_partial: bool, is_earlier: bool
) -> None:
    harness = appointed()
    purposes = ("TREAT",) if is_partial else ()
    denial = grant(consent_of("anna", denied, "own"), "deny", purposes=purposes)
    steps = [("anna", denial), ("carol", grant(FOR_DOCTOR, categories=[RESTRICTED]))]
    results = [harness.submit(*each) for each in (steps if is_earlier else reversed(steps))]
    target = everything(category=RESTRICTED)
    assert not decision(harness, "doctor-b", target).permit
    assert decision(harness, "doctor-b", target, "HPAYMT").permit == is_partial
    assert results[1].ok == (is_partial or not is_earlier)
    keys = grant(consent_of("anna", "doctor-b", "keys"), standing=STANDING)
    for attempt in (revoke(denial.consent), keys):
        assert harness.submit("carol", attempt).code == "proxy.patient_denied"


def test_a_proxy_can_change_their_own_denial() -> None:
    harness = appointed()
    assert harness.submit("carol", grant(FOR_B, "deny"), grant(FOR_DOCTOR)) == OK
    assert reads(harness)
    assert harness.submit("carol", revoke(FOR_B)) == OK


def test_a_proxy_cannot_accept_a_plan_that_the_patient_declined() -> None:
    harness = appointed()
    assert harness.submit("anna", CarePlanRespond(KNEE, 1, "decline", None)) == OK
    assert harness.submit("carol", ACCEPTANCE).code == "proxy.patient_denied"
