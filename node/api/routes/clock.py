"""The route that moves a development node's clock forward."""

from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from chain.codec import Record
from chain.document import from_document
from node.api.auth.access import Scope, scoped
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, Call
from node.api.server.paging import or_404
from node.api.server.problems import Problem
from node.api.server.routing import Media, Router, responds_with
from node.operator.advanced_time import ADVANCED_MS_MAX

ROUTES: Final = Router()


class AdvanceClock(Record, frozen=True):
    """A request to a development node to be `advanced_ms` ahead of the real time in all. With
    `commit`, it then commits a block, which other nodes accept only if they are as far ahead."""

    advanced_ms: Annotated[int, Meta(ge=0, le=ADVANCED_MS_MAX)]
    commit: bool


@ROUTES.route(
    "POST /v1/dev/clock",
    scoped(Scope.NODE_OPERATE),
    responds_with(AdvanceClock),
    body=(Media(JSON, AdvanceClock),),
    problems=(404, 422, 503),
    development=True,
)
async def advance_clock(call: Call) -> web.Response:
    """Moves the node's clock forward, for good. Sign-in keeps the real time."""
    wanted = from_document(AdvanceClock, await read_document(call.request))
    travel = or_404(call.api.time_travel, "clock", "path")
    if wanted.advanced_ms < travel.advanced_ms:
        cause = f"the clock is {travel.advanced_ms} ms ahead already, and cannot go back"
        raise Problem(422, "clock.backward", cause, field="advanced_ms")
    await travel.advance_to(wanted.advanced_ms)
    if wanted.commit:
        await travel.commit_block()
    return call.reply(wanted)
