"""The top-level lists, and the resources below their members (EPCIS 2.0 §12.3)."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from chain.errors import InvalidMessage
from client.epcis.events import EventType
from client.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS
from gateway.epcis.http import tokens
from gateway.epcis.http.context import RequestContext, answer
from gateway.epcis.http.limits import PAGE_DEFAULT, PAGE_MAX
from gateway.epcis.model import names
from gateway.epcis.model.criteria import OneOf
from gateway.epcis.model.documents import collection, spelled
from gateway.epcis.model.facets import ANY_EPC, VOCABULARIES
from gateway.epcis.model.problem import no_such, parameter_problem

Work = Callable[[RequestContext], Awaitable[web.StreamResponse]]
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
    """A list: `path` and `parameter` as the standard spells them, `facets` in which its members are
    found; `standard` are the members that exist before any event names them."""

    path: str
    parameter: str
    facets: tuple[str, ...]
    standard: frozenset[str] = frozenset()

    @property
    def has_things(self) -> bool:
        """True if its members are items or places, not words."""
        return self.parameter in {"epc", "bizLocation", "readPoint"}


TOP_LEVEL: Final = (
    TopLevel(
        "eventTypes", "eventType", ("eventType",), frozenset(each.value for each in EventType)
    ),
    TopLevel("epcs", "epc", ANY_EPC),
    TopLevel("bizSteps", "bizStep", ("bizStep",), BIZ_STEPS.words),
    TopLevel("bizLocations", "bizLocation", ("bizLocation",)),
    TopLevel("readPoints", "readPoint", ("readPoint",)),
    TopLevel("dispositions", "disposition", ("disposition",), DISPOSITIONS.words),
)


async def discovery(context: RequestContext) -> web.Response:
    """`GET /`: the resources of the interface."""
    return answer(context, collection(RESOURCES))


def listing(top: TopLevel) -> Work:
    """`GET /bizSteps` and the other top-level lists."""

    async def respond(context: RequestContext) -> web.Response:
        page, after = per_page(context), 0
        if (text := dict(context.query).get("nextPageToken")) is not None:
            (after,) = tokens.read(context, text, 1)
        index, (facet,) = context.gateway.supply.index, top.facets
        found = await context.gateway.search_executor.run(
            context.caller, lambda: index.listed(facet, top.standard, after, page + 1)
        )
        return _listed(context, found[:page], (after + page,) if len(found) > page else None)

    return respond


def _listed(
    context: RequestContext, found: Sequence[str], following: tokens.Numbers | None
) -> web.Response:
    """A page of a list, in the format and with the prefixes that the client asks for."""
    shown, used = list[str](), dict[str, str]()
    for each in found:
        text, prefix = names.shortened(spelled(each, context.epc_format), context.declared_prefixes)
        shown.append(text)
        if prefix is not None:
            used[prefix] = context.declared_prefixes[prefix]
    headers = tokens.next_link(context, following)
    return answer(context, collection(shown, used), headers=headers)


async def epcs(context: RequestContext) -> web.Response:
    """`GET /epcs`: every item in any event, once."""
    page, after = per_page(context), (0, 0)
    if (text := dict(context.query).get("nextPageToken")) is not None:
        number, skipped = tokens.read(context, text, 2)
        after = (number, skipped)
    found = await context.gateway.supply.events.epcs(context.caller, after, page)
    return _listed(context, found.names, found.next)


def member(top: TopLevel) -> Work:
    """`GET /bizSteps/{bizStep}`: the resources below a member, always on one page."""

    async def respond(context: RequestContext) -> web.Response:
        per_page(context)
        if (text := dict(context.query).get("nextPageToken")) is not None:
            tokens.read(context, text, 1)
        await known(context, top)
        return answer(context, collection(["events"]))

    return respond


async def known(context: RequestContext, top: TopLevel) -> OneOf:
    """The criterion for events with this member of `top`; 404 if it is neither a standard one nor
    in any event."""
    name = canonical_name(context, top)
    index = context.gateway.supply.index
    if name not in top.standard and not await context.in_thread(
        lambda: index.known(top.facets, [name])
    ):
        raise no_such(top.parameter, f"path.{top.parameter}")
    return OneOf(top.facets, frozenset({name}))


def canonical_name(context: RequestContext, top: TopLevel) -> str:
    """The member in the path, by its name in the index."""
    text: str = context.call.arguments[top.parameter]
    expanded = names.expanded(text, context.prefixes)
    if top.has_things:
        try:
            found = names.asked_identifier(expanded, context.query_context.this_year)
        except InvalidMessage:
            return expanded
        if found.is_class and top.parameter == "epc":
            raise parameter_problem(
                "epcis.wrong_value",
                "expected: a single item",
                "path.epc",
                "ask for a lot or a product with /events?MATCH_epcClass=",
            )
        return found.text
    return names.word(VOCABULARIES.get(top.facets[0]), text, context.prefixes)


def per_page(context: RequestContext) -> int:
    """The requested page size; `EpcisProblem` (400) for any parameter that is not about paging."""
    seen: set[str] = set()
    page = PAGE_DEFAULT
    for index, (name, text) in enumerate(context.query):
        if name not in {"perPage", "nextPageToken"}:
            raise parameter_problem(
                "epcis.unknown_parameter",
                "this resource does not take the parameter",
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
                    "epcis.wrong_value", "expected: a whole number from 1 on", f"query[{index}]"
                )
            page = min(int(text), PAGE_MAX)
    return page


def check_nothing_asked(context: RequestContext) -> None:
    """`EpcisProblem` (400) if there is any parameter."""
    if context.query:
        raise parameter_problem(
            "epcis.unknown_parameter", "this resource does not take the parameter", "query[0]"
        )
