"""Lists the organization's EPCIS events that wait, and the gateway's queued capture jobs."""

from typing import Final

from client import endpoints
from client.models.paging import Page
from client.models.supply import WaitingEvent
from gateway.epcis.service.unsettled import unsettled_events
from gateway.http.app_keys import CHAIN, SUPPLY
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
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
    """Lists this organization's waiting events and then its queued capture jobs, oldest first."""
    chain, supply = call.request.app[CHAIN], call.request.app[SUPPLY]
    await supply.load()
    return await unsettled_events(chain, supply, call.arguments["after"], call.arguments["limit"])
