"""Errors below /fhir/R4 as OperationOutcomes (FHIR R4 §3.1.0.4).

No message repeats what was sent, and none contains clinical data: the sentences are constants, and
expressions name elements. A denial includes the consents that were considered.
"""

from collections.abc import Mapping
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from aiohttp import web

from chain.errors import InvalidMessage, Rejected
from client.fhir_json import canonical
from gateway.database import TooCostly
from gateway.errors import (
    Denied,
    Erased,
    ReadError,
    Retracted,
    TooLarge,
    Unavailable,
    Unknown,
    Unreadable,
)
from gateway.fhir.http.negotiation import CONTENT_TYPE
from gateway.fhir.model.identity import consent_id
from gateway.fhir.model.outcome import (
    FhirProblem,
    Issue,
    IssueType,
    from_denial,
    from_invalid,
    from_rejected,
    issue_type,
    problem,
)
from gateway.fhir.model.search.problem import SearchProblem
from gateway.submitter import NoQuorum
from ledger.access.decision import Decision
from node.api.server import problems
from node.api.server.problems import Problem
from node.backend import Busy

RETRY_S: Final = 2
_CONSIDERED_MAX: Final = 16


def respond(error: Exception) -> web.Response:
    """The response for `error`."""
    refusal = to_problem(error)
    return web.Response(
        status=refusal.status,
        body=canonical(refusal.document()),
        headers={**refusal.headers, "Content-Type": CONTENT_TYPE},
    )


def to_problem(error: Exception) -> FhirProblem:  # noqa: PLR0911 - one visible match
    """The refusal that tells a FHIR client about `error`; each of its issues has an expression."""
    match error:
        case FhirProblem():
            return _with_expression(error)
        case SearchProblem():
            return problem(400, error.code, error.cause, error.field, code=error.issue)
        case TooCostly():
            return problem(
                400,
                "search.too_costly",
                "the search was stopped at its time limit",
                "http.query",
                code="too-costly",
                fix="narrow it by patient, code or _lastUpdated, or add _total=none",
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
        Erased: (410, "deleted", "it is erased", ""),
        Retracted: (410, "deleted", "it was entered in error, and is deleted", ""),
        TooLarge: (
            413,
            "too-costly",
            "more than can be read at once",
            "ask for less: by type, by date, or page by page",
        ),
        Unreadable: (
            422,
            "processing",
            "the content that its author sealed cannot be read",
            "ask its author to amend it",
        ),
    }
)


def unknown(expression: str = "http.id") -> FhirProblem:
    """No resource of this type has this id; the response reveals nothing else."""
    return problem(404, "resource.unknown", "no resource of this type has this id here", expression)


def denied(decision: Decision, expression: str = "http.id") -> FhirProblem:
    """Why a read is denied, with the consents that were considered; the deciding one comes
    first."""
    refusal = from_denial(decision, expression)
    considered = tuple(
        Issue(
            "suppressed",
            f"consent.{each.effect}",
            "a consent in force that was considered",
            (f"Consent/{consent_id(each.consent)}",),
            severity="information",
        )
        for each in decision.considered[:_CONSIDERED_MAX]
    )
    return FhirProblem(refusal.status, *refusal.issues, *considered, headers=refusal.headers)


def _unavailable(code: str, cause: str, retry_s: int = RETRY_S) -> FhirProblem:
    issue = Issue("transient", code, cause, ("http.request",), f"retry in {retry_s} s")
    return FhirProblem(503, issue, headers={"Retry-After": str(retry_s)})


def _of_problem(found: Problem) -> FhirProblem:
    """A refusal of the HTTP layer, which is the same for every route."""
    reason = found.code
    code = "expired" if reason == "auth.token" else issue_type(found.status)
    fix = found.fix
    if incident := found.extra.get("incident"):
        fix = f"incident {incident}: {fix}"
    issue = Issue(code, reason, found.detail, (_place(found),), fix)
    return FhirProblem(found.status, issue, headers=found.headers)


def _place(found: Problem) -> str:
    """The part of the request: "http." and the name of a header or parameter (FHIR R4
    §2.28.9.1)."""
    kind, _, name = found.field.partition(".")
    if kind in {"header", "path", "query"} and name:
        return f"http.{name}"
    return f"http.{found.field or 'request'}"


def _with_expression(refusal: FhirProblem) -> FhirProblem:
    """Points issues without an expression at the body."""
    if all(each.expression for each in refusal.issues):
        return refusal
    issues = (
        each if each.expression else replace(each, expression=("http.body",))
        for each in refusal.issues
    )
    return FhirProblem(refusal.status, *issues, headers=refusal.headers)
