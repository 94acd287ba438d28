"""`nextPageToken`: contains the position of the next page, so that the server keeps no state.

Bound to the caller and the query: it is not valid for another list.
"""

from typing import Final

import msgspec
from aiohttp import web

from gateway.epcis.http.context import BASE, RequestContext
from gateway.epcis.model.problem import EpcisProblem, parameter_problem
from gateway.page_tokens import open_page, seal_page

Numbers = tuple[int, ...]
_DOMAIN: Final = b"medlock epcis page"


def make(context: RequestContext, numbers: Numbers) -> str:
    """A token for the position `numbers` in the requested list."""
    body = msgspec.msgpack.encode(numbers)
    return seal_page(body, context.gateway.supply.token_key, *_about(context))


def read(context: RequestContext, text: str, count: int) -> Numbers:
    """The `count` numbers in a token. Raises `EpcisProblem` (400) if it was not issued for this
    list."""
    body = open_page(text, context.gateway.supply.token_key, *_about(context))
    numbers = () if body is None else msgspec.msgpack.decode(body, type=Numbers)
    if len(numbers) != count:
        raise _refused()
    return numbers


async def release(context: RequestContext) -> web.Response:
    """`DELETE /nextPageToken/{token}`: the server keeps no state that could be released."""
    del context
    return web.Response(status=204)


def next_link(context: RequestContext, numbers: Numbers | None) -> dict[str, str]:
    """The `Link` header to the next page; nothing on the last one (EPCIS 2.0 §12.5)."""
    if numbers is None:
        return {}
    url = context.request.rel_url.update_query(nextPageToken=make(context, numbers))
    origin = context.base.removesuffix(BASE)
    return {"Link": f'<{origin}{url.raw_path_qs}>; rel="next"'}


def _about(context: RequestContext) -> tuple[bytes, ...]:
    asked = [pair for pair in context.query if pair[0] not in {"nextPageToken", "perPage"}]
    named = msgspec.msgpack.encode((context.request.rel_url.raw_path, asked))
    return _DOMAIN, context.caller, named


def _refused() -> EpcisProblem:
    return parameter_problem(
        "epcis.wrong_token",
        "the token was not issued for this list",
        "query.nextPageToken",
        "start with the first page",
    )
