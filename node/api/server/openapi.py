"""Generates the OpenAPI 3.1 document, and a self-contained HTML reference, from the routes."""

import base64
from collections.abc import Iterator, Sequence
from hashlib import sha256
from html import escape
from http import HTTPStatus
from typing import Any, Final

from chain.document import schema
from client.models.blocks import GoodsAlertEvent, PatientAlertEvent
from client.wire import TOKEN_PATH
from node.api.auth.access import Scope
from node.api.auth.fhir_scopes import FHIR_SCOPES
from node.api.server.parameters import Parameter
from node.api.server.problems import CONTENT_TYPE, SCHEMA
from node.api.server.routing import Media, ResponseSpec, Route

FHIR_JSON: Final = "application/fhir+json"
OPERATION_OUTCOME: Final[dict[str, Any]] = {
    "type": "object",
    "title": "OperationOutcome",
    "properties": {
        "resourceType": {"const": "OperationOutcome"},
        "issue": {"type": "array", "minItems": 1, "items": {"type": "object"}},
    },
    "required": ["resourceType", "issue"],
}
_SECURITY: Final = "smart"
_DESCRIPTIONS: Final = {
    Scope.LEDGER_READ: "Read everything that nodes store; for the node's member and regulators",
    Scope.ORGANIZATION_READ: "List one's own staff and tasks, and copy the chain for one's node",
    Scope.LEDGER_AUDIT: "Read the cases that privacy officers review, and their staff's accesses",
    Scope.LEDGER_SUBMIT: "Submit signed transactions and their attachments",
    Scope.RECORDS_READ: "Read entries about the caller and about patients whom they may see",
    Scope.LEDGER_COMMON: "Read goods, proposals and node status, but nothing about patients",
    Scope.EPCIS_CAPTURE: "Capture EPCIS events on behalf of the node's organization",
    Scope.EPCIS_QUERY: "Query the EPCIS events that the node's organization may read",
    Scope.NODE_OPERATE: "Manage the node; only for its member's administrators and services",
}
_FHIR_DESCRIPTION: Final = (
    "Use the gateway's FHIR API; only for the node's own clinicians and services. Also available "
    "for a single resource type (system/Observation.rs)"
)
_STYLE: Final = (
    "body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;padding:0 1rem}"
    "h2{margin-top:2.5rem;border-bottom:1px solid #8888}code,.p{font-family:ui-monospace,monospace}"
    "table{border-collapse:collapse;width:100%}td,th{text-align:left;padding:.2rem .8rem .2rem 0;"
    "vertical-align:top}.m{font-weight:600}@media(prefers-color-scheme:dark){body{background:#111;"
    "color:#eee}a{color:#8cf}}"
)
_STYLE_HASH: Final = base64.b64encode(sha256(_STYLE.encode()).digest()).decode()
PAGE_POLICY: Final = (
    f"default-src 'none'; style-src 'sha256-{_STYLE_HASH}'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'"
)
"""The content security policy of the HTML API reference. It allows only the page's style sheet."""


def describe(routes: Sequence[Route], version: str) -> dict[str, Any]:
    """Returns the OpenAPI document for `routes`."""
    paths: dict[str, dict[str, Any]] = {}
    schemas = {"Problem": SCHEMA, "OperationOutcome": OPERATION_OUTCOME}
    for event in (PatientAlertEvent, GoodsAlertEvent):
        schema(event, schemas)
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schemas)
    return {
        "openapi": "3.1.0",
        "jsonSchemaDialect": "https://json-schema.org/draft/2020-12/schema",
        "info": {
            "title": "Medlock node API",
            "version": version,
            "description": (
                "The HTTP API of one member's Medlock node. IDs and hashes are lowercase "
                "hex; other bytes are base64url without padding."
            ),
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                _SECURITY: {
                    "type": "oauth2",
                    "description": "SMART Backend Services: exchange a JWT assertion for a token",
                    "flows": {
                        "clientCredentials": {
                            "tokenUrl": TOKEN_PATH,
                            "scopes": {scope.value: text for scope, text in _DESCRIPTIONS.items()}
                            | {scope.value: _FHIR_DESCRIPTION for scope in FHIR_SCOPES},
                        }
                    },
                }
            },
        },
    }


