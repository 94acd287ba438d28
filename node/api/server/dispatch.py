"""The steps around every handler: authentication, limits, argument parsing and response headers."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from http import HTTPStatus
from typing import Final, cast

from aiohttp import web

from chain.errors import MedlockError
from client.wire import BEHIND_HEADER
from node.api.auth import authentication
from node.api.auth.access import Caller, Party
from node.api.server import parameters
from node.api.server.addresses import party
from node.api.server.body_memory import HELD
from node.api.server.calls import ApiState, Call, too_many_requests
from node.api.server.connection_limits import LimitedConnection, Slot
from node.api.server.freshness import serves_data
from node.api.server.limits import (
    ADDRESS_REQUESTS_MAX,
    CALLER_REQUESTS_MAX,
    SMALL_RESPONSE_BYTES,
    URL_BYTES_MAX,
)
from node.api.server.lost_response import LOST_RESPONSE, WRITES
from node.api.server.problems import Problem
from node.api.server.response_memory import RESPONSE, HeldResponse
from node.api.server.routing import Route
from node.backend import Recovering
from node.health.condition import Freshness
from node.lanes import RequestLane
from node.workers import using
from p2p.listener import abort

API: Final = web.AppKey("api", ApiState)
_IS_BEHIND: Final = web.RequestKey("is behind", bool)
BODILESS: Final = ("GET", "DELETE", "OPTIONS")
SECURITY_HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


def endpoint(route: Route) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
    """Returns the aiohttp handler for `route`."""
    access = route.access
    assert access is not None, "every route must have an access rule"
    is_for_data = serves_data(route.path, access)
    is_judged = is_for_data or (access.public and route.method == "POST")  # Such as a sign-in.

    async def respond(request: web.Request) -> web.StreamResponse:
        api = request.app[API]
        _check_url_length(request)
        freshness = api.backend.freshness() if is_judged else "current"
        if is_for_data:
            freshness = await _before_data(api, request, freshness)
        caller = await authentication.caller_of(api, request, access)
        client, requests_max = _admit(request, caller)
        with (
            api.requests.taken(client, requests_max),
            api.body_memory.request_of(client) as held,
            _lane_of(api, client),
        ):
            request[HELD] = held
            arguments = parameters.read(
                route.parameters,
                request,
                whole_query=route.interface is None and not route.any_query,
            )
            if route.method in BODILESS and not route.body:
                _check_no_body(request)

            async def recheck_access() -> None:
                if caller is None:
                    return
                now = await authentication.renewed(api, caller.token_digest)
                if not access.admits(now.scopes, request.match_info.get("type")):
                    raise Problem(403, "auth.scope", "the token no longer has the required scope")

            call = Call(api, request, caller, arguments, recheck_access, freshness)
            try:
                response = await _within_budget(route, call, client)
            except MedlockError as error:
                if not is_judged or _takes_any_answer(request):
                    raise
                raise call.doubted(error) from error.__cause__
            if LOST_RESPONSE.is_pending and route.name in WRITES:
                _lose(route, request, response)
            return response

    return respond


def _lane_of(api: ApiState, client: Party) -> AbstractContextManager[None]:
    if api.lanes is None:
        return nullcontext()
    return using(RequestLane(api.lanes, client))


def _lose(route: Route, request: web.Request, response: web.StreamResponse) -> None:
    """Closes the connection of a write that has succeeded, before its response is sent."""
    if response.status >= HTTPStatus.MULTIPLE_CHOICES or request.transport is None:
        return
    if LOST_RESPONSE.take(route.name):
        abort(request.transport)


async def _before_data(api: ApiState, request: web.Request, freshness: Freshness) -> Freshness:
    """Refuses a request for data, or marks its answer, if the node may lack blocks. Returns the
    node's freshness once it has caught up with its member's other replicas."""
    if freshness == "recovering":
        raise Recovering
    if (others := api.other_replicas()) is not None:
        # Only the token is checked yet, because a missing block may end its holder's access.
        authentication.grant_of(api, request)
        freshness = "current" if await others.catch_up() else "behind"
    if freshness != "current":
        request[_IS_BEHIND] = True
    return freshness


def _takes_any_answer(request: web.Request) -> bool:
    return request.method == "GET" and request.headers.get(BEHIND_HEADER) == "true"


async def _within_budget(route: Route, call: Call, client: Party) -> web.StreamResponse:
    """Runs the route's handler, and counts its response toward the share of `client` until it has
    been sent."""
    request = call.request
    held = HeldResponse(call.api.response_memory, client, lambda: request.transport is None)
    request[RESPONSE] = held
    try:
        response = await route.respond(call)
        body = response.body if isinstance(response, web.Response) else None
        size = len(body) if isinstance(body, bytes) else 0
        if size > SMALL_RESPONSE_BYTES:
            if route.method == "GET" and not held.bytes:  # Nothing has been stored or logged.
                held.reserve(size)
            held.record_body(size)
    except BaseException:
        held.release()
        raise
    if size > SMALL_RESPONSE_BYTES:
        sending = asyncio.current_task()
        assert sending is not None, "aiohttp handles and answers each request in its own task"
        sending.add_done_callback(lambda _: held.release())
    else:
        held.release()
    return response


def counted(
    route: Route, respond: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
    """Wraps a handler to record each response's status and duration in the route's metrics.

    `respond` must turn errors into responses. An aborted request is recorded with status 499.
    """

    async def count(request: web.Request) -> web.StreamResponse:
        metrics = request.app[API].metrics
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        status = 499
        try:
            response = await respond(request)
            status = response.status
        finally:
            metrics.record(route.method, route.path, status, loop.time() - started_s)
        return response

    return count


@web.middleware
async def delay_anonymous(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Delays responses, including errors, to clients that send many requests without a token, so
    that they cannot monopolize the event loop."""
    response = await handler(request)
    if not response.prepared:
        await _slot(request).throttle(party(request, request.app[API].trusted_proxies))
    return response


def _slot(request: web.Request) -> Slot:
    return cast("LimitedConnection", request.protocol).slot


async def add_common_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Adds the headers of every response, including errors. A route's own security headers win."""
    if _IS_BEHIND in request:
        response.headers[BEHIND_HEADER] = "true"
    response.headers.popall("Server", None)
    for name, value in SECURITY_HEADERS.items():
        response.headers.setdefault(name, value)
    if request.secure or (request.app[API].public_url or "").startswith("https:"):
        response.headers.setdefault("Strict-Transport-Security", "max-age=31536000")


def _admit(request: web.Request, caller: Caller | None) -> tuple[Party, int]:
    """Returns the party that the request counts toward, and its limit on concurrent requests.
    Raises a 429 `Problem` if `caller` has used its share of connections."""
    if caller is None:
        return party(request, request.app[API].trusted_proxies), ADDRESS_REQUESTS_MAX
    if not _slot(request).admit(caller.party):
        raise too_many_requests()
    return caller.party, CALLER_REQUESTS_MAX


def _check_url_length(request: web.Request) -> None:
    if len(request.raw_path) > URL_BYTES_MAX:
        raise Problem(
            414,
            "http.url_too_long",
            f"the path and query exceed {URL_BYTES_MAX} bytes",
            field="query",
            fix="split the query into several requests",
        )


def _check_no_body(request: web.Request) -> None:
    if request.can_read_body:
        raise Problem(
            400, "http.unexpected_body", "this route does not accept a body", field="body"
        )
