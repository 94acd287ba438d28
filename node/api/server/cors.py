"""Cross-origin requests (Fetch Standard, "CORS protocol") from the origins that the operator names.

They reach FHIR, discovery and the token endpoint, and nothing else. Credentials are never allowed:
an app shows a token, and must not act with the cookies of the node's own pages.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from aiohttp import web

from client.wire import DISCOVERY_PATH, TOKEN_PATH
from node.api.server.dispatch import API

_PATHS: Final = ("/fhir/", DISCOVERY_PATH, TOKEN_PATH)
_PREFLIGHT: Final = {
    "Access-Control-Allow-Methods": "GET, HEAD, POST, PUT, PATCH, DELETE",
    "Access-Control-Allow-Headers": "Accept, Authorization, Cache-Control, Content-Type, If-Match, "
    "If-Modified-Since, If-None-Exist, If-None-Match, Prefer, Purpose-Of-Use, X-Security-Context",
    "Access-Control-Max-Age": "600",
}
_EXPOSED: Final = "ETag, Last-Modified, Location, Retry-After, WWW-Authenticate"


@web.middleware
async def answer_preflight(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Answers a browser's preflight request, which carries no token."""
    asks = request.method == "OPTIONS" and "Access-Control-Request-Method" in request.headers
    if asks and _is_allowed(request):
        return web.Response(status=204, headers=_PREFLIGHT)
    return await handler(request)


async def add_cors_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Lets a page of an allowed origin read the response, refusals included."""
    if _is_allowed(request):
        response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
        response.headers["Access-Control-Expose-Headers"] = _EXPOSED
        response.headers.add("Vary", "Origin")


def _is_allowed(request: web.Request) -> bool:
    origin = request.headers.get("Origin")
    return origin in request.app[API].cors_origins and request.path.startswith(_PATHS)
