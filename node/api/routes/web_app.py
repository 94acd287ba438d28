"""Routes that serve the web app (package `web`) and tell it which network it is on."""

import re
from dataclasses import replace
from typing import Final

from aiohttp import web

from client import endpoints
from client.models.node import NetworkInfo
from ledger import queries
from node.api.auth.access import PUBLIC
from node.api.server.calls import Call
from node.api.server.paging import read_state
from node.api.server.parameters import named
from node.api.server.problems import Problem, not_found
from node.api.server.routing import ResponseSpec, Router, responds_as
from web.files import content_security_policy, files

ROUTES: Final = Router()
_FILE: Final = replace(named("file", str, "the file's path", "path"), has_slashes=True)
_LOOPBACK: Final = re.compile(r"::1|(localhost|127\.0\.0\.1|\[::1\])(:[0-9]+)?")
_FROM_ELSEWHERE: Final = ("Forwarded", "Origin", "Via", "X-Forwarded-For", "X-Real-IP")
"""The headers that show that a request came from a reverse proxy or another website's script."""


@ROUTES.get(endpoints.NETWORK, PUBLIC)
async def get_network(call: Call) -> NetworkInfo:
    """Identifies the network and the node, which a client must know before it can sign in."""
    api, backend = call.api, call.backend
    member = await read_state(call, lambda state: queries.organization(state, backend.me))
    return NetworkInfo(
        backend.genesis.chain_id,
        backend.genesis.hash,
        backend.me,
        backend.me if member is None else member.name,
        api.token_endpoint(call.request),
        int(api.clock() * 1_000),
        api.development,
        await read_state(call, call.next_block_ms),
        0 if api.time_travel is None else api.time_travel.advanced_ms,
    )


@ROUTES.route("GET /app", PUBLIC, [ResponseSpec(308, "Moved to /app/")])
async def open_web_app(_: Call) -> web.Response:
    """Redirects to the web app. Its URLs are relative, so a reverse proxy may add a path prefix."""
    return web.Response(status=308, headers={"Location": "app/"})


@ROUTES.route(
    "GET /app/demo.json",
    PUBLIC,
    responds_as("application/json", {}, "The demo users and sample values"),
    problems=(404,),
    development=True,
)
async def get_demo(call: Call) -> web.Response:
    """Returns the demo users of a test network, with their private keys, to a local browser."""
    path = call.api.demo_path
    if path is None or not _is_local(call) or not await call.backend.in_thread(path.is_file):
        raise not_found("file", "path.file")
    content = await call.backend.in_thread(path.read_bytes)
    return web.Response(body=content, content_type="application/json")


def _is_local(call: Call) -> bool:
    """Returns whether a request comes directly from this machine: not through a reverse proxy, and
    not from another website that is open in a local browser."""
    api, request = call.api, call.request
    return (
        api.public_url is None
        and not api.trusted_proxies
        # With DNS rebinding, another site's page connects from this machine under its own name.
        and all(_LOOPBACK.fullmatch(address or "") for address in (request.remote, request.host))
        and not any(header in request.headers for header in _FROM_ELSEWHERE)
        and request.headers.get("Sec-Fetch-Site", "same-origin") == "same-origin"
    )


@ROUTES.route(
    "GET /app/{file}",
    PUBLIC,
    (*responds_as("*/*", {}, "The file"), ResponseSpec(304, "Not modified")),
    _FILE,
    any_query=True,  # An identity provider redirects back here with parameters for the app.
)
async def get_web_app_file(call: Call) -> web.Response:
    """Returns a file of the web app. The file `files.json` lists all files with their SHA-256."""
    # A switch to a thread costs more than the rest of the request, so only slow work gets one.
    served = files() if files.cache_info().currsize else await call.backend.in_thread(files)
    if not served:
        raise Problem(
            404,
            "app.not_installed",
            "the web app's libraries are not installed",
            fix="install them as described in docs/web-app.md, then restart the node",
        )
    found = served.get(call.arguments["file"] or "index.html")
    if found is None:
        raise not_found("file", "path.file")
    headers = {
        "Cache-Control": "no-cache",
        "Content-Security-Policy": content_security_policy(),
        "Content-Type": found.media_type,
        "Cross-Origin-Opener-Policy": "same-origin",
        "ETag": f'W/"{found.digest}"',
        "Vary": "Accept-Encoding",
    }
    if any(tag.value == found.digest for tag in call.request.if_none_match or ()):
        return web.Response(status=304, headers=headers)
    if "gzip" not in call.request.headers.get("Accept-Encoding", ""):
        return web.Response(body=found.content, headers=headers)
    compressed = found.compressed or await call.backend.in_thread(found.compress)
    return web.Response(body=compressed, headers=headers | {"Content-Encoding": "gzip"})
