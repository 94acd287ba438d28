"""Errors in EPCIS requests, with the standard's exception types (EPCIS 2.0 §8.2.6 and §12).

Messages never echo the request. They only point to a parameter or JSON field.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, Literal, cast

from chain.errors import Kind, Rejected
from client.capture.failures import EVENT_EXISTS, CaptureFailed
from client.capture.judging import CORRECT_RECORDED
from client.errors import NotARecipient
from node.api.server import problems
from node.api.server.problems import Problem
from supply.epcis.faults import InvalidDocument

EpcisException = Literal[
    "CaptureLimitExceededException",
    "ImplementationException",
    "NoSuchNameException",
    "NoSuchSubscriptionException",
    "NotAcceptableException",
    "QueryParameterException",
    "QueryTooComplexException",
    "QueryTooLargeException",
    "ResourceAlreadyExistsException",
    "SecurityException",
    "SubscriptionControlsException",
    "SubscribeNotPermittedException",
    "URITooLongException",
    "UnsupportedMediaTypeException",
    "ValidationException",
]
EXCEPTION: Final = "epcisException:"


class EpcisProblem(Problem):
    """An API error response that also names one of the `exception` types that EPCIS defines."""

    def __init__(
        self, status: int, exception: EpcisException, code: str, detail: str, **options: Any
    ) -> None:
        super().__init__(status, code, detail, **options)
        self.exception = exception

    def document(self) -> dict[str, Any]:
        title = _TITLES[self.exception]
        return super().document() | {"type": f"{EXCEPTION}{self.exception}", "title": title}


_TITLES: Final[Mapping[str, str]] = {
    "CaptureLimitExceededException": "Capture payload too large",
    "ImplementationException": "Implementation error",
    "NoSuchNameException": "Resource not found",
    "NoSuchSubscriptionException": "Subscription not found",
    "NotAcceptableException": "Not acceptable",
    "QueryParameterException": "Invalid query parameter",
    "QueryTooComplexException": "Query too complex",
    "QueryTooLargeException": "Query result too large",
    "ResourceAlreadyExistsException": "Resource already exists",
    "SecurityException": "Access denied",
    "SubscriptionControlsException": "Invalid subscription controls",
    "SubscribeNotPermittedException": "Subscription not permitted",
    "URITooLongException": "URI too long",
    "UnsupportedMediaTypeException": "Unsupported media type",
    "ValidationException": "Validation failed",
}


def to_problem(error: Exception) -> EpcisProblem:
    """Converts any exception to a problem with the EPCIS exception type of its kind."""
    if isinstance(error, CaptureFailed):
        return _of_failure(error)
    found = problems.of(error)
    if isinstance(found, EpcisProblem):
        return found
    if isinstance(error, InvalidDocument):
        found.kind, found.status = Kind.INVALID, Kind.INVALID.status
        found.extra["errors"] = [
            {"code": fault.code, "field": fault.pointer, "detail": fault.cause}
            for fault in error.faults
        ]
    if isinstance(error, Rejected) and error.code in {EVENT_EXISTS, "supply.captured_by_another"}:
        found.kind, found.status = Kind.CONFLICT, Kind.CONFLICT.status
    return EpcisProblem(
        found.status,
        cast("EpcisException", found.kind.exception),
        found.code,
        found.cause,
        field=found.field,
        fix=found.fix,
        headers=found.headers,
        extra=found.extra,
    )


def _of_failure(failure: CaptureFailed) -> EpcisProblem:
    """Converts `failure` to a problem that points to its event in the request."""
    error = failure.error
    if isinstance(error, NotARecipient):
        problem = EpcisProblem(422, "ValidationException", error.code, error.cause, fix=error.fix)
    else:
        problem = to_problem(error)
    if error.code == EVENT_EXISTS and error.cause:
        problem.cause = f"a different event with this ID is already on the chain: {error.cause}"
    if failure.event is not None:
        problem.field = failure.event.pointer(*re.findall(r"[^.\[\]]+", error.field))
    if failure.recorded:
        problem.extra["recorded"] = True
    if failure.goods:
        problem.extra["goods"] = failure.goods
    if failure.number is not None:
        problem.extra["eventNumber"] = failure.number
        problem.fix = f"{CORRECT_RECORDED} {problem.fix}".rstrip()
    return problem


def parameter_problem(code: str, detail: str, field: str, fix: str = "") -> EpcisProblem:
    """Returns the 400 error for an invalid query parameter."""
    return EpcisProblem(400, "QueryParameterException", code, detail, field=field, fix=fix)


def not_found(what: str, field: str) -> EpcisProblem:
    """Returns a 404 error that points to the part of the request named by `field`. `what` is a
    fixed word such as `event`, never text from the request."""
    return EpcisProblem(
        404, "NoSuchNameException", f"epcis.no_such_{what}", f"no such {what}", field=field
    )
