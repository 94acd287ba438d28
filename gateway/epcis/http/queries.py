"""Routes for named queries, their results and their subscriptions (EPCIS 2.0 §12.7)."""

from collections.abc import Sequence

from aiohttp import web

from client.fhir_json import Value
from gateway.epcis.http import events, sockets, tokens
from gateway.epcis.http.context import RequestContext, answer
from gateway.epcis.http.lists import check_nothing_asked, per_page
from gateway.epcis.model.problem import EpcisProblem
from gateway.epcis.service.stored_queries import SUBSCRIPTION_ID_BYTES, Subscription
from node.api.auth.access import Scope


async def listed(context: RequestContext) -> web.Response:
    return _page(context, [each.shown() for each in context.gateway.supply.queries.all()])


async def create(context: RequestContext) -> web.Response:
    document = await context.document()
    query = await context.gateway.supply.queries.create(context.caller, document)
    location = f"{context.base}/queries/{query.name}"
    return answer(context, query.shown(), 201, {"Location": location})


async def one(context: RequestContext) -> web.Response:
    check_nothing_asked(context)
    query = context.gateway.supply.queries.get(_name(context))
    return answer(context, query.shown())


async def delete(context: RequestContext) -> web.Response:
    """Deletes a named query. Only its creator and node operators may do so."""
    query = context.gateway.supply.queries.get(_name(context))
    _check_owner(context, query.caller)
    await context.gateway.supply.subscriptions.delete_query(query.name)
    return web.Response(status=204)


async def found(context: RequestContext) -> web.StreamResponse:
    """Returns a page of a named query's results, or streams new results over a WebSocket."""
    name = _name(context)
    if context.request.headers.get("Upgrade", "").lower() == "websocket":
        return await sockets.subscribe(context, name)
    sockets.check_none_asked(context.query)
    query = await context.in_thread(lambda: context.gateway.supply.queries.parsed(name))
    return await events.found(context, events.paged(query, context), name)


async def subscribe(context: RequestContext) -> web.Response:
    document = await context.document()
    subscriptions = context.gateway.supply.subscriptions
    subscription = await subscriptions.create(
        context.caller, _name(context), document, context.epc_format
    )
    location = f"{context.base}/queries/{subscription.query}/subscriptions/{subscription.id.hex()}"
    return answer(context, subscriptions.shown(subscription), 201, {"Location": location})


async def subscriptions(context: RequestContext) -> web.Response:
    query = context.gateway.supply.queries.get(_name(context))
    kept = context.gateway.supply.subscriptions
    return _page(context, [kept.shown(each) for each in kept.of_query(query.name)])


async def subscription(context: RequestContext) -> web.Response:
    check_nothing_asked(context)
    kept = context.gateway.supply.subscriptions
    return answer(context, kept.shown(_subscription(context)))


async def unsubscribe(context: RequestContext) -> web.Response:
    wanted = _subscription(context)
    _check_owner(context, wanted.caller)
    await context.gateway.supply.subscriptions.delete(wanted)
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
    return context.gateway.supply.subscriptions.get(_name(context), name)


def _check_owner(context: RequestContext, owner: bytes) -> None:
    if context.caller != owner and not context.call.may(Scope.NODE_OPERATE):
        raise EpcisProblem(
            403,
            "SecurityException",
            "epcis.not_yours",
            "only the caller who created it or a node operator can delete it",
            field="path",
        )


def _page(context: RequestContext, everything: Sequence[dict[str, Value]]) -> web.Response:
    page, after = per_page(context), 0
    if (text := dict(context.query).get("nextPageToken")) is not None:
        (after,) = tokens.read(context, text, 1)
    place = (after + page,) if len(everything) > after + page else None
    shown = list[Value](everything[after : after + page])
    return answer(context, shown, headers=tokens.next_link(context, place))
