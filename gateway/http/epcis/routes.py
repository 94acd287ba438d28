"""The EPCIS route table (EPCIS 2.0 §12 and its OpenAPI document)."""

from collections.abc import Sequence
from typing import Any, Final

from aiohttp import web

from gateway.epcis.problem import EpcisProblem
from gateway.http.epcis import captures, events, lists, queries, tokens
from gateway.http.epcis.captures import CAPTURE_TYPES, LIMIT_HEADERS
from gateway.http.epcis.context import (
    BASE,
    JSON_TYPES,
    VERSION,
    VERSION_HEADERS,
    XML,
    RequestContext,
    served,
)
from gateway.http.epcis.lists import TOP_LEVEL, Handler, TopLevel
from ledger.codes import REJECTIONS
from node.api.auth.access import Access, Scope, scoped
from node.api.server.parameters import Parameter
from node.api.server.routing import Media, ResponseSpec, Route

ERROR_STATUSES: Final = (400, 404, 405, 406, 409, 413, 414, 422, 503)
"""The error statuses of EPCIS routes. Their body is always a problem document."""
_CAPTURE: Final = scoped(Scope.EPCIS_CAPTURE)
_QUERY: Final = scoped(Scope.EPCIS_QUERY)
_EITHER: Final = scoped(Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY)
_OBJECT: Final[dict[str, Any]] = {"type": "object"}
_ARRAY: Final[dict[str, Any]] = {"type": "array", "items": {"type": "object"}}
_COLLECTION: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {
        "@context": {"type": "array", "items": {}},
        "type": {"const": "Collection"},
        "member": {"type": "array", "items": {"type": "string"}},
    },
    "required": ["@context", "type", "member"],
}
_BODY: Final = tuple(Media(media_type, _OBJECT) for media_type in JSON_TYPES)
_DOCUMENT: Final = tuple(Media(media_type, _OBJECT) for media_type in CAPTURE_TYPES)
_DISCOVERY_HEADERS: Final = {
    **VERSION_HEADERS,
    "GS1-EPCIS-Min": VERSION,
    "GS1-EPCIS-Max": VERSION,
    "GS1-CBV-Min": VERSION,
    "GS1-CBV-Max": VERSION,
    "GS1-EPC-Format": "No_Preference",
    "GS1-CBV-XML-Format": "Never_Translates",
}
"""Headers of `OPTIONS` responses. `No_Preference` means that all EPC formats are supported."""
_CAPTURE_HEADERS: Final = {**LIMIT_HEADERS, "GS1-Capture-Error-Behaviour": "all"}


def _responses(
    status: int, description: str, schema: dict[str, Any] = _OBJECT
) -> tuple[ResponseSpec, ...]:
    return (
        ResponseSpec(
            status, description, tuple(Media(media_type, schema) for media_type in JSON_TYPES)
        ),
    )


_FOUND: Final = _responses(200, "the requested resource")
_LIST: Final = _responses(200, "a page of results", _ARRAY)
_NAMES: Final = _responses(200, "a collection of names", _COLLECTION)
_GONE: Final = (ResponseSpec(204, "removed"),)


def _parameters(path: str) -> tuple[Parameter, ...]:
    """Declares a route's path parameters for OpenAPI. The handlers validate the values."""
    placed = [part[1:-1] for part in path.split("/") if part.startswith("{")]
    return tuple(
        Parameter(
            name, "path", lambda text: text, {"type": "string"}, _PARAMETER_DESCRIPTIONS[name]
        )
        for name in placed
    )


_PARAMETER_DESCRIPTIONS: Final = {
    "captureID": "the capture job ID",
    "eventID": "the event ID, percent-encoded",
    "eventType": "an event type",
    "epc": "an item as a URN, Digital Link, canonical name or element string, percent-encoded",
    "bizStep": "a business step as a bare term or a percent-encoded URI",
    "bizLocation": "a business location, percent-encoded",
    "readPoint": "a read point, percent-encoded",
    "disposition": "a disposition as a bare term or a percent-encoded URI",
    "queryName": "the name of the query",
    "subscriptionID": "the subscription ID",
    "token": "a nextPageToken value",
}


