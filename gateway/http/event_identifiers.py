"""Finds the identifiers that only an event's encrypted document has, from the event's number."""

from dataclasses import replace
from typing import Final

from aiohttp import web

from chain.codec import Record
from gateway.http.app_keys import CHAIN, SUPPLY
from ledger.supply import lookups
from node.api.auth.access import Scope, scoped
from node.api.server.calls import Call
from node.api.server.parameters import number
from node.api.server.problems import not_found
from node.api.server.routing import Router, responds_with
from supply.epcis.document import parse_document

IDENTIFIER_ROUTES: Final = Router()


class EventIdentifiers(Record, frozen=True):
    """An event's EPCIS `eventID`, and the GLNs of its sources, such as an outside supplier."""

    id: str
    sources: tuple[str, ...]


@IDENTIFIER_ROUTES.route(
    "GET /v1/supply/events/{number}/identifiers",
    scoped(Scope.EPCIS_QUERY),
    responds_with(EventIdentifiers),
    replace(number("number", 1, 2**53 - 1, "the event's number"), location="path"),
    problems=(503,),
)
async def get_event_identifiers(call: Call) -> web.Response:
    """Returns the ID and the sources of an event that this organization has captured."""
    chain, supply = call.request.app[CHAIN], call.request.app[SUPPLY]
    wanted = call.arguments["number"]
    entry = await chain.in_thread(lambda: lookups.event(chain.state, wanted))
    if entry is None or entry.organization != chain.member:
        raise not_found("event", "path.number")
    await supply.load()
    found = await supply.events.open([wanted], complete=True)
    if not found:  # The gateway has no key for it.
        raise not_found("event", "path.number")
    document = await chain.in_thread(lambda: parse_document(found[0].document))
    (event,) = document.events
    glns = dict.fromkeys(source.id.gln for source in event.sources if source.id.gln)
    return call.reply(EventIdentifiers(event.event_id, tuple(glns)))
