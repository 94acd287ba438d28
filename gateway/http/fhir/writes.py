"""The create, update, patch and delete interactions (FHIR R4 §3.1.0.4 to §3.1.0.8)."""

from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from chain.exact_json import Value
from gateway.fhir.bundles import Method, Request, SingleWrite, condition_in, location
from gateway.fhir.fhirpath_patch import malformed
from gateway.fhir.meta import with_server_elements
from gateway.fhir.names import Resource
from gateway.fhir.outcome import Issue, outcome, problem
from gateway.fhir.patches import JSON_PATCH, MERGE_PATCH
from gateway.fhir.supported import SUPPORTED, Interaction, check_interaction, known_type
from gateway.fhir.validation import validate
from gateway.http.fhir import reads
from gateway.http.fhir.context import (
    RequestContext,
    as_resource,
    resource_response,
    version_headers,
)
from gateway.http.fhir.negotiation import JSON_TYPES, check_conditions, if_match, if_none_exist
from gateway.http.fhir.reads import type_and_id
from gateway.repository.attempt import StepResult
from gateway.repository.client_ids import is_client_id
from gateway.repository.resolving import resolved_id
from gateway.repository.writes import EntryWrites

PATCH_TYPES: Final = (JSON_PATCH, MERGE_PATCH, *JSON_TYPES)


async def create(context: RequestContext) -> web.Response:
    """Handles `POST Type`. A condition may be in If-None-Exist or, as fhirpy sends it, the URL."""
    resource_type = known_type(context.call.arguments["type"])
    check_interaction(resource_type, "create", "http.type")
    check_conditions(context.request, "If-None-Exist")
    condition = condition_in(if_none_exist(context.request), resource_type)
    if condition is None and SUPPORTED[resource_type].conditional:
        condition = urlencode(context.query) or None
    else:
        check_query(context)
    return await commit_body(context, Request("POST", resource_type, if_none_exist=condition))


async def update(context: RequestContext) -> web.Response:
    """Handles `PUT Type/id` and `PUT Type?condition`."""
    request = _request(context, "PUT", "update")
    if "If-Match" in context.request.headers and request.if_match is None:
        await _check_exists(context, request)
    return await commit_body(context, request)


async def _check_exists(context: RequestContext, request: Request) -> None:
    """Obeys `If-Match: *`, with which an update must not create a resource."""
    if request.id is None:
        text, fix = "If-Match: * needs an id in the URL", "search first, and then update by id"
        raise problem(400, "http.condition", text, "http.if-match", code="not-supported", fix=fix)
    if is_client_id(await resolved_id(context.repository, request.type, request.id)):
        text, fix = "no resource has this id", "omit If-Match to create it"
        raise problem(412, "http.condition", text, "http.if-match", fix=fix)


async def patch(context: RequestContext) -> web.Response:
    """Handles `PATCH Type/id` and `PATCH Type?condition`."""
    request = _request(context, "PATCH", "patch")
    is_json_patch = context.request.content_type == JSON_PATCH

    def parsed(body: Value) -> EntryWrites:
        if is_json_patch and not isinstance(body, list):
            raise malformed("expected an array of operations")
        return EntryWrites([SingleWrite(0, None, None, request, patch=body)])

    return await _commit(context, await context.body(parsed, PATCH_TYPES))


async def delete(context: RequestContext) -> web.Response:
    """Handles `DELETE Type/id` and `DELETE Type?condition` by marking the resource as entered in
    error. Earlier versions remain in the history and on the chain."""
    entry = SingleWrite(0, None, None, _request(context, "DELETE", "delete"))
    return await _commit(context, EntryWrites([entry]))


def _request(context: RequestContext, method: Method, interaction: Interaction) -> Request:
    resource_type = known_type(context.call.arguments["type"])
    check_interaction(resource_type, interaction, "http.type")
    check_conditions(context.request, "If-Match")
    version = if_match(context.request)
    if "id" in context.call.arguments:
        check_query(context)
        return Request(method, *type_and_id(context), if_match=version)
    check_interaction(resource_type, "search-type", "http.type")
    if not context.query:
        raise problem(400, "condition.empty", "expected an id or a condition", "http.url")
    return Request(method, resource_type, query=urlencode(context.query), if_match=version)


