"""Converts any error to a `FhirProblem`, and builds the errors that several operations raise.

Messages never echo the request or contain clinical data: their text is constant, and error
locations only name elements. A denial lists the consents that were considered.
"""

from collections.abc import Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from chain.errors import InvalidMessage, Rejected
from gateway.core.chain import NoQuorum
from gateway.core.errors import (
    Denied,
    Erased,
    ReadError,
    Retracted,
    TooLarge,
    Unavailable,
    Unknown,
    Unreadable,
)
from gateway.database import TooCostly
from gateway.fhir.identity import consent_id
from gateway.fhir.outcome import (
    FhirProblem,
    Issue,
    IssueType,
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
from node.backend import Busy

RETRY_S: Final = 2
_CONSIDERED_MAX: Final = 16


def to_problem(error: Exception) -> FhirProblem:  # noqa: PLR0911 - one branch per error type
    """Converts any exception to a `FhirProblem` in which every issue has an error location."""
    match error:
        case FhirProblem():
            return _with_expression(error)
        case SearchProblem():
            return problem(400, error.code, error.cause, error.field, code=error.issue)
        case TooCostly():
            return problem(
                400,
                "search.too_costly",
                "the search exceeded its time limit",
                "http.query",
                code="too-costly",
                fix="narrow the search by patient, code or _lastUpdated, or add _total=none",
            )
        case InvalidMessage():
            return _with_expression(from_invalid(error))
        case Rejected():
            return _with_expression(from_rejected(error))
        case ReadError():
            return _of_read(error)
        case NoQuorum():
            return _unavailable(error.code, error.cause)
        case Busy():
            return _unavailable(error.code, error.cause, error.retry_after_s)
        case _:
            return _of_problem(problems.of(error))


def _of_read(error: ReadError) -> FhirProblem:
    match error:
        case Denied():
            return denied(error.decision)
        case Unavailable():
            return _unavailable(error.code, error.cause, error.retry_after_s)
        case Unknown():
            return unknown()
    status, code, text, fix = _READS[type(error)]
    return problem(status, error.code, text, "http.id", code=code, fix=fix)


_READS: Final[Mapping[type[ReadError], tuple[int, IssueType, str, str]]] = MappingProxyType(
    {
        Erased: (410, "deleted", "the resource has been erased", ""),
        Retracted: (410, "deleted", "the resource was deleted as entered in error", ""),
        TooLarge: (
            413,
            "too-costly",
            "the result is too large to read in one request",
            "filter by type or date, or request smaller pages",
        ),
        Unreadable: (
            422,
            "processing",
            "the stored content of this record cannot be read",
            "ask the organization that wrote the record to correct it",
        ),
    }
)


def ledger_only(expression: str) -> FhirProblem:
    """Returns the error (405) for an attempt to write a Consent, AuditEvent or Provenance that is
    built from ledger entries, and so is read-only. `expression` is the error location."""
    text = "the id, scope, policy or observer is reserved for the ledger's read-only resources"
    fix = "to store another system's resource, create it without the reserved value"
    return problem(405, "fhir.ledger_only", text, expression, code="not-supported", fix=fix)


def unknown(expression: str = "http.id") -> FhirProblem:
    """Returns the 404 error for an unknown resource id, at the error location `expression`."""
    return problem(404, "resource.unknown", "no resource of this type has this id", expression)


def denied(decision: Decision, expression: str = "http.id") -> FhirProblem:
    """Returns the error for a denied read, with the error location `expression`. The error lists
    up to 16 of the consents that were evaluated, starting with the one that decided the result."""
    error = from_denial(decision, expression)
    considered = tuple(
        Issue(
            "suppressed",
            f"consent.{each.effect}",
            "this active consent was considered in the access decision",
            (f"Consent/{consent_id(each.consent)}",),
            severity="information",
        )
        for each in decision.considered[:_CONSIDERED_MAX]
    )
    return FhirProblem(error.status, *error.issues, *considered, headers=error.headers)


def _unavailable(code: str, cause: str, retry_s: int = RETRY_S) -> FhirProblem:
    issue = Issue("transient", code, cause, ("http.request",), f"retry in {retry_s} s")
    return FhirProblem(503, issue, headers={"Retry-After": str(retry_s)})


def _of_problem(found: Problem) -> FhirProblem:
    """Converts a generic API error, which any route can raise, to a `FhirProblem`."""
    reason = found.code
    code = "expired" if reason == "auth.token" else issue_type(found.status)
    fix = found.fix
    if incident := found.extra.get("incident"):
        fix = f"incident {incident}: {fix}"
    issue = Issue(code, reason, found.detail, (_place(found),), fix)
    return FhirProblem(found.status, issue, headers=found.headers)


def _place(found: Problem) -> str:
    """Returns the error location of the API error `found`, as `http.<name>` (FHIR R4 §2.28.9.1)."""
    kind, _, name = found.field.partition(".")
    if kind in {"header", "path", "query"} and name:
        return f"http.{name}"
    return f"http.{found.field or 'request'}"


def _with_expression(error: FhirProblem) -> FhirProblem:
    if all(each.expression for each in error.issues):
        return error
    issues = (
        each if each.expression else replace(each, expression=("http.body",))
        for each in error.issues
    )
    return FhirProblem(error.status, *issues, headers=error.headers)
