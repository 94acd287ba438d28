"""Converts errors on /epcis routes to problems with the exception types of EPCIS 2.0 §12.8.

Messages never echo the request.
"""

from aiohttp import web

from gateway.database import TooCostly
from gateway.epcis.problem import EpcisProblem, to_problem
from gateway.epcis.service.event_index import QUERY_S_MAX
from gateway.epcis.service.events import too_complex
from gateway.http.epcis.context import VERSION_HEADERS
from node.api.server import problems


def respond(error: Exception, explain: problems.Explain) -> web.Response:
    """Returns the EPCIS response for `error`. The `explain` callback may reword its text."""
    response = of(error).explained(explain).response()
    response.headers.update(VERSION_HEADERS)
    return response


def of(error: Exception) -> EpcisProblem:
    """Converts any exception to the problem that is reported to an EPCIS client."""
    if isinstance(error, TooCostly):
        return too_complex(f"the index search took more than {QUERY_S_MAX:g} s")
    return to_problem(error)
