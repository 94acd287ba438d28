"""Builds a node's web application from its routes.

Cross-origin requests (CORS) from the configured origins can reach only FHIR, `/v1`,
`/epcis/capture`, `/readyz` and sign-in. Those from patients' apps can reach only FHIR and sign-in.
Browser credentials such as cookies are never allowed, so a caller needs a token.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import cache, lru_cache, partial
from ipaddress import ip_network
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Middleware

from client.wire import DISCOVERY_PATH, TOKEN_PATH
from node.api.auth.assertions import LatestExpiry
from node.api.auth.registered_keys import RegisteredKeys
from node.api.routes import (
    attachments,
    batch,
    blocks,
    clock,
    consents,
    consortium,
    cosigning,
    discovery,
    events,
    findings,
    items,
    operations,
    patients,
    privacy,
    recalls,
    records,
    registers,
    stock,
    supply_alerts,
    transactions,
    verdict,
    web_app,
)
from node.api.server import openapi
from node.api.server.calls import ApiState
from node.api.server.dispatch import API, add_common_headers, counted, delay_anonymous, endpoint
from node.api.server.metrics import ApiMetrics
from node.api.server.problems import problem_middleware
from node.api.server.routing import Extension, Route, check_table
from node.backend import Backend

_MODULES: Final = (
    *(web_app, transactions, batch, blocks, attachments, events, records, consents, patients),
    *(cosigning, privacy, discovery, verdict, items, registers),
    *(recalls, findings, stock, supply_alerts, consortium, operations, clock),
)
ROUTES: Final = tuple(route for module in _MODULES for route in module.ROUTES)
_HANDLE_ERRORS: Final = web.AppKey[Middleware]("handle errors")
_APP_PATHS: Final = ("/fhir/", DISCOVERY_PATH, TOKEN_PATH)
_CORS_PATHS: Final = (*_APP_PATHS, "/epcis/capture", "/v1/", "/readyz")
_PREFLIGHT: Final = {
    "Access-Control-Allow-Methods": "GET, HEAD, POST, PUT, PATCH, DELETE",
    "Access-Control-Allow-Headers": "Accept, Authorization, Cache-Control, Content-Type, "
    "GS1-Capture-Error-Behaviour, Idempotency-Key, If-Match, If-Modified-Since, If-None-Exist, "
    "If-None-Match, Medlock-Behind, Medlock-Check, Medlock-Correction, Medlock-Final, "
    "Medlock-Intake, Medlock-Patient, Medlock-User, Prefer, Purpose-Of-Use, X-Security-Context",
    "Access-Control-Max-Age": "600",
}
_EXPOSED: Final = (
    "ETag, Last-Modified, Location, Medlock-Behind, Medlock-Warning, Retry-After, WWW-Authenticate"
)


def make_app(  # noqa: PLR0913 - composed once, by the daemon
    backend: Backend,
    *,
    development: bool,
    clock: Callable[[], float],
    routes: Sequence[Route] = ROUTES,
    extension: Extension | None = None,
    registered: RegisteredKeys | None = None,
    public_url: str | None = None,
    trusted_proxies: Sequence[str] = (),
    cors_origins: Sequence[str] = (),
    web_app_url: str | None = None,
    demo_path: Path | None = None,
    expiry_path: Path | None = None,
) -> web.Application:
    """Creates the aiohttp application that serves `routes` for the node `backend`. Raises
    `InvalidRouteError` if a route has no access rule.

    `clock` returns Unix time in seconds. `development` enables fault injection, and `extension`
    adds the gateway's routes. `public_url` is the URL at which callers reach the node. Forwarding
    headers are accepted only from `trusted_proxies` (addresses or networks). Web apps at
    `cors_origins` may use FHIR, `/v1` and `/epcis/capture`. `registered` has the registered sign-in
    keys, `demo_path` is a test network's key file, and `expiry_path` is the file that prevents the
    replay of assertions after a restart.
    """
    served = [route for route in routes if development or not route.development]
    if extension is not None:
        served += extension.routes
    check_table(served)
    api = ApiState(
        backend,
        development,
        clock,
        ApiMetrics(backend.registry),
        registered=registered,
        public_url=public_url,
        trusted_proxies=[ip_network(proxy) for proxy in trusted_proxies],
        cors_origins=frozenset(cors_origins),
        web_app_url=web_app_url,
        demo_path=demo_path,
    )
    api.expiry = LatestExpiry(expiry_path, api.started_s)
    backend.tables.add(api.usage)
    api.reindex = extension.reindex if extension is not None else None
    # Built on first use, because it would be most of the cost of creating the application.
    describe = partial(openapi.describe, served, backend.version)
    api.openapi = cache(lambda: msgspec.json.encode(describe()))
    api.docs = cache(lambda: openapi.reference_page(describe()))
    error_handlers = extension.error_handlers if extension is not None else {}
    handle_errors = problem_middleware(error_handlers, backend.reasons)
    app = web.Application(middlewares=[delay_anonymous, _handle_preflight, handle_errors])
    app[API], app[_HANDLE_ERRORS] = api, handle_errors
    if extension is not None:
        extension.attach(app)
    app.on_response_prepare.append(add_common_headers)
    app.on_response_prepare.append(_add_cors_headers)
    app.on_shutdown.append(_end_streams)
    for route in served:
        for resource in _resources(route):
            app.router.register_resource(resource)
    return app


@lru_cache(maxsize=512)
def _resources(route: Route) -> tuple[web.AbstractResource, ...]:
    """Returns the aiohttp resources that serve `route`. All applications in a process share them,
    so they must find an application's state through the request."""
    respond = endpoint(route)
    handler = counted(route, lambda request: request.app[_HANDLE_ERRORS](request, respond))
    router = web.UrlDispatcher()
    methods: list[str] = [route.method]
    if route.head:
        methods.append("HEAD")
    for pattern in (route.pattern, *route.aliases):
        for method in methods:
            router.add_route(method, pattern, handler)
    return tuple(router.resources())


async def _end_streams(app: web.Application) -> None:
    app[API].closing.set()


@web.middleware
async def _handle_preflight(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Responds to a browser's preflight request, which carries no token."""
    is_preflight = (
        request.method == "OPTIONS" and "Access-Control-Request-Method" in request.headers
    )
    if is_preflight and _allows_origin(request):
        return web.Response(status=204, headers=_PREFLIGHT)
    return await handler(request)


async def _add_cors_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Lets a web app from an allowed origin read the response, even if it is an error."""
    if _allows_origin(request):
        response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
        response.headers["Access-Control-Expose-Headers"] = _EXPOSED
        response.headers.add("Vary", "Origin")


def _allows_origin(request: web.Request) -> bool:
    api, origin = request.app[API], request.headers.get("Origin")
    if origin in api.cors_origins:
        return request.path.startswith(_CORS_PATHS)
    is_app_path = request.path.startswith(_APP_PATHS)
    return (
        origin is not None and is_app_path and api.apps is not None and api.apps.has_origin(origin)
    )
