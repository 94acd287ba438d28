"""The read and versioned read interactions (FHIR R4 §3.1.0.2, §3.1.0.3).

Nothing is returned, not even 304 Not Modified, until the ledger has permitted the access and it is
logged.
"""

from dataclasses import replace

from aiohttp import web

from gateway.fhir.identity import ID, to_version
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.search.query import Query, parse_query
from gateway.fhir.search.summary import subset
from gateway.fhir.supported import known_type
from gateway.http.fhir.context import RequestContext, resource_response, version_headers
from gateway.http.fhir.negotiation import if_none_match
from gateway.repository.client_ids import is_client_id
from gateway.repository.errors import unknown
from gateway.repository.resources import FoundVersion


def type_and_id(context: RequestContext) -> tuple[str, str]:
    """Returns the type and id in the path. Raises `FhirProblem` (404) if either is invalid."""
    resource_type = known_type(context.call.arguments["type"])
    fhir_id: str = context.call.arguments["id"]
    if not ID.match(fhir_id):
        raise unknown()
    return resource_type, fhir_id


def version_response(context: RequestContext, found: FoundVersion) -> web.Response:
    """Returns the response with the resource version `found`, or 304 if the client has it."""
    headers = version_headers(found.version, found.updated_ms)
    if found.version in if_none_match(context.request):
        return web.Response(status=304, headers=headers)
    return resource_response(found.resource, headers=headers)


async def read(context: RequestContext) -> FoundVersion:
    """Handles `GET Type/id` and `GET Type/id/_history/version`."""
    resource_type, fhir_id = type_and_id(context)
    wanted = _wanted(context, resource_type)
    found = await context.repository.read(resource_type, fhir_id, version_in_path(context))
    resource = {**found.resource, "id": fhir_id} if is_client_id(fhir_id) else found.resource
    return replace(found, resource=subset(resource, wanted.summary, wanted.elements))


def version_in_path(context: RequestContext) -> int | None:
    """Returns the version in the path, if any. Raises `FhirProblem` (404) if it is invalid."""
    if "version" not in context.call.arguments:
        return None
    number = to_version(context.call.arguments["version"])
    if number is None:
        raise unknown("http.version")
    return number


def _wanted(context: RequestContext, resource_type: str) -> Query:
    """Parses `_summary` and `_elements`, the only parameters that a read accepts."""
    for name, _ in context.query:
        if name not in {"_summary", "_elements"}:
            raise unknown_parameter()
    return parse_query(resource_type, context.query, 0)


def unknown_parameter() -> FhirProblem:
    return problem(
        400,
        "fhir.unknown_parameter",
        "this interaction does not support the parameter",
        "http.query",
        code="not-supported",
    )
