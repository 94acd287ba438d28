"""Stateless `nextPageToken` values that encode the position of the next page.

Each token is bound to its caller and query, so it is invalid for any other list.
"""

from typing import Final

import msgspec
from aiohttp import web

from gateway.core.page_tokens import open_page, seal_page
from gateway.epcis.problem import EpcisProblem, parameter_problem
from gateway.http.epcis.context import BASE, RequestContext

Numbers = tuple[int, ...]
_DOMAIN: Final = b"medlock epcis page"


def make(context: RequestContext, numbers: Numbers) -> str:
    """Encodes the page position `numbers` as a token valid only for this caller and query."""
    body = msgspec.msgpack.encode(numbers)
    return seal_page(body, context.supply.token_key, *_token_context(context))


def read(context: RequestContext, text: str, count: int) -> Numbers:
    """Decodes the page token `text` into the `count` integers that say where the page starts.
    Raises `EpcisProblem` (400) if it is invalid or was issued for another query."""
    body = open_page(text, context.supply.token_key, *_token_context(context))
    numbers = () if body is None else msgspec.msgpack.decode(body, type=Numbers)
    if len(numbers) != count:
        raise _invalid_token()
    return numbers


def position(context: RequestContext, count: int) -> Numbers:
    """Returns the `count` integers in the request's `nextPageToken`, which say where the page
    starts. They are all zero for the first page."""
    text = dict(context.query).get("nextPageToken")
    return (0,) * count if text is None else read(context, text, count)


async def release(context: RequestContext) -> web.Response:
    """Handles `DELETE /nextPageToken/{token}`, a no-op because tokens are stateless."""
    del context
    return web.Response(status=204)


def next_link(context: RequestContext, numbers: Numbers | None) -> dict[str, str]:
    """Returns the `Link` header (EPCIS 2.0 §12.5) for the next page. `numbers` says where that page
    starts. If it is None, there is no next page and the result is empty."""
    if numbers is None:
        return {}
    url = context.request.rel_url.update_query(nextPageToken=make(context, numbers))
    origin = context.base.removesuffix(BASE)
    return {"Link": f'<{origin}{url.raw_path_qs}>; rel="next"'}


def _token_context(context: RequestContext) -> tuple[bytes, ...]:
    requested = [pair for pair in context.query if pair[0] not in {"nextPageToken", "perPage"}]
    named = msgspec.msgpack.encode((context.request.rel_url.raw_path, requested))
    return _DOMAIN, context.caller, named


def _invalid_token() -> EpcisProblem:
    return parameter_problem(
        "epcis.wrong_token",
        "the page token was not issued for this list",
        "query.nextPageToken",
        "start again from the first page",
    )
