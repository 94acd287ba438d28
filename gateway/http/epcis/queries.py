"""Routes for named queries, their results and their subscriptions (EPCIS 2.0 §12.7)."""

from collections.abc import Sequence

from aiohttp import web

from chain.exact_json import Value
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.service.stored_queries import SUBSCRIPTION_ID_BYTES, Subscription
from gateway.http.epcis import events, sockets, tokens
from gateway.http.epcis.context import RequestContext, json_response
from gateway.http.epcis.lists import check_no_parameters, per_page
from node.api.auth.access import Scope


async def listed(context: RequestContext) -> web.Response:
    return _page(context, [query.to_json() for query in context.supply.queries.all()])


async def create(context: RequestContext) -> web.Response:
    document = await context.document()
    query = await context.supply.subscriptions.create_query(context.caller, document)
    location = f"{context.base}/queries/{query.name}"
    return json_response(context, query.to_json(), 201, {"Location": location})


async def one(context: RequestContext) -> web.Response:
    check_no_parameters(context)
    query = context.supply.queries.get(_name(context))
    return json_response(context, query.to_json())


async def delete(context: RequestContext) -> web.Response:
    """Deletes a named query. Only its creator and node operators may do so."""
    query = context.supply.queries.get(_name(context))
    _check_owner(context, query.caller)
    await context.supply.subscriptions.delete_query(query.name)
    return web.Response(status=204)


async def found(context: RequestContext) -> web.StreamResponse:
    """Returns a page of a named query's results, or streams new results over a WebSocket."""
    name = _name(context)
    if context.request.headers.get("Upgrade", "").lower() == "websocket":
        return await sockets.subscribe(context, name)
    sockets.check_no_controls(context.query)
    query = await context.in_thread(lambda: context.supply.queries.parsed(name))
    return await events.found(context, events.paged(query, context), name)


async def subscribe(context: RequestContext) -> web.Response:
    document = await context.document()
    subscriptions = context.supply.subscriptions
    subscription = await subscriptions.create(
        context.caller, _name(context), document, context.epc_format
    )
    location = f"{context.base}/queries/{subscription.query}/subscriptions/{subscription.id.hex()}"
    return json_response(context, subscriptions.to_json(subscription), 201, {"Location": location})


async def subscriptions(context: RequestContext) -> web.Response:
    query = context.supply.queries.get(_name(context))
    kept = context.supply.subscriptions
    return _page(
        context, [kept.to_json(subscription) for subscription in kept.of_query(query.name)]
    )


async def subscription(context: RequestContext) -> web.Response:
    check_no_parameters(context)
    kept = context.supply.subscriptions
    return json_response(context, kept.to_json(_subscription(context)))


async def unsubscribe(context: RequestContext) -> web.Response:
    wanted = _subscription(context)
    _check_owner(context, wanted.caller)
    await context.supply.subscriptions.delete(wanted)
    return web.Response(status=204)


def _name(context: RequestContext) -> str:
    name: str = context.call.arguments["queryName"]
    return name


def _subscription(context: RequestContext) -> Subscription:
    text: str = context.call.arguments["subscriptionID"]
    try:
        name = bytes.fromhex(text)
    except ValueError:
        name = b""
    if len(name) != SUBSCRIPTION_ID_BYTES or name.hex() != text:
        name = b""
    return context.supply.subscriptions.get(_name(context), name)


def _check_owner(context: RequestContext, owner: bytes) -> None:
    if context.caller != owner and not context.call.may(Scope.NODE_OPERATE):
        raise EpcisProblem(
            403,
            "SecurityException",
            "epcis.not_yours",
            "only its creator or a node operator can delete a query or subscription",
            field="path",
        )


def _page(context: RequestContext, everything: Sequence[dict[str, Value]]) -> web.Response:
    page, (after,) = per_page(context), tokens.position(context, 1)
    place = (after + page,) if len(everything) > after + page else None
    shown = list[Value](everything[after : after + page])
    return json_response(context, shown, headers=tokens.next_link(context, place))
