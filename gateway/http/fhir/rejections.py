"""Keeps the list of rejected messages current as FHIR writes fail and succeed."""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from aiohttp import web

from chain.errors import Kind, MedlockError
from gateway.fhir.bundles import EntryResponse
from gateway.fhir.names import Resource
from gateway.http.app_keys import RESOURCES
from gateway.http.fhir.context import BASE, RequestContext, as_handler, treating_caller
from gateway.http.fhir.negotiation import prefer_of
from gateway.index.rejected_messages import Note
from gateway.repository.errors import to_problem
from gateway.repository.recalls.rejected_writes import notes_of
from gateway.repository.repository import Repository
from node.api.server.calls import Call

_LOG: Final = logging.getLogger("medlock.gateway")
_Work = Callable[[RequestContext], Awaitable[web.Response | Resource]]


def as_write_handler(write: _Work) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Wraps the handler `write`, so that recalls know the goods in whatever it rejects. A sender
    does not repeat a rejected write, so it gets 503 instead while those cannot be noted."""

    async def work(context: RequestContext) -> web.Response | Resource:
        result = await write(context)
        if isinstance(result, dict):
            await _follow_entries(context, result.get("entry", []))
        elif result.status < 300:
            await _forget(context, lambda _: True)
        return result

    async def respond(call: Call) -> web.StreamResponse:
        try:
            return await as_handler(work)(call)
        except MedlockError as error:
            if _is_final(error.status) and error.code != "http.body_too_large":
                # The handler has no context if a header is invalid.
                repository = Repository(call.request.app[RESOURCES], treating_caller(call))
                context = RequestContext(call, repository, prefer_of(call.request))
                await _note(context, lambda _: True)
            raise

    return respond


async def _follow_entries(context: RequestContext, entries: Any) -> None:
    statuses = [int(each["response"]["status"][:3]) for each in entries]
    final = set(filter(_is_final, set(statuses)))
    failed = {position for position, status in enumerate(statuses) if status in final}
    await _forget(context, lambda position: position >= len(statuses) or statuses[position] < 300)
    try:
        if failed:
            await _note(context, failed.__contains__)
    except MedlockError as error:
        # The other entries are committed, so the client must not repeat the whole batch.
        failure = to_problem(error)
        for position in failed:
            entries[position] |= EntryResponse(
                failure.status, outcome=failure.document()
            ).document()


def _is_final(status: int) -> bool:
    """Returns whether `status` is an error that does not ask the client to try again."""
    return status >= 400 and bool(Kind.of(status).acknowledgment)


async def _note(context: RequestContext, is_wanted: Callable[[int], bool]) -> None:
    if not (notes := await _notes(context, is_wanted)):
        return
    # A suspended member cannot note anything, and must see why its writes fail.
    if await context.in_thread(context.store.chain.may_send):
        await context.store.rejected.add(notes)


async def _forget(context: RequestContext, is_wanted: Callable[[int], bool]) -> None:
    try:
        if await context.store.rejected.may_exist():
            await context.store.rejected.dismiss(await _notes(context, is_wanted))
    except MedlockError as error:  # The write is committed, so the request must succeed.
        _LOG.warning("recalls may still list a write that has now been accepted: %s", error.code)


async def _notes(context: RequestContext, is_wanted: Callable[[int], bool]) -> dict[bytes, Note]:
    request = context.request
    try:
        body = await context.raw_body()
    except MedlockError as error:
        if not _is_final(error.status):
            raise
        return {}
    url = request.path_qs.removeprefix(BASE).strip("/") if context.path else ""
    if url and (condition := request.headers.get("If-None-Exist")):
        url += f"?{condition}"
    return await context.in_thread(
        partial(notes_of, context.repository, request.method, url, body, is_wanted)
    )
