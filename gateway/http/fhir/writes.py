"""The create, update, patch and delete interactions (FHIR R4 §3.1.0.4 to §3.1.0.8)."""

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from chain.errors import Rejected
from client.fhir_json import Value
from client.wire import IDEMPOTENCY_HEADER
from gateway.fhir.bundles import Entry, Method, Request, SingleWrite, condition_in, location
from gateway.fhir.fhirpath_patch import malformed
from gateway.fhir.meta import with_server_elements
from gateway.fhir.outcome import Issue, outcome, problem
from gateway.fhir.patches import JSON_PATCH, MERGE_PATCH
from gateway.fhir.supported import SUPPORTED, Interaction
from gateway.fhir.validation import validate
from gateway.http.fhir import reads
from gateway.http.fhir.context import RequestContext, Resource, resource_response, version_headers
from gateway.http.fhir.negotiation import JSON_TYPES, if_match
from gateway.http.fhir.reads import (
    check_interaction,
    known_type,
    opened_resource,
    resolve_record,
    type_and_id,
)
from gateway.repository.client_ids import resolve_references, resolve_urls
from gateway.repository.patching import as_updates
from gateway.repository.patient_entries import with_corrections
from gateway.repository.search_results import ATTEMPTS_MAX
from gateway.repository.transactions import (
    LOST_RACE,
    StepResult,
    TransactionWriter,
    depends_on_lookup,
)

PATCH_TYPES: Final = (JSON_PATCH, MERGE_PATCH, *JSON_TYPES)


async def create(context: RequestContext) -> web.Response:
    """Handles `POST Type`. A condition may be in If-None-Exist or, as fhirpy sends it, the URL."""
    resource_type = known_type(context.call.arguments["type"])
    check_interaction(resource_type, "create", "http.type")
    condition = condition_in(context.request.headers.get("If-None-Exist"), resource_type)
    if condition is None and SUPPORTED[resource_type].conditional:
        condition = urlencode(context.query) or None
    else:
        check_query(context)
    resource = await context.resource(resource_type)
    await check_valid(context, resource)
    request = Request("POST", resource_type, if_none_exist=condition)
    return await _commit(context, request, resource)


async def update(context: RequestContext) -> web.Response:
    """Handles `PUT Type/id` and `PUT Type?condition`."""
    request = _request(context, "PUT", "update")
    resource = await context.resource(request.type)
    if request.id is not None and resource.get("id") != request.id:
        raise problem(
            400,
            "fhir.wrong_id",
            "the id does not match the URL",
            f"{request.type}.id",
            code="value",
        )
    await check_valid(context, resource)
    return await _commit(context, request, resource)


async def patch(context: RequestContext) -> web.Response:
    """Handles `PATCH Type/id` and `PATCH Type?condition`."""
    request = _request(context, "PATCH", "patch")
    body = await context.body(PATCH_TYPES)
    if context.request.content_type == JSON_PATCH and not isinstance(body, list):
        raise malformed("expected an array of operations")
    return await _commit(context, request, None, body)


async def delete(context: RequestContext) -> web.Response:
    """Handles `DELETE Type/id` and `DELETE Type?condition` by marking the resource as entered in
    error. Earlier versions remain in the history and on the chain."""
    return await _commit(context, _request(context, "DELETE", "delete"), None)


def _request(context: RequestContext, method: Method, interaction: Interaction) -> Request:
    resource_type = known_type(context.call.arguments["type"])
    check_interaction(resource_type, interaction, "http.type")
    version = if_match(context.request)
    if "id" in context.call.arguments:
        check_query(context)
        return Request(method, *type_and_id(context), if_match=version)
    check_interaction(resource_type, "search-type", "http.type")
    if not context.query:
        raise problem(400, "condition.empty", "expected an id or a condition", "http.url")
    return Request(method, resource_type, query=urlencode(context.query), if_match=version)


async def execute(context: RequestContext, entries: Sequence[Entry]) -> list[StepResult]:
    """Commits bundle `entries` as one transaction, and returns their results. After a conflict with
    a concurrent write, retries and applies any patch to the newer version. Raises `FhirProblem`,
    `InvalidMessage` or `Rejected` for a bad request, and `Busy` or `NoQuorum` if it must be
    resent."""
    is_fenced = IDEMPOTENCY_HEADER in context.headers or depends_on_lookup(entries)

    async def attempt() -> list[StepResult]:
        token = await context.gateway.fence.token() if is_fenced else None
        found = await context.in_thread(
            lambda: resolve_urls(context, with_corrections(context, entries))
        )
        ready = await as_updates(context, found)
        writer = await context.in_thread(
            lambda: TransactionWriter(context, resolve_references(context, ready))
        )
        return await writer.execute(token)

    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return await attempt()
        except Rejected as rejection:
            if rejection.code not in LOST_RACE:
                raise
    return await attempt()


def check_query(context: RequestContext) -> None:
    """Raises `FhirProblem` if the request has query parameters."""
    if context.query:
        raise reads.unknown_parameter()


async def check_valid(context: RequestContext, resource: Resource) -> None:
    """Raises `FhirProblem` (422) with all issues if `resource` is invalid."""
    error = await context.in_thread(lambda: validate(resource))
    if error is not None:
        raise error


async def _commit(
    context: RequestContext, request: Request, resource: Resource | None, changes: Value = None
) -> web.Response:
    (result,) = await execute(context, [SingleWrite(0, None, resource, request, patch=changes)])
    return await _answer(context, result)


async def _answer(context: RequestContext, result: StepResult) -> web.Response:
    """Returns the response to a single write, in the form that the `Prefer` header requests."""
    headers: dict[str, str] = {}
    if result.version is not None and result.updated_ms is not None:
        headers |= version_headers(result.version, result.updated_ms)
    if result.step.action == "delete":
        if context.prefer.returns == "OperationOutcome":
            return resource_response(
                _outcome("deleted", "the resource was marked as entered in error"), headers=headers
            )
        return web.Response(status=204, headers=headers)
    if result.version is None and result.status == 200:
        return await _existing(context, result)
    if result.fhir_id is not None and result.version is not None:
        place = location(result.step.type, result.fhir_id, result.version)
        headers["Location"] = f"{context.base}/{place}"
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
    may_see = any(context.may(each, result.step.type) for each in "rs")
    if context.prefer.returns == "minimal" or not may_see:
        url = f"{context.base}/{result.step.type}/{result.fhir_id}"
        return web.Response(status=200, headers={"Location": url})
    record = await resolve_record(context, result.step.type, result.fhir_id)
    (opened,) = await context.gateway.reader.open(context.requester, [record])
    resource = await context.in_thread(lambda: opened_resource(context, result.step.type, opened))
    version, updated_ms = opened.entry.version, opened.entry.timestamp_ms
    place = location(result.step.type, result.fhir_id, version)
    headers = {**version_headers(version, updated_ms), "Location": f"{context.base}/{place}"}
    return resource_response(resource, 200, headers)


def _outcome(reason: str, text: str) -> Resource:
    return outcome([Issue("informational", reason, text, ("http.id",), severity="information")])
