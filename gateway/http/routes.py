"""Collects the gateway's routes, including FHIR R4 and EPCIS 2.0."""

from dataclasses import replace
from functools import partial
from typing import Final

from aiohttp import web

from gateway.core.on_demand import indexing_on_demand
from gateway.http.accesses import ACCESS_ROUTES
from gateway.http.app_keys import CHAIN, EVENT_INDEX_STATUS, RESOURCES
from gateway.http.apps import APP_ROUTES
from gateway.http.epcis import context as epcis_context
from gateway.http.epcis import errors as epcis_errors
from gateway.http.epcis.routes import EPCIS_ROUTES
from gateway.http.event_identifiers import IDENTIFIER_ROUTES
from gateway.http.fhir import context, errors
from gateway.http.fhir.routes import FHIR_ROUTES
from gateway.http.inbox import INBOX_ROUTES
from gateway.http.keys import KEY_ROUTES
from gateway.http.lookups import LOOKUP_ROUTES
from gateway.http.messages import MESSAGE_ROUTES
from gateway.http.oidc import OIDC_ROUTES
from gateway.http.patients import PATIENT_ROUTES
from gateway.http.recalls import RECALL_ROUTES
from gateway.http.records import RECORD_ROUTES
from gateway.http.replicas import REPLICA_ROUTES
from gateway.http.waiting import WAITING_ROUTES
from node.api.server.calls import Call
from node.api.server.routing import Route


def _await_indexes(route: Route) -> Route:
    """Returns a copy of `route` that first waits for the indexes, unless it is public.

    A FHIR route waits until the record index can serve patients, except for reads by ID and
    questions to other hospitals. Its GET request starts over if it needs more of an index that is
    being rebuilt. Writes do that themselves.
    """
    if route.access is not None and route.access.public:
        return route
    uses_records = route.interface == "fhir" and not route.path.endswith("$match")
    is_read = route.method == "GET" and route.path.endswith(("{id}", "{version}"))

    async def respond(call: Call) -> web.StreamResponse:
        app = call.request.app
        if app[CHAIN].siblings.others():
            await _await_other_replicas(route, app)
        if uses_records and not is_read:
            await app[RESOURCES].index_status.wait_until_complete(by_patient=True)
        if uses_records and route.method == "GET":
            return await indexing_on_demand(partial(route.respond, call))
        return await route.respond(call)

    return replace(route, respond=respond)


async def _await_other_replicas(route: Route, app: web.Application) -> None:
    """Waits until the indexes of `route` have the writes of the member's other replicas. The node
    has already fetched their blocks."""
    if route.interface != "epcis":
        await app[RESOURCES].index_status.wait_until_current(by_patient=True)
    if route.interface != "fhir":
        await app[EVENT_INDEX_STATUS].wait_until_current()


_DATA_ROUTES: Final = (
    *FHIR_ROUTES,
    *EPCIS_ROUTES,
    *PATIENT_ROUTES,
    *MESSAGE_ROUTES,
    *INBOX_ROUTES,
    *RECORD_ROUTES,
    *RECALL_ROUTES,
    *WAITING_ROUTES,
    *IDENTIFIER_ROUTES,
    *KEY_ROUTES,
    *OIDC_ROUTES,
    *APP_ROUTES,
    *ACCESS_ROUTES,
    *LOOKUP_ROUTES,
)
GATEWAY_ROUTES: Final = (*map(_await_indexes, _DATA_ROUTES), *REPLICA_ROUTES)
ERROR_FORMATS: Final = {context.BASE: errors.respond, epcis_context.BASE: epcis_errors.respond}
"""The function that formats the errors below each base path."""
