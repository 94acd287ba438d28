"""Errors have a status, FHIR code, Medlock code and expression, and never echo the request."""

import pytest

from chain.errors import InvalidMessage, Kind, Rejected
from chain.exact_json import canonical, parse
from gateway.fhir.outcome import (
    ISSUES_MAX,
    FhirProblem,
    Issue,
    from_denial,
    from_invalid,
    from_rejected,
    issue_type,
    outcome,
    problem,
)
from gateway.fhir.validation import validate
from ledger.access.decision import WHY, Decision
from ledger.codes import REJECTIONS


def test_problem_is_an_operation_outcome_with_an_expression() -> None:
    found = problem(422, "fhir.wrong_code", "expected one of a, b", "Patient.gender", fix="fix it")
    assert found.document() == {
        "resourceType": "OperationOutcome",
        "issue": [
            {
                "severity": "error",
                "code": "processing",
                "details": {
                    "coding": [{"system": "urn:medlock:problem", "code": "fhir.wrong_code"}],
                    "text": "expected one of a, b",
                },
                "diagnostics": "fix it",
                "expression": ["Patient.gender"],
            }
        ],
    }


def test_outcomes_are_valid_fhir() -> None:
    for each in (outcome(()), problem(404, "record.unknown", "no such record").document()):
        assert validate(each) is None


def test_pointer_becomes_an_expression() -> None:
    error = InvalidMessage("bundle.wrong_id", "Bundle.entry[3].resource.id", "no id")
    found = from_invalid(error)
    assert (found.status, found.issues[0].expression) == (400, ("Bundle.entry[3].resource.id",))


def test_oversized_input_is_413() -> None:
    found = from_invalid(InvalidMessage("transaction.too_heavy", "", ""))
    assert (found.status, found.issues[0].code) == (413, "too-long")


@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("record.version_out_of_order", 409),
        ("record.not_author", 403),
        ("organization.suspended", 403),
        ("record.retracted", 410),
        ("scope.erased", 410),
        ("consent.unknown", 404),
        ("consent.too_many", 422),
        ("no.such.rule", 422),
    ],
)
def test_maps_rejections_to_statuses(code: str, status: int) -> None:
    assert from_rejected(Rejected(code, "actions[0]")).status == status


def test_every_ledger_rejection_has_a_message_and_a_fix() -> None:
    for code, explained in REJECTIONS.items():
        issue = from_rejected(Rejected(code)).issues[0]
        assert (issue.text, issue.fix, issue.reason) == (explained.rule, explained.fix, code)


def test_denial_includes_the_reason() -> None:
    for why in WHY:
        found = from_denial(Decision(False, None, None, why, ()), "Patient")
        assert found.status == (410 if why == "scope.erased" else 403)
        assert why in found.code


def test_suspended_reader_is_not_told_to_ask_the_patient() -> None:
    found = from_denial(Decision(False, None, None, "reader.suspended", ()))
    assert found.issues[0].fix == REJECTIONS["access.reader_suspended"].fix
    assert "patient" not in found.issues[0].fix


def test_problem_can_be_relocated_into_a_bundle() -> None:
    found = problem(422, "x", "y", "Patient.name[0].use", "Patient").inside(
        "Bundle.entry[3].resource"
    )
    assert found.issues[0].expression == (
        "Bundle.entry[3].resource.name[0].use",
        "Bundle.entry[3].resource",
    )


def test_number_of_issues_is_bounded() -> None:
    issue = Issue("value", "x", "y")
    assert len(FhirProblem(422, *[issue] * 1_000).issues) == ISSUES_MAX


def test_unknown_statuses_have_an_issue_type() -> None:
    assert [issue_type(Kind.of(each)) for each in (418, 500, 503)] == [
        "processing",
        "exception",
        "transient",
    ]


def test_outcome_is_canonical_json() -> None:
    raw = canonical(problem(400, "x", "y", "Patient").document())
    assert canonical(parse(raw)) == raw
