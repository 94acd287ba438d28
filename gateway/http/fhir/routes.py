"""The FHIR route table: each interaction with its access rule and responses."""

from dataclasses import replace
from typing import Any, Final

from aiohttp import web

from client.wire import DISCOVERY_PATH
from gateway.fhir.names import Resource
from gateway.fhir.patches import JSON_PATCH
from gateway.http.fhir import (
    binaries,
    bundles,
    export,
    match,
    operations,
    reads,
    subscriptions,
    writes,
)
from gateway.http.fhir.context import BASE, RequestContext, as_handler
from gateway.http.fhir.negotiation import JSON_TYPES, check_binary_format
from gateway.http.fhir.read_interactions import READ_INTERACTIONS, ReadInteraction
from gateway.http.fhir.rejections import as_write_handler
from node.api.auth.access import PUBLIC, Access, fhir
from node.api.routes.operations import get_smart_configuration
from node.api.server.bodies import FORM
from node.api.server.calls import JSON
from node.api.server.openapi import FHIR_JSON, OPERATION_OUTCOME
from node.api.server.parameters import Parameter
from node.api.server.routing import Media, Respond, ResponseSpec, Route

ERROR_STATUSES: Final = (400, 404, 405, 406, 408, 409, 410, 411, 412, 413, 415, 422, 503)
"""The error statuses of FHIR routes. Their body is always an OperationOutcome."""
_RESOURCE: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {"resourceType": {"type": "string"}},
    "required": ["resourceType"],
}
_OBJECT: Final[dict[str, Any]] = {"type": "object"}
_OCTETS: Final[dict[str, Any]] = {"type": "string", "contentMediaType": "application/octet-stream"}
_SEARCH_FORM: Final[dict[str, Any]] = {"type": "object", "additionalProperties": {"type": "string"}}


def _path(name: str, pattern: str, description: str) -> Parameter:
    """Declares a path parameter for OpenAPI. The handler validates it, to return a FHIR error."""
    schema = {"type": "string", "pattern": pattern}
    return Parameter(name, "path", lambda text: text, schema, description)


_TYPE: Final = _path("type", "^[A-Z][A-Za-z]{1,63}$", "The resource type.")
_COMPARTMENT: Final = _path("compartment", "^Patient$", "The compartment type.")
_ID: Final = _path("id", r"^[A-Za-z0-9\-.]{1,64}$", "The resource id.")
_VERSION: Final = _path("version", "^[1-9][0-9]{0,9}$", "The version id.")
_FILE: Final = _path("file", "^[A-Za-z]{1,64}$", "The file, as the manifest names it.")

_JSON_BODY: Final = tuple(Media(media_type, _RESOURCE) for media_type in JSON_TYPES)
_FOUND: Final = ResponseSpec(
    200, "the requested resource or bundle", (Media(FHIR_JSON, _RESOURCE),)
)
_UNCHANGED: Final = ResponseSpec(304, "the client already has this version")
_KEPT: Final = ResponseSpec(304, "an import was not applied, because it could undo a later change")
_CREATED: Final = ResponseSpec(201, "created", (Media(FHIR_JSON, _RESOURCE),))
_EXISTING: Final = ResponseSpec(
    200, "the resource already existed or was updated", (Media(FHIR_JSON, _RESOURCE),)
)
_DELETED: Final = ResponseSpec(200, "deleted", (Media(FHIR_JSON, OPERATION_OUTCOME),))
_BINARY: Final = ResponseSpec(
    200,
    "the Binary resource if the client accepts FHIR, otherwise its raw bytes",
    (Media(FHIR_JSON, _RESOURCE), Media("*/*", _OCTETS)),
)
_PATCH_BODY: Final = tuple(
    Media(media_type, {"type": "array", "items": _OBJECT} if media_type == JSON_PATCH else _OBJECT)
    for media_type in writes.PATCH_TYPES
)


def _route(  # noqa: PLR0913, PLR0917 - one row of the route table
    method: str,
    path: str,
    name: str,
    summary: str,
    respond: Respond,
    access: Access,
    responses: tuple[ResponseSpec, ...] = (_FOUND,),
    body: tuple[Media, ...] = (),
) -> Route:
    parameters = tuple(
        parameter
        for parameter in (_COMPARTMENT, _TYPE, _ID, _VERSION, _FILE)
        if f"{{{parameter.name}}}" in path
    )
    return Route(
        method,
        BASE + path,
        name,
        summary,
        respond,
        access,
        responses,
        parameters,
        body,
        ERROR_STATUSES,
        interface="fhir",
        aliases=(f"{BASE}{path}/",),
        head=method == "GET",
    )


def _read_route(interaction: ReadInteraction) -> Route:
    async def work(context: RequestContext) -> web.Response | Resource:
        found = await interaction.work(context.for_read())
        return found if isinstance(found, dict) else reads.version_response(context, found)

    body = (Media(FORM, _SEARCH_FORM),) if interaction.path.endswith("_search") else _JSON_BODY
    route = _route(
        interaction.method,
        interaction.path,
        interaction.name,
        interaction.summary,
        as_handler(work),
        fhir(interaction.permissions, interaction.resource_type, apps=True),
        (_FOUND, _UNCHANGED) if interaction.work is reads.read else (_FOUND,),
        body if interaction.method == "POST" else (),
    )
    return replace(
        route, aliases=(*route.aliases, *(BASE + alias for alias in interaction.aliases))
    )


def _with_conditional(route: Route) -> tuple[Route, Route]:
    """Returns `route` and a variant that selects the resource by a search instead of an id."""
    path = route.path.removesuffix("/{id}")
    return route, replace(
        route,
        path=path,
        name=f"{route.name}ByCondition",
        summary=f"{route.summary} (conditional)",
        parameters=(_TYPE,),
        aliases=(f"{path}/",),
    )


