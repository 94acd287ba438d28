"""The route that moves a development node's clock forward."""

from typing import Final

from client import endpoints
from client.models.node import AdvanceClock
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.paging import or_404
from node.api.server.problems import Problem
from node.api.server.routing import Router

ROUTES: Final = Router()


@ROUTES.post(
    endpoints.ADVANCE_CLOCK, scoped(Scope.NODE_OPERATE), problems=(404, 422), development=True
)
async def advance_clock(call: Call, wanted: AdvanceClock) -> AdvanceClock:
    """Moves the node's clock forward, for good. Sign-in keeps the real time."""
    travel = or_404(call.api.time_travel, "clock", "path")
    if wanted.advanced_ms < travel.advanced_ms:
        cause = f"the clock is {travel.advanced_ms} ms ahead already, and cannot go back"
        raise Problem(422, "clock.backward", cause, field="advanced_ms")
    await travel.advance_to(wanted.advanced_ms)
    if wanted.commit:
        await travel.commit_block()
    return wanted
