"""Handles the requests that create, read, list and delete a Subscription (FHIR R4 §2.46)."""

from aiohttp import web

from chain.exact_json import Number
from gateway.fhir.names import Resource
from gateway.fhir.outcome import problem
from gateway.http.app_keys import SUBSCRIPTIONS
from gateway.http.fhir.context import RequestContext, as_resource, check_purpose, resource_response
from gateway.http.fhir.negotiation import check_conditions
from gateway.http.fhir.writes import check_query
from gateway.records.permissions import Requester
from gateway.repository.searchsets import search_entry


async def create(context: RequestContext) -> web.Response:
    """Handles `POST Subscription`."""
    check_conditions(context.request)
    check_purpose(context.call, Requester(_service(context), "TREAT"))
    sent = await context.body(lambda body: as_resource(body, "Subscription"))
    created = await context.request.app[SUBSCRIPTIONS].create(context.repository, sent)
    location = f"{context.caller.base}/Subscription/{created['id']}"
    return resource_response(created, 201, {"Location": location})


async def read(context: RequestContext) -> Resource:
    """Handles `GET Subscription/id`."""
    subscriptions = context.request.app[SUBSCRIPTIONS]
    return await subscriptions.read(_service(context), context.call.arguments["id"])


async def search(context: RequestContext) -> Resource:
    """Handles `GET Subscription`, which lists the caller's own."""
    found = await context.request.app[SUBSCRIPTIONS].of_caller(_service(context))
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset"}
    bundle["total"] = Number(str(len(found)))
    bundle["link"] = [{"relation": "self", "url": f"{context.caller.base}/Subscription"}]
    if found:
        bundle["entry"] = [search_entry(context.repository, row, "match") for row in found.values()]
    return bundle


async def delete(context: RequestContext) -> web.Response:
    """Handles `DELETE Subscription/id`."""
    check_conditions(context.request)
    subscriptions = context.request.app[SUBSCRIPTIONS]
    await subscriptions.delete(_service(context), context.call.arguments["id"])
    return web.Response(status=204)


def _service(context: RequestContext) -> bytes:
    """Returns the calling service. Raises `FhirProblem` for a person, or for URL parameters."""
    if not context.caller.is_service:
        text, fix = "only services may subscribe", "ask an administrator to enroll a service"
        raise problem(403, "subscription.not_service", text, "http.authorization", fix=fix)
    check_query(context)
    return context.caller.requester.principal
