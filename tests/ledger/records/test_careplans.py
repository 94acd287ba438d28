"""Care plans, which clinicians propose and patients respond to, with no content on the chain."""

import pytest

from chain.block import OK, Result
from ledger.access import patient_queries as queries
from ledger.schema.care import CARE_PLAN, GOAL_REPORT, CarePlanRespond, CarePlanRevise, GoalReport
from ledger.schema.fields import Answer
from tests.ledger.consent_harness import ANNA, appointment, case_of, plan
from tests.ledger.harness import Harness, digest, key, person

KNEE = case_of("anna", "knee")


@pytest.fixture
def harness() -> Harness:
    harness = Harness()
    harness.register("anna")
    assert harness.submit("doctor-a", plan("knee")) == OK
    return harness


def revision(version: int) -> CarePlanRevise:
    return CarePlanRevise(KNEE, version, digest(f"knee {version}"))


def answer(version: int, answer: Answer = "accept") -> CarePlanRespond:
    return CarePlanRespond(KNEE, version, answer, None)


def report(name: str) -> GoalReport:
    return GoalReport(KNEE, person(name), digest(name))


def test_plan_is_proposed_questioned_revised_and_accepted(harness: Harness) -> None:
    assert harness.submit("anna", CarePlanRespond(KNEE, 1, "ask", digest("must I?"))) == OK
    assert harness.submit("nurse-a", revision(2)) == OK
    current = queries.care_plan(harness.state, KNEE)
    assert current is not None
    assert (current.version, current.answer, current.proposed_by) == (2, None, person("nurse-a"))
    assert harness.submit("anna", answer(2)) == OK
    ((found, entry),) = CARE_PLAN.page(harness.state, ANNA, limit=9)
    assert (found, entry.answer, entry.answered_by) == (KNEE, "accept", ANNA)
    first = queries.care_plan(harness.state, KNEE, 1)
    assert first is not None
    assert (first.answer, first.note) == ("ask", digest("must I?"))
    assert queries.care_plan(harness.state, KNEE, 3) is None
    assert queries.care_plan(harness.state, KNEE, 2) == entry


def test_response_applies_to_the_current_version_and_can_change(harness: Harness) -> None:
    harness.submit("doctor-a", revision(2))
    assert harness.submit("anna", answer(1)) == Result(
        "careplan.version_out_of_order", "actions[0].version"
    )
    assert harness.submit("anna", answer(2)) == OK
    assert harness.submit("anna", answer(2, "decline")) == OK
    entry = queries.care_plan(harness.state, KNEE)
    assert entry is not None
    assert entry.answer == "decline"


def test_checks_who_proposes_revises_and_responds(harness: Harness) -> None:
    for other in ("gateway-a", "admin-a", "anna", "guardian-a"):
        assert harness.submit(other, plan("hip")) == Result("sender.wrong_kind", "actions[0].type")
        assert harness.submit(other, revision(2)).code == "sender.wrong_kind"
    assert harness.submit("doctor-b", revision(2)) == Result(
        "careplan.not_author", "actions[0].plan"
    )
    assert harness.submit("doctor-b", plan("knee")).code == "careplan.exists"
    assert harness.submit("doctor-b", plan("x", "nobody")).code == "patient.unknown"
    assert harness.submit("doctor-a", answer(1)).code == "sender.wrong_kind"
    for wrong in (1, 3):
        assert harness.submit("doctor-a", revision(wrong)).code == "careplan.version_out_of_order"


def test_proxy_needs_the_care_permission_to_respond(harness: Harness) -> None:
    cosigned = [("carol", key("carol"))]
    harness.submit("anna", appointment("carol", "read", new=True), approvals=cosigned)
    assert harness.submit("carol", answer(1)) == Result("proxy.beyond_scope", "actions[0].plan")
    harness.submit("anna", appointment("carol", "care"), approvals=cosigned)
    assert harness.submit("carol", answer(1)) == OK


def test_goal_reports_require_an_accepted_plan(harness: Harness) -> None:
    assert harness.submit("anna", report("1")) == Result("careplan.not_accepted", "actions[0].plan")
    harness.submit("anna", answer(1))
    assert harness.submit("anna", report("1")) == OK
    assert harness.submit("nurse-a", report("2")) == OK
    assert harness.submit("anna", report("2")) == Result("goal.exists", "actions[0].report")
    assert harness.bars(report("3"), "gateway-a")
    assert harness.submit("doctor-b", report("3")).code == "patient.not_sender"
    reports = GOAL_REPORT.page(harness.state, KNEE, limit=9)
    assert {(each, entry.reported_by) for each, entry in reports} == {
        (person("1"), ANNA),
        (person("2"), person("nurse-a")),
    }
    last = reports[0][0]
    assert GOAL_REPORT.page(harness.state, KNEE, limit=9, after=last) == reports[1:]


def test_rejects_a_response_to_an_unknown_plan(harness: Harness) -> None:
    missing = case_of("anna", "missing")
    assert harness.submit("anna", CarePlanRespond(missing, 1, "accept", None)) == Result(
        "careplan.unknown", "actions[0].plan"
    )
