"""Errors in EPCIS requests, with the standard's exception types (EPCIS 2.0 §8.2.6 and §12).

Messages never echo the request. They only point to a parameter or JSON field.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal, cast

from chain.errors import Kind, Rejected
from node.api.server import problems
from node.api.server.problems import Problem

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
EVENT_EXISTS: Final = "supply.event_exists"
"""The ledger's rejection code for an event ID that is already taken."""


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


class Recorded(Exception):  # noqa: N818 - named after the condition, like `Rejected`
    """Raised when the ledger rejected an event with the error `rejection`, but the gateway
    committed a substitute event. The substitute either lets recalls find the goods without changing
    their custody, or blocks their use."""

    def __init__(self, rejection: Exception) -> None:
        super().__init__()
        self.rejection = rejection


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
    found = problems.of(error)
    if isinstance(found, EpcisProblem):
        return found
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


def parameter_problem(code: str, detail: str, field: str, fix: str = "") -> EpcisProblem:
    """Returns the 400 error for an invalid query parameter."""
    return EpcisProblem(400, "QueryParameterException", code, detail, field=field, fix=fix)


def not_found(what: str, field: str) -> EpcisProblem:
    """Returns a 404 error that points to the part of the request named by `field`. `what` is a
    fixed word such as `event`, never text from the request."""
    return EpcisProblem(
        404, "NoSuchNameException", f"epcis.no_such_{what}", f"no such {what}", field=field
    )
