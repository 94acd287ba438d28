"""Searches (FHIR R4 §3.1.1): by URL and by form, with paging and included resources."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final
from urllib.parse import quote, urlencode

from client.fhir_json import Number, Value
from gateway.fhir.http import errors, ledger_resources
from gateway.fhir.http.context import Exchange, Resource
from gateway.fhir.http.finding import Page, check_scopes, find
from gateway.fhir.http.joining import joined
from gateway.fhir.http.ledger_resources import LEDGER_TYPES
from gateway.fhir.http.own_ids import parse_search
from gateway.fhir.http.patient_searches import log_search
from gateway.fhir.http.reads import check_interaction, known_type
from gateway.fhir.http.resources import presented, url_of
from gateway.fhir.model.identity import ID
from gateway.fhir.model.outcome import Issue, outcome, problem
from gateway.fhir.model.r4 import R4
from gateway.fhir.model.search.index import Position
from gateway.fhir.model.search.paging import open_position, seal_position
from gateway.fhir.model.search.parameters import find_parameter
from gateway.fhir.model.search.query import PAGE, Query
from gateway.fhir.model.search.several_types import combined
from gateway.fhir.model.search.summary import cut
from gateway.fhir.model.supported import SUPPORTED
from gateway.records.reading import Opened
from ledger.access.decision import Decision

PAGE_KEY: Final = b"pages"
_ACCURATE: Final = ("_total", "accurate")
_TOTAL_METHOD: Final = ("_totalMethod", "count")
"""How fhirpy asks for an accurate total."""


async def of_type(exchange: Exchange) -> Resource:
    """`GET Type?parameters`, and `POST Type/_search`, whose parameters proxies do not log."""
    resource_type = known_type(exchange.call.arguments["type"])
    return await search(exchange, [resource_type], await exchange.form())


async def of_system(exchange: Exchange) -> Resource:
    """`GET ?parameters`: in the types of `_type`, else in all that the token may search."""
    types, pairs = _without_types(await exchange.form())
    return await search(exchange, types or searchable_types(exchange), pairs)


async def of_compartment(exchange: Exchange) -> Resource:
    """`GET Patient/id/Type` and `GET Patient/id/*`: a search by `patient`."""
    arguments, pairs = exchange.call.arguments, await exchange.form()
    if arguments.get("compartment", "Patient") != "Patient" or not ID.match(arguments["id"]):
        raise problem(404, "fhir.unknown_compartment", "Patient/[id] expected", "http.url")
    if "type" in arguments:
        types = [known_type(arguments["type"])]
    else:
        types, pairs = _without_types(pairs)
        types = types or searchable_types(exchange, "patient")
    name = _patient_parameter(types[0]) if len(types) == 1 else "patient"
    if not all(find_parameter(each, name) for each in types):
        text = "this type is not searched in a patient's compartment, or not along with others"
        raise problem(400, "search.unsupported", text, "http.type", code="not-supported")
    patient = arguments["id"] if name == "_id" else f"Patient/{arguments['id']}"
    return await search(exchange, types, [(name, patient), *pairs])


def _patient_parameter(resource_type: str) -> str:
    """The parameter that says whom a resource is about. For a type without `patient`, it is the
    one by which R4's patient compartment includes the type."""
    if resource_type == "Patient":
        return "_id"
    including = R4.resources[resource_type].compartment
    return including[0] if including and not find_parameter(resource_type, "patient") else "patient"


def searchable_types(exchange: Exchange, parameter: str = "_id") -> list[str]:
    """The types of records that have `parameter` and that the token may search. Raises
    `FhirProblem` (403) if there is none."""
    types = [
        name
        for name, support in SUPPORTED.items()
        if support.allows("search-type") and name not in LEDGER_TYPES
        if exchange.may("s", name) and find_parameter(name, parameter)
    ]
    if not types:
        exchange.require("s", "*", "http.url")
    return types


def _without_types(pairs: Sequence[tuple[str, str]]) -> tuple[list[str], list[tuple[str, str]]]:
    named = (each for name, value in pairs if name == "_type" for each in value.split(","))
    types = [known_type(each, "http._type") for each in dict.fromkeys(named)]
    return types, [each for each in pairs if each[0] != "_type"]


def _query(exchange: Exchange, types: Sequence[str], pairs: Iterable[tuple[str, str]]) -> Query:
    if len(types) > 1 and not LEDGER_TYPES.isdisjoint(types):
        text = f"{', '.join(sorted(LEDGER_TYPES))} are each searched by themselves"
        raise problem(400, "search.unsupported", text, "http._type", code="not-supported")
    asked = [_ACCURATE if each == _TOTAL_METHOD else each for each in pairs]
    queries = []
    for each in types:
        check_interaction(each, "search-type", "http.type")
        queries.append(parse_search(exchange, each, asked, lenient=exchange.prefer.lenient))
        check_scopes(exchange, queries[-1])
    return combined(queries)


