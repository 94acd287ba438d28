"""The routes that serve the pages of the package `web`, and tell them which network this is."""

from dataclasses import replace
from typing import Final

from aiohttp import web

from chain.codec import Record
from chain.types import ChainId, Hash, MemberId, Milliseconds
from ledger import queries
from node.api.auth.access import PUBLIC
from node.api.server.calls import Call
from node.api.server.paging import read_state
from node.api.server.parameters import named
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Media, ResponseSpec, Route, responds_with
from web.files import content_security_policy, files


class NetworkDocument(Record, frozen=True):
    """Which network this is, and whose node. `clock_ms` is the node's clock, by which it judges
    assertions. `development` is true on test networks."""

    chain_id: ChainId
    genesis_hash: Hash
    member: MemberId
    name: str
    token_endpoint: str
    clock_ms: Milliseconds
    development: bool


async def network(call: Call) -> web.Response:
    """What a client must know before it can sign in."""
    api, backend = call.api, call.backend
    member = await read_state(call, lambda state: queries.organization(state, backend.me))
    return call.reply(
        NetworkDocument(
            backend.genesis.chain_id,
            backend.genesis.hash,
            backend.me,
            backend.me if member is None else member.name,
            api.token_endpoint(call.request),
            int(api.clock() * 1_000),
            api.development,
        )
    )


async def to_pages(_: Call) -> web.Response:
    """Adds the slash. All addresses in the pages are relative, so a proxy may add a prefix."""
    return web.Response(status=308, headers={"Location": "app/"})


async def file(call: Call) -> web.Response:
    """One file of the pages. Browsers keep it, and ask each time whether it has changed."""
    served = await call.backend.in_thread(files)
    if not served:
        raise Problem(
            404,
            "app.not_installed",
            "the libraries that the pages need are not installed",
            fix="install them as docs/web-app.md says, then restart the node",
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
    compressed = await call.backend.in_thread(lambda: found.compressed)
    return web.Response(body=compressed, headers=headers | {"Content-Encoding": "gzip"})


WEB_ROUTES: Final = (
    Route(
        "GET",
        "/v1/network",
        "getNetwork",
        "Which network this is, and whose node",
        network,
        PUBLIC,
        responds_with(NetworkDocument),
    ),
    Route(
        "GET",
        "/app",
        "openPages",
        "The pages for patients and staff",
        to_pages,
        PUBLIC,
        (ResponseSpec(308, "they are at /app/"),),
    ),
    Route(
        "GET",
        "/app/{file}",
        "getPageFile",
        "A file of the pages; files.json lists all of them with their SHA-256",
        file,
        PUBLIC,
        (ResponseSpec(200, "the file", (Media("*/*", {}),)), ResponseSpec(304, "not changed")),
        (replace(named("file", str, "the file's path", "path"), has_slashes=True),),
        # An identity provider sends the browser back with parameters for the page.
        any_query=True,
        problems=(404,),
    ),
)