def _unless_suspended(work: Handler) -> Handler:
    async def checked(context: RequestContext) -> web.StreamResponse:
        if await context.supply.events.is_suspended():
            code = "organization.suspended"
            cause = "this organization has been suspended by the consortium"
            raise EpcisProblem(403, "SecurityException", code, cause, fix=REJECTIONS[code].fix)
        return await work(context)

    return checked


def _route(  # noqa: PLR0913, PLR0917 - one line of a table
    method: str,
    path: str,
    name: str,
    summary: str,
    work: Handler,
    access: Access,
    responses: Sequence[ResponseSpec] = _FOUND,
    body: Sequence[Media] = (),
) -> Route:
    media_types = [media.media_type for media in responses[0].media] or JSON_TYPES
    return Route(
        method,
        BASE + path,
        name,
        summary,
        served(
            _unless_suspended(work) if (method, access) == ("GET", _QUERY) else work, media_types
        ),
        access,
        responses,
        _parameters(path),
        body,
        ERROR_STATUSES,
        interface="epcis",
    )


def _below(top: TopLevel) -> list[Route]:
    """Returns the three routes of a top-level EPCIS resource, such as `/bizSteps`,
    `/bizSteps/{bizStep}` and `/bizSteps/{bizStep}/events`."""
    member_path = f"/{top.path}/{{{top.parameter}}}"
    kind = top.parameter[0].upper() + top.parameter[1:]
    work = lists.epcs if top.parameter == "epc" else lists.listing(top)
    return [
        _route("GET", f"/{top.path}", f"list{kind}s", f"List {top.path}", work, _QUERY, _NAMES),
        _route(
            "GET", member_path, f"get{kind}", "List subresources", lists.member(top), _QUERY, _NAMES
        ),
        _route(
            "GET",
            f"{member_path}/events",
            f"list{kind}Events",
            f"Query events by {top.parameter}",
            events.below(top),
            _QUERY,
        ),
    ]