async def search(
    exchange: Exchange, types: Sequence[str], pairs: Iterable[tuple[str, str]]
) -> Resource:
    """The searchset Bundle of one page."""
    now_ms = exchange.gateway.submitter.clock.wall_ms()
    query = await exchange.in_turn(lambda: _query(exchange, types, pairs))
    position = _position(exchange, query, now_ms)
    if query.type in LEDGER_TYPES:
        return await _of_ledger(exchange, query, position, now_ms)
    page = await find(exchange, query, position)
    log_search(exchange, query, page.found.at_least)
    provenance = await ledger_resources.provenance_of(exchange, query, page)
    return await exchange.in_thread(
        lambda: _bundle(exchange, query, now_ms, page, _entries(exchange, query, page), provenance)
    )


def requester_bytes(exchange: Exchange) -> bytes:
    """To whom a link to the next page is bound: the caller, with this purpose."""
    return exchange.requester.principal + exchange.requester.purpose.encode()


def _position(exchange: Exchange, query: Query, now_ms: int) -> Position | None:
    if query.page is None:
        return None
    key = exchange.gateway.vault.derive(PAGE_KEY)
    return open_position(query.page, query.digest, key, now_ms, requester_bytes(exchange))


def _entries(exchange: Exchange, query: Query, page: Page) -> list[Value]:
    return [
        *_matches(exchange, query, page.found.matches, page.opened, "match"),
        *_matches(exchange, query, page.found.included, page.opened, "include"),
    ]


def _matches(
    exchange: Exchange,
    query: Query,
    records: Sequence[bytes],
    opened: Mapping[bytes, Opened],
    mode: str,
) -> Iterable[Value]:
    for record in records:
        resource = presented(exchange.gateway, opened[record])
        yield searched(exchange, cut(resource, query.summary, query.elements), mode)


def searched(exchange: Exchange, resource: Resource, mode: str) -> Value:
    """One entry of a searchset."""
    return {
        "fullUrl": url_of(exchange.base, resource),
        "resource": resource,
        "search": {"mode": mode},
    }


async def _of_ledger(
    exchange: Exchange, query: Query, position: Position | None, now_ms: int
) -> Resource:
    found = await ledger_resources.find(exchange, query, position)
    log_search(exchange, query, found.found.at_least)
    along = await joined(exchange, query, found.resources)
    page = Page(replace(found.found, truncated=along.truncated), {}, ())

    def make() -> Resource:
        included = [presented(exchange.gateway, each) for each in along.opened]
        entries = [
            searched(exchange, cut(each, query.summary, query.elements), mode)
            for mode, resources in (("match", found.resources), ("include", included))
            for each in resources
        ]
        return _bundle(exchange, query, now_ms, page, entries, [])

    return await exchange.in_thread(make)


def _bundle(
    exchange: Exchange,
    query: Query,
    now_ms: int,
    page: Page,
    entries: list[Value],
    provenance: list[Resource],
) -> Resource:
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset"}
    if page.found.total is not None and (query.total != "none" or query.summary == "count"):
        bundle["total"] = Number(str(page.found.total))
    bundle["link"] = list(_links(exchange, query, page.found.next, now_ms))
    beside = [searched(exchange, each, "include") for each in provenance]
    issues = [*_ignored(query), *_truncated(page), *_denied(page.denials)]
    all_entries = [*entries, *beside, *remarks(exchange, *issues)]
    if all_entries:
        bundle["entry"] = all_entries
    return bundle


def _links(
    exchange: Exchange, query: Query, following: Position | None, now_ms: int
) -> Iterable[Value]:
    yield {"relation": "self", "url": _url(exchange, query, query.page)}
    if following is not None:
        key = exchange.gateway.vault.derive(PAGE_KEY)
        token = seal_position(following, query.digest, key, now_ms, requester_bytes(exchange))
        yield {"relation": "next", "url": _url(exchange, query, token)}


def _url(exchange: Exchange, query: Query, page: str | None) -> str:
    """The URL with the parameters that were used, so that the client sees which were ignored."""
    pairs = [*query.used] if page is None else [*query.used, (PAGE, page)]
    url = exchange.base if query.types else f"{exchange.base}/{query.type}"
    return f"{url}?{urlencode(pairs, quote_via=quote, safe=',:|/')}" if pairs else url


def remarks(exchange: Exchange, *others: Issue) -> Iterable[Value]:
    """Warnings about the response (FHIR R4 §3.1.1.2.3)."""
    issues = [*others, *exchange.left_out.warnings()]
    if issues:
        yield {"resource": outcome(issues), "search": {"mode": "outcome"}}


def _ignored(query: Query) -> Iterable[Issue]:
    for _ in query.ignored:
        yield Issue(
            "not-supported",
            "search.ignored",
            "a parameter was ignored",
            ("http.query",),
            severity="warning",
        )


def _truncated(page: Page) -> Iterable[Issue]:
    if page.found.truncated:
        yield Issue(
            "too-costly",
            "search.truncated",
            "some included resources were left out",
            ("http._include",),
            "ask for fewer matches on a page",
            "warning",
        )


def _denied(denials: Sequence[Decision]) -> Iterable[Issue]:
    """Why the caller may see nothing of a patient."""
    for decision in denials:
        for issue in errors.denied(decision, "http.patient").issues:
            yield Issue(
                issue.code, issue.reason, issue.text, issue.expression, issue.fix, "warning"
            )
