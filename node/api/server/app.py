"""The web application of a node, made from the table of routes."""

from collections.abc import Callable, Sequence
from functools import cache, partial
from ipaddress import ip_network

import msgspec
from aiohttp import web

from node.api.auth.registered_keys import RegisteredKeys
from node.api.routes.table import ROUTES
from node.api.server import openapi, reference_page
from node.api.server.calls import ApiState
from node.api.server.cors import add_cors_headers, answer_preflight
from node.api.server.dispatch import API, add_security_headers, counted, delay_anonymous, endpoint
from node.api.server.listener import Runner, TlsFiles, serve
from node.api.server.metrics import ApiMetrics
from node.api.server.problems import answer_problems
from node.api.server.routing import Extension, Route, check_table
from node.backend import Backend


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
) -> web.Application:
    """The application over `backend`. `clock` is the wall's, in seconds since 1970-01-01 UTC.

    Fault injection exists only where `development`. `extension` is what a gateway adds. Callers
    reach the node at `public_url`, where there is one; `trusted_proxies`, addresses or networks,
    are believed whom they forward. Pages of `cors_origins` may use FHIR. Raises `InvalidRouteError`
    where a route does not say who may call it.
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
        trusted_proxies=[ip_network(each) for each in trusted_proxies],
        cors_origins=frozenset(cors_origins),
    )
    backend.tables.add(api.usage)
    api.reindex = extension.reindex if extension is not None else None
    # Built on first use, because it would be most of the cost of creating the application.
    describe = partial(openapi.describe, served, backend.version)
    api.openapi = cache(lambda: msgspec.json.encode(describe()))
    api.docs = cache(lambda: reference_page.reference(describe()))
    error_handlers = extension.error_handlers if extension is not None else {}
    app = web.Application(
        middlewares=[delay_anonymous, answer_preflight, answer_problems(error_handlers)]
    )
    app[API] = api
    if extension is not None:
        extension.attach(app)
    app.on_response_prepare.append(add_security_headers)
    app.on_response_prepare.append(add_cors_headers)
    app.on_shutdown.append(_end_streams)
    for route in served:
        handler = counted(route, endpoint(route))
        for pattern in (route.pattern, *route.aliases):
            for method in (route.method, "HEAD") if route.head else (route.method,):
                app.router.add_route(method, pattern, handler)
    return app


async def _end_streams(app: web.Application) -> None:
    app[API].closing.set()


__all__ = ["Runner", "TlsFiles", "make_app", "serve"]
