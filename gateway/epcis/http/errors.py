"""Converts errors below /epcis to problem responses with standard exception types (§12.8).

Messages never echo the request.
"""

from typing import Final

from aiohttp import web

from chain.errors import Rejected
from client.fhir_json import Number, Value, canonical
from gateway.database import TooCostly
from gateway.epcis.http.context import VERSION_HEADERS
from gateway.epcis.model.problem import EpcisException, EpcisProblem, of_rejection
from gateway.epcis.service.event_index import QUERY_S_MAX
from gateway.epcis.service.events import too_complex
from gateway.submitter import NoQuorum
from ledger.codes import REJECTIONS
from node.api.server import problems
from node.api.server.problems import CONTENT_TYPE, Problem
from node.backend import Busy

RETRY_S: Final = 2
_OF_STATUS: Final[dict[int, EpcisException]] = {
    400: "ValidationException",
    401: "SecurityException",
    403: "SecurityException",
    404: "NoSuchNameException",
    406: "NotAcceptableException",
    413: "CaptureLimitExceededException",
    414: "URITooLongException",
    415: "UnsupportedMediaTypeException",
}


def respond(error: Exception) -> web.Response:
    """Returns the EPCIS problem response for `error`."""
    refusal = of(error)
    return web.Response(
        status=refusal.status,
        body=canonical(_value(refusal.document())),
        headers={**VERSION_HEADERS, **refusal.headers, "Content-Type": CONTENT_TYPE},
    )


def of(error: Exception) -> EpcisProblem:
    """Converts any exception to the problem that is reported to an EPCIS client."""
    match error:
        case EpcisProblem():
            return error
        case Rejected():
            explained = REJECTIONS.get(error.code)
            status, exception = of_rejection(error.code)
            return EpcisProblem(
                status,
                exception,
                error.code,
                explained.rule if explained else "rejected by the ledger's rules",
                field=error.field,
                fix=explained.fix if explained else "",
            )
        case TooCostly():
            return too_complex(f"the index search took more than {QUERY_S_MAX:g} s")
        case NoQuorum():
            return _unavailable(error.code, error.cause, RETRY_S)
        case Busy():
            return _unavailable(error.code, error.cause, error.retry_after_s)
        case _:
            return _of_problem(problems.of(error))


def _unavailable(code: str, cause: str, retry_s: int) -> EpcisProblem:
    return EpcisProblem(
        503,
        "ImplementationException",
        code,
        cause,
        fix=f"retry in {retry_s} s",
        headers={"Retry-After": str(retry_s)},
    )


def _of_problem(found: Problem) -> EpcisProblem:
    """Converts a generic API problem to an EPCIS problem."""
    return EpcisProblem(
        found.status,
        _OF_STATUS.get(found.status, "ImplementationException"),
        found.code,
        found.detail,
        field=found.field,
        fix=found.fix,
        headers=found.headers,
        extra=found.extra,
    )


def _value(plain: object) -> Value:
    """Converts plain Python data to `client.fhir_json` values."""
    match plain:
        case dict():
            return {str(name): _value(each) for name, each in plain.items()}
        case list():
            return [_value(each) for each in plain]
        case bool() | None:
            return plain
        case int():
            return Number(str(plain))
        case _:
            return str(plain)