_ROUTES: Final = (
    _route("GET", "", "getEpcisRoot", "List EPCIS resources", lists.discovery, _EITHER, _NAMES),
    _route(
        "GET",
        "/",
        "getEpcisRootSlash",
        "List EPCIS resources (with a trailing slash)",
        lists.discovery,
        _EITHER,
        _NAMES,
    ),
    _route(
        "POST",
        "/capture",
        "captureEvents",
        "Capture a document as a job (atomic with rollback, unless it is too large for one "
        "transaction; Medlock-Visibility sets who can "
        "read it: consortium or parties; a dispensing needs Medlock-Patient or "
        "Medlock-No-Patient: true; Medlock-Intake: true takes in an outside supplier's file; "
        "Medlock-Final: true reports a finding at once, instead of waiting for a missing event; "
        "Medlock-Check: true refuses the whole document if any event would get a finding; "
        "Medlock-Due is the time by which shipments should arrive)",
        captures.capture,
        _CAPTURE,
        _responses(202, "the capture job"),
        _DOCUMENT,
    ),
    _route(
        "GET",
        "/capture",
        "listCaptureJobs",
        "List the caller's capture jobs",
        captures.jobs,
        _CAPTURE,
        _LIST,
    ),
    _route(
        "GET",
        "/capture/{captureID}",
        "getCaptureJob",
        "Get the status of a capture job",
        captures.job,
        _CAPTURE,
    ),
    _route(
        "GET",
        "/events",
        "queryEvents",
        "Query events with SimpleEventQuery parameters",
        events.search,
        _QUERY,
    ),
    _route(
        "POST",
        "/events",
        "captureEvent",
        "Capture one event and return it once committed (accepts the headers of /capture)",
        captures.capture_event,
        _CAPTURE,
        _responses(201, "captured") + _responses(202, "the job of an event that is waiting"),
        _DOCUMENT,
    ),
    _route(
        "GET",
        "/events/{eventID}",
        "getEvent",
        "Get an event and its error declarations",
        events.one,
        _QUERY,
    ),
    _route(
        "GET",
        "/shipments/{eventID}",
        "getShipmentFile",
        "Get one of this organization's shipments as a DSCSA file in EPCIS 1.2 XML",
        events.shipment_file,
        _QUERY,
        (ResponseSpec(200, "the shipment file", (Media(XML, {"type": "string"}),)),),
    ),
    *(route for top in TOP_LEVEL for route in _below(top)),
    _route("GET", "/queries", "listQueries", "List named queries", queries.listed, _QUERY, _LIST),
    _route(
        "POST",
        "/queries",
        "createQuery",
        "Create a named query",
        queries.create,
        _QUERY,
        _responses(201, "created"),
        _BODY,
    ),
    _route("GET", "/queries/{queryName}", "getQuery", "Get a named query", queries.one, _QUERY),
    _route(
        "DELETE",
        "/queries/{queryName}",
        "deleteQuery",
        "Delete a named query and its subscriptions",
        queries.delete,
        _QUERY,
        _GONE,
    ),
    _route(
        "GET",
        "/queries/{queryName}/events",
        "listQueryEvents",
        "Run a named query, or stream its new results over a WebSocket",
        queries.found,
        _QUERY,
    ),
    _route(
        "GET",
        "/queries/{queryName}/subscriptions",
        "listSubscriptions",
        "List the subscriptions to a named query",
        queries.subscriptions,
        _QUERY,
        _LIST,
    ),
    _route(
        "POST",
        "/queries/{queryName}/subscriptions",
        "subscribe",
        "Subscribe a webhook to a named query, as a stream or on a schedule",
        queries.subscribe,
        _QUERY,
        _responses(201, "created"),
        _BODY,
    ),
    _route(
        "GET",
        "/queries/{queryName}/subscriptions/{subscriptionID}",
        "getSubscription",
        "Get a subscription and its delivery status",
        queries.subscription,
        _QUERY,
    ),
    _route(
        "DELETE",
        "/queries/{queryName}/subscriptions/{subscriptionID}",
        "unsubscribe",
        "Delete a subscription",
        queries.unsubscribe,
        _QUERY,
        _GONE,
    ),
    _route(
        "DELETE",
        "/nextPageToken/{token}",
        "releasePageToken",
        "Release a pagination token (a no-op, because tokens are stateless)",
        tokens.release,
        _EITHER,
        _GONE,
    ),
)


def _options_handler(path: str, methods: Sequence[str]) -> Handler:
    headers = {"Allow": ", ".join(methods), **_DISCOVERY_HEADERS}
    if path in {"", "/", "/capture"}:
        headers |= _CAPTURE_HEADERS

    async def respond(context: RequestContext) -> web.Response:
        vendor = {"GS1-Vendor-Version": f"medlock-{context.call.backend.version}"}
        return web.Response(status=204, headers=headers | vendor)

    return respond


def _options(routes: Sequence[Route]) -> list[Route]:
    """Returns an OPTIONS route for each distinct path in `routes` (EPCIS 2.0 §12.2)."""
    methods: dict[str, list[str]] = {}
    for route in routes:
        methods.setdefault(route.path.removeprefix(BASE), []).append(route.method)
    return [
        _route(
            "OPTIONS",
            path,
            f"discover{index}",
            f"Get the supported methods, versions and formats of {BASE}{path}",
            _options_handler(path, ("OPTIONS", *sorted(found))),
            _EITHER,
            (ResponseSpec(204, "the capabilities are in the headers"),),
        )
        for index, (path, found) in enumerate(methods.items())
    ]


EPCIS_ROUTES: Final = (*_ROUTES, *_options(_ROUTES))
