"""WebSocket subscriptions, which stream a named query's new results while the client is connected.

The URL has either `stream=true` or schedule fields (EPCIS 2.0 §12.7.4), and every message is an
EPCISQueryDocument. Nothing is stored, so a client resumes by sending `initialRecordTime`.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from aiohttp import WSCloseCode, web

from chain.exact_json import canonical
from gateway.epcis.model.documents import query_document
from gateway.epcis.model.facets import time_ms
from gateway.epcis.model.query import Query
from gateway.epcis.model.schedule import FIELDS, Schedule, invalid_controls, schedule_of
from gateway.epcis.service.subscriptions import SENT_EVENTS_MAX, WAIT_S_MAX, until
from gateway.http.epcis.context import RequestContext
from node.api.server.limits import CHUNK_S_MAX, EVENT_BEAT_S, EVENT_STREAMS_CALLER_MAX
from node.api.server.problems import Problem

MESSAGE_BYTES_MAX: Final = 1 << 12
"""Size limit for WebSocket messages from clients. The node discards all such messages."""


@dataclass(frozen=True, slots=True)
class Controls:
    """The options of a WebSocket subscription. `initial_ms` is the earliest record time of the
    events to send, or None to send only new events."""

    schedule: Schedule | None
    report_if_empty: bool
    initial_ms: int | None


_NAMES: Final = frozenset({*FIELDS, "stream", "reportIfEmpty", "initialRecordTime"})


def check_no_controls(pairs: list[tuple[str, str]]) -> None:
    """Raises `EpcisProblem` if a plain HTTP request has WebSocket subscription parameters."""
    for name, _ in pairs:
        if name in _NAMES:
            raise invalid_controls(
                "a WebSocket request, since this is a subscription parameter", f"query.{name}"
            )


def controls_of(pairs: list[tuple[str, str]]) -> Controls:
    """Parses subscription options from URL parameters. Raises `EpcisProblem` if invalid."""
    requested = dict(pairs)
    if len(requested) != len(pairs):
        raise invalid_controls("each parameter at most once", "query")
    fields = {name: text for name, text in requested.items() if name in FIELDS}
    for index, (name, _) in enumerate(pairs):
        if name not in _NAMES:
            raise invalid_controls("only subscription parameters", f"query[{index}]")
    if bool(fields) == ("stream" in requested):
        raise invalid_controls("either schedule fields or stream=true", "query")
    if requested.get("stream", "true") != "true":
        raise invalid_controls("true", "query.stream")
    if requested.get("reportIfEmpty", "true") not in {"true", "false"}:
        raise invalid_controls("true or false", "query.reportIfEmpty")
    initial = requested.get("initialRecordTime")
    initial_ms = None if initial is None else time_ms(initial.replace(" ", "+"))
    if initial is not None and initial_ms is None:
        raise invalid_controls("a time with a UTC offset", "query.initialRecordTime")
    schedule = schedule_of(fields, "query") if fields else None
    return Controls(schedule, requested.get("reportIfEmpty") == "true", initial_ms)


async def subscribe(context: RequestContext, name: str) -> web.StreamResponse:
    """Streams the results of the named query `name` over a WebSocket, until the client disconnects,
    the query is deleted, the access token expires or the node stops."""
    controls = controls_of(context.query)
    query = await context.in_thread(lambda: context.supply.queries.parsed(name))
    api = context.call.api
    with api.streams.taken(context.call.authenticated.party, EVENT_STREAMS_CALLER_MAX):
        socket = web.WebSocketResponse(
            heartbeat=EVENT_BEAT_S, max_msg_size=MESSAGE_BYTES_MAX, compress=False
        )
        await socket.prepare(context.request)
        jobs = [
            asyncio.ensure_future(_send(context, socket, name, query, controls)),
            asyncio.ensure_future(_listen(socket)),
            asyncio.ensure_future(_watch(context, name)),
            asyncio.ensure_future(api.closing.wait()),
        ]
        try:
            done, _ = await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED)
            for job in done:
                job.result()
        except Problem, ConnectionError, TimeoutError:
            # The caller lost access or disconnected. Closing the socket is the only response.
            pass
        finally:
            for job in jobs:
                job.cancel()
            await asyncio.gather(*jobs, return_exceptions=True)
            await socket.close(code=WSCloseCode.GOING_AWAY)
    return socket


async def _send(
    context: RequestContext,
    socket: web.WebSocketResponse,
    name: str,
    query: Query,
    controls: Controls,
) -> None:
    supply, clock = context.supply, context.chain.clock
    sent = supply.indexer.progress.settled
    if controls.initial_ms is not None:
        query, sent = query.since(controls.initial_ms), 0
    due_ms = clock.wall_ms()
    while True:
        if controls.schedule is None:
            await supply.indexer.wait_until_settled_past(sent)
        else:
            following = controls.schedule.after(due_ms)
            if following is None:
                return
            due_ms = following
            await until(clock, due_ms)
        sent = await _send_new(context, socket, name, query, sent, controls)


async def _send_new(
    context: RequestContext,
    socket: web.WebSocketResponse,
    name: str,
    query: Query,
    sent: int,
    controls: Controls,
) -> int:
    """Sends the query's results after event number `sent` over the WebSocket, and returns the
    number of the last event searched. `controls` has the subscription's options."""
    supply = context.supply
    bound, empty = supply.indexer.progress.settled, True
    while True:
        page = await supply.events.next_for_subscriber(
            context.caller, query, sent, bound, SENT_EVENTS_MAX
        )
        sent = bound if page.next is None else page.next.number
        report = controls.schedule is not None and controls.report_if_empty
        if page.events or (empty and page.next is None and report):
            document = query_document(page.events, context.now_ms, context.epc_format, query=name)
            async with asyncio.timeout(CHUNK_S_MAX):
                await socket.send_str(canonical(document).decode())
            empty = False
        if page.next is None:
            return sent


async def _listen(socket: web.WebSocketResponse) -> None:
    async for _ in socket:
        continue


async def _watch(context: RequestContext, name: str) -> None:
    """Waits until the named query `name` is deleted, which ends its WebSocket subscription. Raises
    `Problem` if the caller loses access first."""
    queries = context.supply.queries
    wanted = queries.find(name)
    while queries.find(name) is wanted:
        await asyncio.sleep(WAIT_S_MAX)
        await context.call.recheck_access()
