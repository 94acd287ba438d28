"""Writes one resource: create, update, patch, delete (FHIR R4 §3.1.0.4 to §3.1.0.8)."""

from collections.abc import Sequence
from typing import Final
from urllib.parse import urlencode

from aiohttp import web

from chain.errors import Rejected
from client.fhir_json import Value
from gateway.fhir.http import reads
from gateway.fhir.http.composing import OVERTAKEN, Composer, StepResult
from gateway.fhir.http.context import Exchange, Resource, answer, version_headers
from gateway.fhir.http.finding import TRIES_MAX
from gateway.fhir.http.negotiation import JSON_TYPES, if_match
from gateway.fhir.http.own_ids import resolve_references, resolve_urls
from gateway.fhir.http.patching import as_updates
from gateway.fhir.http.reads import (
    check_interaction,
    known_type,
    named,
    opened_resource,
    record_named,
)
from gateway.fhir.model.bundles import Entry, Method, Request, SingleWrite, condition_in, location
from gateway.fhir.model.fhirpath_patch import malformed
from gateway.fhir.model.meta import with_server_elements
from gateway.fhir.model.outcome import Issue, outcome, problem
from gateway.fhir.model.patches import JSON_PATCH, MERGE_PATCH
from gateway.fhir.model.supported import SUPPORTED, Interaction
from gateway.fhir.model.validation import validate

PATCH_TYPES: Final = (JSON_PATCH, MERGE_PATCH, *JSON_TYPES)


async def create(exchange: Exchange) -> web.Response:
    """`POST Type`. The condition is in If-None-Exist or, as fhirpy sends it, in the URL."""
    resource_type = known_type(exchange.call.arguments["type"])
    check_interaction(resource_type, "create", "http.type")
    condition = condition_in(exchange.request.headers.get("If-None-Exist"), resource_type)
    if condition is None and SUPPORTED[resource_type].conditional:
        condition = urlencode(exchange.query) or None
    else:
        check_query(exchange)
    resource = await exchange.resource(resource_type)
    await check_valid(exchange, resource)
    request = Request("POST", resource_type, if_none_exist=condition)
    return await _commit(exchange, request, resource)


async def update(exchange: Exchange) -> web.Response:
    """`PUT Type/id` and `PUT Type?condition`."""
    request = _request(exchange, "PUT", "update")
    resource = await exchange.resource(request.type)
    if request.id is not None and resource.get("id") != request.id:
        raise problem(
            400, "fhir.wrong_id", "the id in the URL expected", f"{request.type}.id", code="value"
        )
    await check_valid(exchange, resource)
    return await _commit(exchange, request, resource)


async def patch(exchange: Exchange) -> web.Response:
    """`PATCH Type/id` and `PATCH Type?condition`."""
    request = _request(exchange, "PATCH", "patch")
    body = await exchange.body(PATCH_TYPES)
    if exchange.request.content_type == JSON_PATCH and not isinstance(body, list):
        raise malformed("an array of operations expected")
    return await _commit(exchange, request, None, body)


async def delete(exchange: Exchange) -> web.Response:
    """`DELETE Type/id` and `DELETE Type?condition`: marks it as entered in error. Earlier versions
    stay in the history, and on the chain."""
    return await _commit(exchange, _request(exchange, "DELETE", "delete"), None)


def _request(exchange: Exchange, method: Method, interaction: Interaction) -> Request:
    resource_type = known_type(exchange.call.arguments["type"])
    check_interaction(resource_type, interaction, "http.type")
    version = if_match(exchange.request)
    if "id" in exchange.call.arguments:
        check_query(exchange)
        return Request(method, *named(exchange), if_match=version)
    check_interaction(resource_type, "search-type", "http.type")
    if not exchange.query:
        raise problem(400, "condition.empty", "an id or a condition expected", "http.url")
    return Request(method, resource_type, query=urlencode(exchange.query), if_match=version)


