"""Keeps the inbox current as FHIR writes fail and succeed."""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from aiohttp import web

from chain.charsets import UTF_8, codec_of
from chain.errors import Kind, MedlockError
from client.bundle import objects_at
from gateway.fhir.bundles import EntryResponse
from gateway.fhir.names import Resource
from gateway.fhir.outcome import Issue
from gateway.http.app_keys import RESOURCES
from gateway.http.fhir.context import BASE, RequestContext, as_handler, treating_caller
from gateway.http.fhir.negotiation import prefer_of
from gateway.index.inbox import Rejection
from gateway.repository.errors import to_problem
from gateway.repository.repository import Repository
from gateway.repository.unstored_writes import Sent, UnstoredWrites
from node.api.server.calls import Call

_LOG: Final = logging.getLogger("medlock.gateway")
_Work = Callable[[RequestContext], Awaitable[web.Response | Resource]]


def as_write_handler(write: _Work) -> Callable[[Call], Awaitable[web.StreamResponse]]:
    """Wraps the handler `write`, so that the inbox has the goods in whatever it rejects. A sender
    does not repeat a rejected write, so it gets 503 instead while those cannot be noted."""

    async def work(context: RequestContext) -> web.Response | Resource:
        result = await write(context)
        if isinstance(result, dict):
            await _follow_entries(context, result.get("entry", []))
        elif result.status < 300:
            await _close(context, lambda _: True)
        return result

    async def respond(call: Call) -> web.StreamResponse:
        try:
            return await as_handler(work)(call)
        except MedlockError as error:
            if _is_final(error.status) and error.code != "http.body_too_large":
                # The handler has no context if a header is invalid.
                repository = Repository(call.request.app[RESOURCES], treating_caller(call))
                context = RequestContext(call, repository, prefer_of(call.request))
                issue = to_problem(error).issues[0]
                await _note(context, lambda _: issue)
            raise

    return respond


async def _follow_entries(context: RequestContext, entries: Any) -> None:
    statuses = [int(entry["response"]["status"][:3]) for entry in entries]
    final = set(filter(_is_final, set(statuses)))
    failed = {
        position: _issue(entries[position]["response"])
        for position, status in enumerate(statuses)
        if status in final
    }
    await _close(context, lambda position: position >= len(statuses) or statuses[position] < 300)
    try:
        if failed:
            await _note(context, failed.get)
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


def _issue(response: Resource) -> Issue:
    """Returns the first issue in the response of a Bundle's failed entry."""
    issue: Any = next(found for _, found in objects_at(response, ("outcome.issue",)))
    reason, text = issue["details"]["coding"][0]["code"], issue["details"]["text"]
    return Issue(issue["code"], reason, text, tuple(issue.get("expression", ())))


async def _note(context: RequestContext, error_at: Callable[[int], Issue | None]) -> None:
    if (sent := await _sent(context)) is None:
        return

    def describe() -> dict[bytes, Rejection]:
        # A suspended member cannot list anything, and must see why its writes fail.
        if not context.store.chain.may_send():
            return {}
        return UnstoredWrites(context.repository, sent).rejections(error_at)

    await context.store.inbox.add(await context.in_thread(describe))


async def _close(context: RequestContext, is_stored: Callable[[int], bool]) -> None:
    inbox = context.store.inbox
    try:
        if await inbox.has_entries() and (sent := await _sent(context)):
            writes = partial(UnstoredWrites, context.repository, sent)
            await inbox.dismiss(await context.in_thread(lambda: writes().ids(is_stored)))
    except MedlockError as error:  # The write is committed, so the request must succeed.
        _LOG.warning("the inbox may still list a write that has now been accepted: %s", error.code)


async def _sent(context: RequestContext) -> Sent | None:
    """Returns the request as it arrived, or None if its body is refused."""
    request = context.request
    try:
        body = await context.raw_body()
    except MedlockError as error:
        if not _is_final(error.status):
            raise
        return None
    url = request.path_qs.removeprefix(BASE).strip("/") if context.path else ""
    if url and (condition := request.headers.get("If-None-Exist")):
        url += f"?{condition.encode(errors='replace').decode()}"
    return Sent(request.method, url, body, codec_of(request.charset or UTF_8) or "")
