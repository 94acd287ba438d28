"""Converts any error to a `FhirProblem`, and builds the errors that several operations raise.

Messages never echo the request or contain clinical data: their text is constant, and error
locations only name elements. A denial lists the consents that were considered.
"""

from dataclasses import replace
from typing import Final

from chain.errors import InvalidMessage, Kind, Rejected
from gateway.core.errors import (
    Denied,
    Locked,
    ReadError,
    Unavailable,
    Unknown,
)
from gateway.database import TooCostly
from gateway.fhir.identity import consent_id
from gateway.fhir.outcome import (
    FhirProblem,
    Issue,
    from_denial,
    from_invalid,
    from_rejected,
    issue_type,
    problem,
)
from gateway.fhir.search.problem import SearchProblem
from ledger.access.decision import Decision
from node.api.server import problems
from node.api.server.problems import Problem

_CONSIDERED_MAX: Final = 16


def to_problem(error: Exception) -> FhirProblem:  # noqa: PLR0911 - one branch per error type
    """Converts any exception to a `FhirProblem` in which every issue has an error location."""
    match error:
        case FhirProblem():
            return _with_expression(error)
        case SearchProblem():
            return problem(
                400, error.code, error.cause, error.field, code=error.issue, fix=error.fix
            )
        case TooCostly():
            fix = "narrow the search by patient, code or _lastUpdated, or add _total=none"
            return problem(400, error.code, error.cause, "http.query", code="too-costly", fix=fix)
        case InvalidMessage():
            return _with_expression(from_invalid(error))
        case Rejected():
            return _with_expression(from_rejected(error))
        case Denied():
            return denied(error.decision)
        case Unknown():
            return unknown()
        case Locked():
            members = [("awaited-member", error.member)] if error.member else []
            members += [("awaited-custodian", custodian) for custodian in error.custodians]
            return _of_problem(problems.of(error), "request", *members)
        case ReadError() if error.kind is not Kind.UNAVAILABLE:
            return _of_problem(problems.of(error), "id")
        case _:
            return _of_problem(problems.of(error), "request")


def ledger_only(expression: str) -> FhirProblem:
    """Returns the error (405) for an attempt to write a Consent, AuditEvent or Provenance that is
    built from ledger entries, and so is read-only. `expression` is the error location."""
    text = "the id, scope, policy or observer is reserved for the ledger's read-only resources"
    fix = "to store another system's resource, create it without the reserved value"
    return problem(405, "fhir.ledger_only", text, expression, code="not-supported", fix=fix)


def unknown(expression: str = "http.id") -> FhirProblem:
    """Returns the 404 error for an unknown resource id, at the error location `expression`."""
    return problem(404, "resource.unknown", Unknown.cause, expression)


def unsettled() -> Unavailable:
    """Returns the error (503) for a request that has had to start over too often."""
    return Unavailable(
        "access.unsettled", "the patient's consents or records changed during the read"
    )


def denied(decision: Decision, expression: str = "http.id") -> FhirProblem:
    """Returns the error for a denied read, with the error location `expression`. The error lists
    up to 16 of the consents that were evaluated, starting with the one that decided the result."""
    error = from_denial(decision, expression)
    considered = tuple(
        Issue(
            "suppressed",
            f"consent.{considered.effect}",
            "this active consent was considered in the access decision",
            (f"Consent/{consent_id(considered.consent)}",),
            severity="information",
        )
        for considered in decision.considered[:_CONSIDERED_MAX]
    )
    return FhirProblem(error.status, *error.issues, *considered, headers=error.headers)


def _of_problem(found: Problem, field: str, *members: tuple[str, str]) -> FhirProblem:
    """Converts a generic API error to a `FhirProblem`, located at `field` unless it names one."""
    reason = found.code
    code = "expired" if reason == "auth.token" else issue_type(found.kind)
    fix = found.fix
    if incident := found.extra.get("incident"):
        fix = f"incident {incident}: {fix}"
    issue = Issue(code, reason, found.cause, (_place(found.field or field),), fix, members=members)
    return FhirProblem(found.status, issue, headers=found.headers)


def _place(field: str) -> str:
    """Returns an API error's `field` as an error location, `http.<name>` (FHIR R4 §2.28.9.1)."""
    part, _, name = field.partition(".")
    return f"http.{name if name and part in {'header', 'path', 'query'} else field}"


def _with_expression(error: FhirProblem) -> FhirProblem:
    if all(issue.expression for issue in error.issues):
        return error
    issues = (
        issue if issue.expression else replace(issue, expression=("http.body",))
        for issue in error.issues
    )
    return FhirProblem(error.status, *issues, headers=error.headers)