def _operation(route: Route, schemas: dict[str, Any]) -> dict[str, Any]:
    assert route.access is not None, "every route must have an access rule"
    operation: dict[str, Any] = {
        "operationId": route.name,
        "summary": route.summary,
        "security": [{_SECURITY: [scope]} for scope in sorted(route.access.scope_names())],
        "responses": {
            str(response.status): _response(response, schemas) for response in route.responses
        }
        | {
            str(status): _problem(status, fhir=route.interface == "fhir")
            for status in _problems_of(route)
        },
    }
    also = [f"{route.method} {alias}" for alias in route.aliases] + ["HEAD"] * route.head
    description = f"Also available as {', '.join(also)}" if also else route.description
    if description:
        operation["description"] = description
    if route.parameters:
        operation["parameters"] = [_parameter(parameter) for parameter in route.parameters]
    if route.body:
        operation["requestBody"] = {"required": True, "content": _content(route.body, schemas)}
    return operation


def _problems_of(route: Route) -> list[int]:
    statuses = {400, 429, 500, 503, *route.problems}
    if route.access is not None and not route.access.public:
        statuses |= {401, 403}
    if route.body:
        statuses |= {408, 413, 415}
    return sorted(statuses - {response.status for response in route.responses})


def _response(response: ResponseSpec, schemas: dict[str, Any]) -> dict[str, Any]:
    content = {"content": _content(response.media, schemas)} if response.media else {}
    return {"description": response.description, **content}


def _problem(status: int, *, fhir: bool) -> dict[str, Any]:
    media_type, name = (FHIR_JSON, "OperationOutcome") if fhir else (CONTENT_TYPE, "Problem")
    content = {media_type: {"schema": {"$ref": f"#/components/schemas/{name}"}}}
    return {"description": HTTPStatus(status).phrase, "content": content}


def _content(media: Sequence[Media], schemas: dict[str, Any]) -> dict[str, Any]:
    return {body.media_type: {"schema": _schema(body.schema or {}, schemas)} for body in media}


def _schema(declared: Any, schemas: dict[str, Any]) -> dict[str, Any]:
    return declared if isinstance(declared, dict) else schema(declared, schemas)


def _parameter(parameter: Parameter) -> dict[str, Any]:
    return {
        "name": parameter.name,
        "in": parameter.location,
        "required": parameter.location == "path",
        "description": parameter.description,
        "schema": dict(parameter.schema),
    }


def reference_page(document: dict[str, Any]) -> bytes:
    """Renders an OpenAPI document as one HTML page, without scripts or external resources."""
    title = escape(document["info"]["title"])
    rows = "".join(_operations_html(document))
    html = (
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{title}</title>'
        f'<meta name="viewport" content="width=device-width"><style>{_STYLE}</style>'
        f"<h1>{title}</h1><p>{escape(document['info']['description'])}</p>"
        f'<p>Machine-readable: <a href="/openapi.json">/openapi.json</a></p>{rows}</html>'
    )
    return html.encode()


def _operations_html(document: dict[str, Any]) -> Iterator[str]:
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            scopes = [
                scope
                for requirement in operation["security"]
                for scope in requirement.get("smart", ())
            ]
            allowed = " or ".join(scopes) if scopes else "anyone"
            yield f'<h2><span class="m">{method.upper()}</span> <span class="p">'
            yield f"{escape(path)}</span></h2><p>{escape(operation['summary'])}</p>"
            yield f"<p>Allowed callers: {escape(allowed)}</p>"
            yield from _parameters_html(operation.get("parameters", []))
            yield from _responses_html(operation["responses"])


def _parameters_html(parameters: list[dict[str, Any]]) -> Iterator[str]:
    if parameters:
        yield "<table><tr><th>Parameter<th>In<th>Meaning</tr>"
        for parameter in parameters:
            name, meaning = escape(parameter["name"]), escape(parameter["description"])
            yield f"<tr><td><code>{name}</code><td>{escape(parameter['in'])}<td>{meaning}</tr>"
        yield "</table>"


def _responses_html(responses: dict[str, Any]) -> Iterator[str]:
    yield "<table><tr><th>Response<th>Types</tr>"
    for status, response in responses.items():
        types = ", ".join(response.get("content", {})) or "none"
        yield f"<tr><td>{escape(status)} {escape(response['description'])}"
        yield f"<td><code>{escape(types)}</code></tr>"
    yield "</table>"
