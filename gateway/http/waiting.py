"""Lists the EPCIS events that the gateway has accepted, but not captured yet."""

from typing import Final

from client import endpoints
from client.models.paging import Page
from client.models.supply import WaitingEvent
from gateway.epcis.service.waiting import Batch, Queued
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
    """Lists this organization's waiting events and queued capture jobs, in order of arrival."""
    supply = call.request.app[SUPPLY]
    await supply.load()
    captures = supply.captures
    pending: list[Batch | Queued] = [*captures.waiting.in_order(), *captures.untried.values()]
    later = [each for each in pending if each.number > call.arguments["after"]]
    later.sort(key=lambda each: each.number)
    page = to_page(later, call.arguments["limit"], lambda each: each.number)
    return Page(tuple(each.summary(captures.deadline_ms) for each in page.items), page.next)
