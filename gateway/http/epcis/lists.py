"""Routes that list the values of top-level resources such as `/bizSteps` (EPCIS 2.0 §12.3)."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from chain.errors import InvalidMessage
from gateway.epcis.model import names
from gateway.epcis.model.criteria import OneOf
from gateway.epcis.model.documents import collection, format_identifier
from gateway.epcis.model.facets import ANY_EPC, VOCABULARIES
from gateway.epcis.problem import not_found, parameter_problem
from gateway.http.epcis import tokens
from gateway.http.epcis.context import PAGE_DEFAULT, PAGE_MAX, RequestContext, json_response
from supply.epcis.events import EventType
from supply.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS

Handler = Callable[[RequestContext], Awaitable[web.StreamResponse]]
RESOURCES: Final = (
    "capture",
    "events",
    "eventTypes",
    "epcs",
    "bizSteps",
    "bizLocations",
    "readPoints",
    "dispositions",
    "queries",
)


@dataclass(frozen=True, slots=True)
class TopLevel:
    """A top-level EPCIS resource such as `/bizSteps/{bizStep}`. `facets` are the indexed event
    fields that supply its values. The `standard` values are listed even if no event uses them."""

    path: str
    parameter: str
    facets: tuple[str, ...]
    standard: frozenset[str] = frozenset()

    @property
    def has_identifiers(self) -> bool:
        """Whether the resource lists item or location identifiers rather than vocabulary terms."""
        return self.parameter in {"epc", "bizLocation", "readPoint"}


TOP_LEVEL: Final = (
    TopLevel(
        "eventTypes",
        "eventType",
        ("eventType",),
        frozenset(event_type.value for event_type in EventType),
    ),
    TopLevel("epcs", "epc", ANY_EPC),
    TopLevel("bizSteps", "bizStep", ("bizStep",), BIZ_STEPS.words),
    TopLevel("bizLocations", "bizLocation", ("bizLocation",)),
    TopLevel("readPoints", "readPoint", ("readPoint",)),
    TopLevel("dispositions", "disposition", ("disposition",), DISPOSITIONS.words),
)


async def discovery(context: RequestContext) -> web.Response:
    """Handles `GET /` by listing the top-level resources."""
    return json_response(context, collection(RESOURCES))


def listing(top: TopLevel) -> Handler:
    """Returns the handler that lists a top-level resource such as `GET /bizSteps`."""

    async def respond(context: RequestContext) -> web.Response:
        page, (after,) = per_page(context), tokens.position(context, 1)
        index, (facet,) = context.supply.index, top.facets
        found = await context.supply.executor.run(
            context.caller, lambda: index.listed(facet, top.standard, after, page + 1)
        )
        return _listed(context, found[:page], (after + page,) if len(found) > page else None)

    return respond


def _listed(
    context: RequestContext, found: Sequence[str], following: tokens.Numbers | None
) -> web.Response:
    """Responds with the identifiers or vocabulary terms in `found`, in the requested format.
    `following` is the position of the next page, or None on the last page."""
    shown, used = list[str](), dict[str, str]()
    for identifier in found:
        text, prefix = names.shortened(
            format_identifier(identifier, context.epc_format), context.declared_prefixes
        )
        shown.append(text)
        if prefix is not None:
            used[prefix] = context.declared_prefixes[prefix]
    headers = tokens.next_link(context, following)
    return json_response(context, collection(shown, used), headers=headers)


async def epcs(context: RequestContext) -> web.Response:
    """Handles `GET /epcs` by listing each item that occurs in any event."""
    page, (number, skipped) = per_page(context), tokens.position(context, 2)
    found = await context.supply.events.epcs(context.caller, (number, skipped), page)
    return _listed(context, found.names, found.next)


def member(top: TopLevel) -> Handler:
    """Returns the handler for one value of the top-level resource `top`, such as
    `/bizSteps/shipping`. If the value is known, the response lists its only subpath, `events`."""

    async def respond(context: RequestContext) -> web.Response:
        per_page(context)
        tokens.position(context, 1)
        await known(context, top)
        return json_response(context, collection(["events"]))

    return respond


async def known(context: RequestContext, top: TopLevel) -> OneOf:
    """Returns a query condition for the value that the URL path names under `top`, such as
    `shipping` in `/bizSteps/shipping`. Raises `EpcisProblem` (404) if the value is unknown."""
    name = canonical_name(context, top)
    events = context.supply.events
    if name not in top.standard and not await events.has_value(context.caller, top.facets, name):
        raise not_found(top.parameter, f"path.{top.parameter}")
    return OneOf(top.facets, frozenset({name}))


def canonical_name(context: RequestContext, top: TopLevel) -> str:
    """Returns the canonical name of the value that the URL path names under the top-level resource
    `top`. In `/bizSteps/shipping`, `top` is `bizSteps` and the value is `shipping`."""
    text: str = context.call.arguments[top.parameter]
    expanded = names.expanded(text, context.prefixes)
    if top.has_identifiers:
        try:
            found = names.parse_query_identifier(expanded, context.query_context.this_year)
        except InvalidMessage:
            return expanded
        if found.is_class and top.parameter == "epc":
            raise parameter_problem(
                "epcis.wrong_value",
                "expected an individual item",
                "path.epc",
                "use /events?MATCH_epcClass= to query a lot or product",
            )
        return found.text
    return names.word(VOCABULARIES.get(top.facets[0]), text, context.prefixes)


def per_page(context: RequestContext) -> int:
    """Returns the requested page size. Raises `EpcisProblem` (400) if the URL has a parameter other
    than `perPage` and `nextPageToken`."""
    seen: set[str] = set()
    page = PAGE_DEFAULT
    for index, (name, text) in enumerate(context.query):
        if name not in {"perPage", "nextPageToken"}:
            raise parameter_problem(
                "epcis.unknown_parameter",
                "this resource does not accept this parameter",
                f"query[{index}]",
            )
        if name in seen:
            raise parameter_problem(
                "epcis.repeated_parameter", "a parameter is repeated", f"query[{index}]"
            )
        seen.add(name)
        if name == "perPage":
            if not (text.isascii() and text.isdigit()) or len(text) > 9 or int(text) < 1:
                raise parameter_problem(
                    "epcis.wrong_value", "expected a positive integer", f"query[{index}]"
                )
            page = min(int(text), PAGE_MAX)
    return page


def check_no_parameters(context: RequestContext) -> None:
    """Raises `EpcisProblem` (400) if the URL has any query parameters."""
    if context.query:
        raise parameter_problem(
            "epcis.unknown_parameter", "this resource does not accept parameters", "query[0]"
        )
