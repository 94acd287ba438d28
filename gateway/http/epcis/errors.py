"""Converts errors on /epcis routes to problems with the exception types of EPCIS 2.0 §12.8.

Messages never echo the request.
"""

from typing import Final

from aiohttp import web

from chain.errors import Rejected
from gateway.core.chain import NoQuorum
from gateway.database import TooCostly
from gateway.epcis.problem import EpcisException, EpcisProblem, Recorded, of_rejection
from gateway.epcis.service.event_index import QUERY_S_MAX
from gateway.epcis.service.events import too_complex
from gateway.http.epcis.context import VERSION_HEADERS
from node.api.server import problems
from node.api.server.problems import Problem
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


def respond(error: Exception, explain: problems.Explain) -> web.Response:
    """Returns the EPCIS response for `error`. The `explain` callback may reword its text."""
    response = of(error).explained(explain).response()
    response.headers.update(VERSION_HEADERS)
    return response


def of(error: Exception) -> EpcisProblem:
    """Converts any exception to the problem that is reported to an EPCIS client."""
    match error:
        case EpcisProblem():
            return error
        case Recorded():
            rejection = of(error.rejection)
            rejection.extra["recorded"] = True
            return rejection
        case Rejected():
            return _convert(problems.of(error), *of_rejection(error.code))
        case TooCostly():
            return too_complex(f"the index search took more than {QUERY_S_MAX:g} s")
        case NoQuorum() | Busy():
            retry_s = error.retry_after_s if isinstance(error, Busy) else RETRY_S
            return _unavailable(error.code, error.cause, retry_s)
        case _:
            problem = problems.of(error)
            exception = _OF_STATUS.get(problem.status, "ImplementationException")
            return _convert(problem, problem.status, exception)


def _unavailable(code: str, cause: str, retry_s: int) -> EpcisProblem:
    return EpcisProblem(
        503,
        "ImplementationException",
        code,
        cause,
        fix=f"retry in {retry_s} s",
        headers={"Retry-After": str(retry_s)},
    )


def _convert(found: Problem, status: int, exception: EpcisException) -> EpcisProblem:
    return EpcisProblem(
        status,
        exception,
        found.code,
        found.detail,
        field=found.field,
        fix=found.fix,
        headers=found.headers,
        extra=found.extra,
    )