async def carry_out(exchange: Exchange, entries: Sequence[Entry]) -> list[StepResult]:
    """Commits `entries` as one transaction; raises as `Composer.carry_out`.

    If another write comes first, it starts again: a patch then applies to that write's result.
    """

    async def attempt() -> list[StepResult]:
        found = await exchange.in_thread(lambda: resolve_urls(exchange.gateway, entries))
        ready = await as_updates(exchange, found)
        composer = await exchange.in_thread(
            lambda: Composer(exchange, resolve_references(exchange, ready))
        )
        return await composer.carry_out()

    for _ in range(TRIES_MAX - 1):
        try:
            return await attempt()
        except Rejected as rejection:
            if rejection.code != OVERTAKEN:
                raise
    return await attempt()


def check_query(exchange: Exchange) -> None:
    """Raises `FhirProblem` if there are parameters: this write takes none."""
    if exchange.query:
        raise reads.unknown_parameter()


async def check_valid(exchange: Exchange, resource: Resource) -> None:
    """Raises `FhirProblem` (422) with every issue of `resource`."""
    refusal = await exchange.in_thread(lambda: validate(resource))
    if refusal is not None:
        raise refusal


async def _commit(
    exchange: Exchange, request: Request, resource: Resource | None, changes: Value = None
) -> web.Response:
    (result,) = await carry_out(exchange, [SingleWrite(0, None, resource, request, patch=changes)])
    return await _answer(exchange, result)


async def _answer(exchange: Exchange, result: StepResult) -> web.Response:
    """The response to a single write, as the client prefers it (Prefer)."""
    headers: dict[str, str] = {}
    if result.version is not None and result.updated_ms is not None:
        headers |= version_headers(result.version, result.updated_ms)
    if result.step.action == "delete":
        if exchange.prefer.back == "OperationOutcome":
            return answer(_outcome("deleted", "it is marked as entered in error"), headers=headers)
        return web.Response(status=204, headers=headers)
    if result.version is None and result.status == 200:
        return await _existing(exchange, result)
    if result.fhir_id is not None and result.version is not None:
        place = location(result.step.type, result.fhir_id, result.version)
        headers["Location"] = f"{exchange.base}/{place}"
    status = result.status if result.status == 201 else 200
    match exchange.prefer.back:
        case "minimal":
            return web.Response(status=status, headers=headers)
        case "OperationOutcome":
            return answer(_outcome("written", "it is on the chain"), status, headers)
        case _:
            return answer(representation(result), status, headers)


def representation(result: StepResult) -> Resource:
    """What was written, as a read would return it."""
    assert result.resource is not None, "what was written has a content"
    assert result.fhir_id is not None, "and an id"
    assert result.version is not None, "and a version"
    assert result.updated_ms is not None, "and a time"
    request = result.step.entry.request
    fhir_id = request.own_id if request and request.own_id else result.fhir_id
    return with_server_elements(result.resource, fhir_id, result.version, result.updated_ms)


async def _existing(exchange: Exchange, result: StepResult) -> web.Response:
    """A conditional create that found a match: 200, with the existing resource (FHIR R4
    §3.1.0.8.1) if the token could get it by a read or a search."""
    assert result.fhir_id is not None, "it was found"
    may_see = any(exchange.may(each, result.step.type) for each in "rs")
    if exchange.prefer.back == "minimal" or not may_see:
        url = f"{exchange.base}/{result.step.type}/{result.fhir_id}"
        return web.Response(status=200, headers={"Location": url})
    record = await record_named(exchange, result.step.type, result.fhir_id)
    (opened,) = await exchange.gateway.reader.open(exchange.requester, [record])
    resource = await opened_resource(exchange, result.step.type, opened)
    version, updated_ms = opened.entry.version, opened.entry.timestamp_ms
    place = location(result.step.type, result.fhir_id, version)
    headers = {**version_headers(version, updated_ms), "Location": f"{exchange.base}/{place}"}
    return answer(resource, 200, headers)


def _outcome(reason: str, text: str) -> Resource:
    return outcome([Issue("informational", reason, text, ("http.id",), severity="information")])