_ACCEPTED: Final = ResponseSpec(202, "accepted")
_EXPORTERS: Final = replace(fhir("r"), research=True)
_EXPORT_ROUTES: Final = (
    *(
        replace(
            _route(
                method,
                f"{path}/$export",
                name + suffix,
                "Start a Bulk Data export",
                as_handler(export.start, is_export=True),
                _EXPORTERS,
                (_ACCEPTED,),
                body,
            ),
            head=False,
        )
        for path, name in (("/Patient", "exportPatients"), ("/Group/{id}", "exportGroup"))
        for method, suffix, body in (("GET", "", ()), ("POST", "ByPost", _JSON_BODY))
    ),
    _route(
        "GET",
        export.JOBS + "/{id}",
        "getExport",
        "Get the progress or manifest of an export",
        as_handler(export.status, is_export=True),
        _EXPORTERS,
        (ResponseSpec(200, "the manifest", (Media(JSON, _OBJECT),)), _ACCEPTED),
    ),
    _route(
        "DELETE",
        export.JOBS + "/{id}",
        "deleteExport",
        "End an export",
        as_handler(export.cancel, is_export=True),
        _EXPORTERS,
        (_ACCEPTED,),
    ),
    _route(
        "GET",
        export.JOBS + "/{id}/{file}",
        "downloadExport",
        "Download a file of an export",
        as_handler(export.download, lambda _: None, is_export=True),
        _EXPORTERS,
        (ResponseSpec(200, "one resource per line", (Media(export.NDJSON, _OCTETS),)),),
    ),
)
_SUBSCRIBERS: Final = fhir("")
"""A subscription needs the scope to search its criteria's types, which the handler checks."""
_SUBSCRIPTION_ROUTES: Final = (
    _route(
        "POST",
        "/Subscription",
        "createFhirSubscription",
        "Subscribe to new and changed resources",
        as_handler(subscriptions.create),
        _SUBSCRIBERS,
        (_CREATED,),
        _JSON_BODY,
    ),
    _route(
        "GET",
        "/Subscription",
        "listFhirSubscriptions",
        "List the caller's Subscriptions",
        as_handler(subscriptions.search),
        _SUBSCRIBERS,
    ),
    _route(
        "GET",
        "/Subscription/{id}",
        "readFhirSubscription",
        "Read a Subscription and its status",
        as_handler(subscriptions.read),
        _SUBSCRIBERS,
    ),
    _route(
        "DELETE",
        "/Subscription/{id}",
        "deleteFhirSubscription",
        "Delete a Subscription",
        as_handler(subscriptions.delete),
        _SUBSCRIBERS,
        (ResponseSpec(204, "deleted"),),
    ),
)

FHIR_ROUTES: Final = (
    _route(
        "GET",
        "/metadata",
        "getCapabilities",
        "Get the CapabilityStatement",
        operations.metadata,
        PUBLIC,
    ),
    _route(
        "POST",
        "",
        "postBundle",
        "Submit a batch, or a transaction that commits atomically",
        as_write_handler(bundles.bundle),
        fhir("", apps=True),
        body=_JSON_BODY,
    ),
    _route(
        "GET",
        DISCOVERY_PATH,
        "getFhirSmartConfiguration",
        "Get the SMART configuration",
        get_smart_configuration,
        PUBLIC,
        (ResponseSpec(200, "SMART configuration", (Media(JSON, _OBJECT),)),),
    ),
    _route(
        "POST",
        "/Binary",
        "createBinary",
        "Create a Binary from a resource or raw bytes",
        as_handler(binaries.create),
        fhir("c", "Binary"),
        (_CREATED, _EXISTING),
        (*_JSON_BODY, Media("*/*", _OCTETS)),
    ),
    *(
        _route(
            "GET",
            path,
            name,
            "Read a Binary as a resource or raw bytes",
            as_handler(binaries.read, check_binary_format),
            fhir("r", "Binary", apps=True),
            (_BINARY, _UNCHANGED),
        )
        for path, name in (
            ("/Binary/{id}", "readBinary"),
            ("/Binary/{id}/_history/{version}", "readBinaryVersion"),
        )
    ),
    *_EXPORT_ROUTES,
    *_SUBSCRIPTION_ROUTES,
    _route(
        "POST",
        "/Patient/$match",
        "matchPatient",
        "Ask other hospitals whether they know a person",
        as_handler(match.match),
        fhir("s", "Patient"),
        body=_JSON_BODY,
    ),
    *map(_read_route, READ_INTERACTIONS),
    _route(
        "POST",
        "/{type}",
        "createResource",
        "Create a resource, conditionally with If-None-Exist",
        as_write_handler(writes.create),
        fhir("c"),
        (_CREATED, _EXISTING),
        _JSON_BODY,
    ),
    *_with_conditional(
        _route(
            "PUT",
            "/{type}/{id}",
            "updateResource",
            "Update or create a resource, or correct a Patient with Medlock-Correction",
            as_write_handler(writes.update),
            fhir("u"),
            (_EXISTING, _CREATED, _KEPT),
            _JSON_BODY,
        )
    ),
    *_with_conditional(
        _route(
            "PATCH",
            "/{type}/{id}",
            "patchResource",
            "Patch a resource, or correct a Patient with Medlock-Correction",
            as_write_handler(writes.patch),
            fhir("ru"),
            (_EXISTING,),
            _PATCH_BODY,
        )
    ),
    *_with_conditional(
        _route(
            "DELETE",
            "/{type}/{id}",
            "deleteResource",
            "Mark a resource as entered in error",
            as_handler(writes.delete),
            fhir("d"),
            (_DELETED, ResponseSpec(204, "deleted"), _KEPT),
        )
    ),
)
