"""Routes that search all events, those under a path such as `/epcs`, or by ID (EPCIS §12.4)."""

from dataclasses import replace

from aiohttp import web

from gateway.epcis.model.criteria import OneOf
from gateway.epcis.model.documents import SIMPLE_EVENT_QUERY, ResultEvent, query_document
from gateway.epcis.model.names import canonical_identifier
from gateway.epcis.model.query import Query, from_url
from gateway.epcis.problem import not_found, parameter_problem
from gateway.epcis.service.event_index import Position
from gateway.epcis.service.events import too_complex
from gateway.http.epcis import tokens
from gateway.http.epcis.context import XML, RequestContext, json_response
from gateway.http.epcis.lists import Handler, TopLevel, check_no_parameters, known, per_page


async def search(context: RequestContext) -> web.Response:
    query = await context.in_thread(lambda: from_url(context.query, context.query_context))
    return await found(context, query)


def below(top: TopLevel) -> Handler:
    """Returns the handler that searches the events under the top-level resource `top`, such as
    `/bizSteps/{bizStep}/events`."""

    async def respond(context: RequestContext) -> web.Response:
        query = await context.in_thread(lambda: from_url(context.query, context.query_context))
        if top.parameter == "eventType" and any(
            isinstance(criterion, OneOf) and criterion.facets == top.facets
            for criterion in query.criteria
        ):
            raise parameter_problem(
                "epcis.event_type_twice", "the event type is already given in the path", "query"
            )
        return await found(context, query.narrowed(await known(context, top)))

    return respond


async def one(context: RequestContext) -> web.Response:
    """Handles `GET /events/{eventID}` by returning the event and its error declarations."""
    check_no_parameters(context)
    name = canonical_identifier(context.call.arguments["eventID"])
    query = Query((OneOf(("eventID",), frozenset({name})),))
    events = context.supply.events
    page = await events.page(
        context.caller, query, None, None, query.per_page, reserve=context.reserve
    )
    if page.is_large:
        raise too_complex("the events with this eventID do not fit into one response")
    if not page.events:
        raise not_found("event", "path.eventID")
    document = query_document(page.events, context.now_ms, context.epc_format)
    return json_response(context, document)


async def shipment_file(context: RequestContext) -> web.Response:
    """Handles `GET /shipments/{eventID}`, a Medlock extension, by returning the EPCIS XML file that
    tells a customer which goods the shipment contains."""
    check_no_parameters(context)
    raw = await context.supply.shipments.file(context.call.arguments["eventID"])
    return web.Response(body=raw, content_type=XML)


def paged(query: Query, context: RequestContext) -> Query:
    """Returns a copy of `query` with the page size and page token from the request's URL."""
    token = dict(context.query).get("nextPageToken")
    return replace(query, per_page=per_page(context), token=token)


async def found(
    context: RequestContext, query: Query, name: str = SIMPLE_EVENT_QUERY
) -> web.Response:
    """Runs the event query `query` and responds with one page of events. The response gives `name`
    as the name of the query."""
    events = context.supply.events
    if query.max_event_count is not None and query.token is None:
        await events.check_count(context.caller, query, query.max_event_count, context.reserve)
    if query.order_by not in {None, "eventTime", "recordTime"}:
        return await _ordered(context, query, name)
    if query.token is None:
        cursor = _Cursor.first(await context.in_thread(context.supply.index.bound), query)
    else:
        cursor = _Cursor.of(tokens.read(context, query.token, 4))
    wanted = query.per_page if cursor.left is None else min(query.per_page, cursor.left)
    page = await events.page(
        context.caller, query, cursor.position, cursor.bound, wanted, reserve=context.reserve
    )
    following = None if page.next is None else cursor.after(page.next, len(page.events))
    return _page(context, page.events, name, None if following is None else following.numbers())


async def _ordered(context: RequestContext, query: Query, name: str) -> web.Response:
    """Responds with a page sorted by a user-defined field, which requires loading all results.
    `name` is the query name to show in the response."""
    skipped = 0
    if query.token is not None:
        (skipped,) = tokens.read(context, query.token, 1)
    shown, end = await context.supply.events.ordered(
        context.caller, query, skipped, context.reserve
    )
    return _page(context, tuple(shown), name, None if end is None else (end,))


def _page(
    context: RequestContext,
    shown: tuple[ResultEvent, ...],
    name: str,
    following: tokens.Numbers | None,
) -> web.Response:
    document = query_document(shown, context.now_ms, context.epc_format, query=name)
    return json_response(context, document, headers=tokens.next_link(context, following))


class _Cursor:
    """The paging state of an event query. `position` is the last event of the previous page. Events
    numbered above `bound` arrived after the first page and are ignored. `left` is how many more
    results the query allows, or None for no limit."""

    def __init__(self, bound: int, position: Position | None, left: int | None) -> None:
        self.bound = bound
        self.position = position
        self.left = left

    @staticmethod
    def first(bound: int, query: Query) -> _Cursor:
        return _Cursor(bound, None, query.limit)

    @staticmethod
    def of(numbers: tokens.Numbers) -> _Cursor:
        bound, key, number, left = numbers
        return _Cursor(bound, Position(key, number), None if left < 0 else left)

    def after(self, position: Position, given: int) -> _Cursor | None:
        left = None if self.left is None else self.left - given
        return None if left == 0 else _Cursor(self.bound, position, left)

    def numbers(self) -> tokens.Numbers:
        assert self.position is not None, "a link to the next page needs the last event's position"
        left = -1 if self.left is None else self.left
        return (self.bound, *self.position, left)