def check_query(context: RequestContext, *ignored: str) -> None:
    """Raises `FhirProblem` if the request has query parameters other than the `ignored` ones."""
    if any(name not in ignored for name, _ in context.query):
        raise reads.unknown_parameter()


async def commit_body(context: RequestContext, request: Request) -> web.Response:
    """Commits the resource in the body of a create or update. Raises `FhirProblem` if it does not
    match the URL (400) or is invalid (422)."""

    def parsed(body: Value) -> EntryWrites:
        resource = as_resource(body, request.type)
        if request.id is not None and resource.get("id") != request.id:
            text = "the id does not match the URL"
            raise problem(400, "fhir.wrong_id", text, f"{request.type}.id", code="value")
        if (error := validate(resource)) is not None:
            raise error
        return EntryWrites([SingleWrite(0, None, resource, request)])

    return await _commit(context, await context.body(parsed))


async def _commit(context: RequestContext, writes: EntryWrites) -> web.Response:
    """Commits a single write, and responds in the form that the `Prefer` header requests."""
    (result,) = await context.repository.transact(writes)
    headers: dict[str, str] = {}
    if result.version is not None and result.updated_ms is not None:
        headers |= version_headers(result.version, result.updated_ms)
    if result.status == 204 and context.prefer.returns == "OperationOutcome":
        return resource_response(
            _outcome("deleted", "the resource was marked as entered in error"), headers=headers
        )
    if result.status in {204, 304}:
        return web.Response(status=result.status, headers=headers)
    if result.version is None and result.status == 200:
        return await _existing(context, result)
    if result.fhir_id is not None and result.version is not None:
        place = location(result.step.type, result.fhir_id, result.version)
        headers["Location"] = f"{context.caller.base}/{place}"
    status = result.status if result.status == 201 else 200
    match context.prefer.returns:
        case "minimal":
            return web.Response(status=status, headers=headers)
        case "OperationOutcome":
            return resource_response(
                _outcome("written", "the resource was committed to the chain"), status, headers
            )
        case _:
            return resource_response(representation(context, result), status, headers)


def representation(context: RequestContext, result: StepResult) -> Resource:
    """Returns the written resource as a read would return it."""
    assert result.resource is not None, "a written resource must have content"
    assert result.fhir_id is not None, "a written resource must have an id"
    assert result.version is not None, "a written resource must have a version"
    assert result.updated_ms is not None, "a written resource must have a timestamp"
    request = result.step.entry.request
    fhir_id = request.own_id if request and request.own_id else result.fhir_id
    return with_server_elements(
        result.resource, fhir_id, result.version, result.updated_ms, context.source
    )


async def _existing(context: RequestContext, result: StepResult) -> web.Response:
    """Responds with 200 to a conditional create that found a match (FHIR R4 §3.1.0.8.1). The body
    has the existing resource only if the caller may read or search its type."""
    assert result.fhir_id is not None, "a matched resource must have an id"
    may_see = any(context.caller.may(permission, result.step.type) for permission in "rs")
    if context.prefer.returns == "minimal" or not may_see:
        url = f"{context.caller.base}/{result.step.type}/{result.fhir_id}"
        return web.Response(status=200, headers={"Location": url})
    found = await context.repository.read(result.step.type, result.fhir_id, None)
    version, updated_ms = found.version, found.updated_ms
    place = location(result.step.type, result.fhir_id, version)
    headers = {**version_headers(version, updated_ms), "Location": f"{context.caller.base}/{place}"}
    return resource_response(found.resource, 200, headers)


def _outcome(reason: str, text: str) -> Resource:
    return outcome([Issue("informational", reason, text, ("http.id",), severity="information")])
