"""Converts errors under /fhir/R4 to OperationOutcome responses (FHIR R4 §3.1.0.4)."""

from dataclasses import replace

from aiohttp import web

from chain.exact_json import canonical
from gateway.fhir.outcome import outcome
from gateway.http.fhir.negotiation import CONTENT_TYPE
from gateway.repository.errors import to_problem
from node.api.server import problems


def respond(error: Exception, explain: problems.Explain) -> web.Response:
    """Returns the OperationOutcome response for `error`. The first issue's message and suggested
    fix are passed through `explain`, which may reword them."""
    failure = to_problem(error)
    first, *others = failure.issues
    text, fix = explain(failure.status, first.reason, first.text, first.fix)
    document = outcome((replace(first, text=text, fix=fix), *others))
    headers = {**failure.headers, "Content-Type": CONTENT_TYPE}
    return web.Response(status=failure.status, body=canonical(document), headers=headers)
