"""Lists the EPCIS events that wait in the gateway for an earlier event."""

from typing import Final

from client import endpoints
from client.models.paging import Page
from client.models.supply import WaitingEvent
from gateway.http.app_keys import SUPPLY
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.paging import to_page
from node.api.server.parameters import LIMIT, NEXT, number
from node.api.server.routing import Router

WAITING_ROUTES: Final = Router()


@WAITING_ROUTES.get(
    endpoints.WAITING,
    scoped(Scope.EPCIS_QUERY),
    number("after", 0, 2**53 - 1, NEXT, 0),
    LIMIT,
    problems=(503,),
)
async def list_waiting_events(call: Call) -> Page[WaitingEvent]:
    """Lists this organization's events that wait for an earlier event, in order of arrival."""
    supply = call.request.app[SUPPLY]
    await supply.load()
    later = (it for it in supply.captures.waiting.in_order() if it.number > call.arguments["after"])
    batches = sorted(later, key=lambda each: each.number)
    page = to_page(batches, call.arguments["limit"], lambda each: each.number)
    return Page(tuple(each.summary(supply.captures.grace_ms) for each in page.items), page.next)
