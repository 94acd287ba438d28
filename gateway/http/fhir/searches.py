"""The search interactions (FHIR R4 §3.1.1), by URL or form, with paging and includes."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote, urlencode

from client.fhir_json import Number, Value
from gateway.fhir.identity import ID, to_pseudonym, to_record
from gateway.fhir.outcome import Issue, outcome, problem
from gateway.fhir.r4 import R4
from gateway.fhir.search.criteria import Include
from gateway.fhir.search.extract import extract
from gateway.fhir.search.index import INCLUDED_MAX, Position
from gateway.fhir.search.paging import open_position, seal_position
from gateway.fhir.search.parameters import find_parameter
from gateway.fhir.search.query import PAGE, Query, combined
from gateway.fhir.search.summary import subset
from gateway.fhir.supported import SUPPORTED
from gateway.http.fhir.context import RequestContext, Resource
from gateway.http.fhir.reads import check_interaction, known_type
from gateway.index.record_index_view import View
from gateway.records.reading import Opened
from gateway.repository import errors, ledger_resources
from gateway.repository.client_ids import parse_search
from gateway.repository.ledger_resources import LEDGER_TYPES
from gateway.repository.patient_searches import log_search
from gateway.repository.resources import to_response_resource, url_of
from gateway.repository.search_results import Page, check_patient_ids, check_scopes, find
from ledger.access.decision import Decision

PAGE_KEY: Final = b"pages"
_ACCURATE: Final = ("_total", "accurate")
_TOTAL_METHOD: Final = ("_totalMethod", "count")
"""A nonstandard search parameter that the fhirpy client sends to request an accurate total."""
_PATIENT: Final = "Patient"


async def search_type(context: RequestContext) -> Resource:
    """Handles `GET Type?…` and `POST Type/_search`, which keeps parameters out of proxy logs."""
    resource_type = known_type(context.call.arguments["type"])
    return await search(context, [resource_type], await context.form())


async def search_system(context: RequestContext) -> Resource:
    """Handles a search of the types in `_type`, or of all types that the caller may search."""
    types, pairs = _without_types(await context.form())
    return await search(context, types or searchable_types(context), pairs)


async def search_compartment(context: RequestContext) -> Resource:
    """Handles `GET Patient/id/Type` and `GET Patient/id/*` as a search by `patient`."""
    arguments, pairs = context.call.arguments, await context.form()
    if arguments.get("compartment", "Patient") != "Patient" or not ID.match(arguments["id"]):
        raise problem(404, "fhir.unknown_compartment", "Patient/[id] expected", "http.url")
    if "type" in arguments:
        types = [known_type(arguments["type"])]
    else:
        types, pairs = _without_types(pairs)
        types = types or searchable_types(context, "patient")
    name = _patient_parameter(types[0]) if len(types) == 1 else "patient"
    if not all(find_parameter(each, name) for each in types):
        text = "a requested type cannot be searched by patient, or must be searched by itself"
        raise problem(400, "search.unsupported", text, "http.type", code="not-supported")
    patient = arguments["id"] if name == "_id" else f"Patient/{arguments['id']}"
    return await search(context, types, [(name, patient), *pairs])


def _patient_parameter(resource_type: str) -> str:
    """Returns the search parameter that links a type to its patient. Types without `patient` use
    the parameter from R4's patient compartment definition."""
    if resource_type == "Patient":
        return "_id"
    including = R4.resources[resource_type].compartment
    return including[0] if including and not find_parameter(resource_type, "patient") else "patient"


def searchable_types(context: RequestContext, parameter: str = "_id") -> list[str]:
    """Returns the resource types that support the search `parameter` and that the caller may
    search, except Consent, AuditEvent and Provenance. Raises `FhirProblem` (403) if there are none.
    """
    types = [
        name
        for name, support in SUPPORTED.items()
        if support.allows("search-type") and name not in LEDGER_TYPES
        if context.may("s", name) and find_parameter(name, parameter)
    ]
    if not types:
        context.require("s", "*", "http.url")
    return types


def _without_types(pairs: Sequence[tuple[str, str]]) -> tuple[list[str], list[tuple[str, str]]]:
    named = (
        each for name, value in pairs if name == "_type" and value for each in value.split(",")
    )
    types = [known_type(each, "http._type") for each in dict.fromkeys(named)]
    return types, [each for each in pairs if each[0] != "_type"]


def _query(
    context: RequestContext, types: Sequence[str], pairs: Iterable[tuple[str, str]]
) -> Query:
    if len(types) > 1 and not LEDGER_TYPES.isdisjoint(types):
        text = f"{', '.join(sorted(LEDGER_TYPES))} must each be searched separately"
        raise problem(400, "search.unsupported", text, "http._type", code="not-supported")
    normalized = [_ACCURATE if each == _TOTAL_METHOD else each for each in pairs if each[1]]
    queries = []
    for each in types:
        check_interaction(each, "search-type", "http.type")
        queries.append(parse_search(context, each, normalized, lenient=context.prefer.lenient))
        check_scopes(context, queries[-1])
        check_patient_ids(context, queries[-1].criteria)
    return combined(queries)


async def search(
    context: RequestContext, types: Sequence[str], pairs: Iterable[tuple[str, str]]
) -> Resource:
    """Runs the search in `pairs` of (parameter, value), and returns one page as a Bundle."""
    now_ms = context.gateway.chain.clock.wall_ms()
    query = await context.in_search_thread(lambda: _query(context, types, pairs))
    position = _position(context, query, now_ms)
    if query.type in LEDGER_TYPES:
        return await _of_ledger(context, query, position, now_ms)
    page = await find(context, query, position)
    log_search(context, query, page.found.at_least)
    provenance = await ledger_resources.provenance_of(context, query, page)
    return await context.in_thread(
        lambda: _bundle(context, query, now_ms, page, _entries(context, query, page), provenance)
    )


def requester_bytes(context: RequestContext) -> bytes:
    """Returns the caller's id and purpose of use as bytes, to tie a page token to that caller."""
    requester = context.requester
    return requester.principal + (requester.consent or b"") + requester.purpose.encode()


def _position(context: RequestContext, query: Query, now_ms: int) -> Position | None:
    if query.page is None:
        return None
    key = context.gateway.vault.derive(PAGE_KEY)
    return open_position(query.page, query.digest, key, now_ms, requester_bytes(context))


def _entries(context: RequestContext, query: Query, page: Page) -> list[Value]:
    return [
        *_matches(context, query, page.found.matches, page.opened, "match"),
        *_matches(context, query, page.found.included, page.opened, "include"),
    ]


def _matches(
    context: RequestContext,
    query: Query,
    records: Sequence[bytes],
    opened: Mapping[bytes, Opened],
    mode: str,
) -> Iterable[Value]:
    for record in records:
        resource = to_response_resource(context.gateway, opened[record])
        yield search_entry(context, subset(resource, query.summary, query.elements), mode)


def search_entry(context: RequestContext, resource: Resource, mode: str) -> Value:
    return {
        "fullUrl": url_of(context.base, resource),
        "resource": resource,
        "search": {"mode": mode},
    }


async def _of_ledger(
    context: RequestContext, query: Query, position: Position | None, now_ms: int
) -> Resource:
    found = await ledger_resources.find(context, query, position)
    log_search(context, query, found.found.at_least)
    includes = await ledger_includes(context, query, found.resources)
    page = Page(replace(found.found, truncated=includes.truncated), {}, found.denials)

    def make() -> Resource:
        included = [to_response_resource(context.gateway, each) for each in includes.opened]
        entries = [
            search_entry(context, subset(each, query.summary, query.elements), mode)
            for mode, resources in (("match", found.resources), ("include", included))
            for each in resources
        ]
        return _bundle(context, query, now_ms, page, entries, [])

    return await context.in_thread(make)


def _bundle(
    context: RequestContext,
    query: Query,
    now_ms: int,
    page: Page,
    entries: list[Value],
    provenance: list[Resource],
) -> Resource:
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset"}
    if page.found.total is not None and (query.total != "none" or query.summary == "count"):
        bundle["total"] = Number(str(page.found.total))
    bundle["link"] = list(_links(context, query, page.found.next, now_ms))
    provenance_entries = [search_entry(context, each, "include") for each in provenance]
    context.omitted.changed = page.found.changed
    issues = [*_ignored(query), *_truncated(page), *_denied(page.denials)]
    all_entries = [*entries, *provenance_entries, *warning_entries(context, *issues)]
    if all_entries:
        bundle["entry"] = all_entries
    return bundle


def _links(
    context: RequestContext, query: Query, following: Position | None, now_ms: int
) -> Iterable[Value]:
    yield {"relation": "self", "url": _url(context, query, query.page)}
    if following is not None:
        key = context.gateway.vault.derive(PAGE_KEY)
        token = seal_position(following, query.digest, key, now_ms, requester_bytes(context))
        yield {"relation": "next", "url": _url(context, query, token)}


def _url(context: RequestContext, query: Query, page: str | None) -> str:
    """Returns the search URL for the page token `page`, without the ignored parameters."""
    pairs = [*query.used] if page is None else [*query.used, (PAGE, page)]
    url = context.base if query.types else f"{context.base}/{query.type}"
    return f"{url}?{urlencode(pairs, quote_via=quote, safe=',:|/')}" if pairs else url


def warning_entries(context: RequestContext, *others: Issue) -> Iterable[Value]:
    """Yields an OperationOutcome entry with the warnings, if there are any (FHIR R4 §3.1.1.2.3)."""
    issues = [*others, *context.warnings()]
    if issues:
        yield {"resource": outcome(issues), "search": {"mode": "outcome"}}


def _ignored(query: Query) -> Iterable[Issue]:
    for _ in query.ignored:
        yield Issue(
            "not-supported",
            "search.ignored",
            "an unsupported parameter was ignored",
            ("http.query",),
            severity="warning",
        )


def _truncated(page: Page) -> Iterable[Issue]:
    if page.found.truncated:
        yield Issue(
            "too-costly",
            "search.truncated",
            "some included resources were omitted",
            ("http._include",),
            "request a smaller page with _count, or follow deeper references in another search",
            "warning",
        )


def _denied(denials: Sequence[Decision]) -> Iterable[Issue]:
    """Yields warnings that explain why access to a patient's records was denied."""
    for decision in denials:
        for issue in errors.denied(decision, "http.patient").issues:
            yield replace(issue, severity="warning")


@dataclass(frozen=True, slots=True, repr=False)
class Included:
    """The records added by `_include`. `truncated` is true if some were left out."""

    opened: tuple[Opened, ...]
    truncated: bool


async def ledger_includes(
    context: RequestContext, query: Query, resources: Sequence[Resource]
) -> Included:
    """Returns the records that `_include` adds to `resources`, a page of Consents, AuditEvents or
    Provenances. Only visible records are included, and each read is logged before decryption."""
    includes = [each for each in query.includes if each.source == query.type]
    if not includes or not resources:
        return Included((), truncated=False)

    def fetch() -> list[bytes]:
        with context.view(logged_only=False) as view:
            named = dict.fromkeys(
                record for each in resources for record in _named(context, view, includes, each)
            )
        return list(named)

    records = await context.in_search_thread(fetch)
    outcomes = await context.gateway.reader.outcomes(context.requester, records[:INCLUDED_MAX])
    opened = tuple(context.omitted.keep_opened(zip(records, outcomes, strict=False)).values())
    return Included(opened, truncated=len(records) > INCLUDED_MAX)


def _named(
    context: RequestContext, view: View, includes: Sequence[Include], resource: Resource
) -> Iterator[bytes]:
    """Yields the ids of the records that `resource` refers to through the `_include` parameters, if
    they are visible in `view`, the caller's snapshot of the record index."""
    references = extract(resource).references
    for include in includes:
        names = references if include.parameter is None else (include.parameter.name,)
        for name in names:
            for kind, fhir_id in references.get(name, ()):
                if include.target not in {"", kind} or not context.may("r", kind):
                    continue
                record = _record(view, kind, fhir_id)
                if record is not None and view.visible_type(record) == kind:
                    yield record


def _record(view: View, kind: str, fhir_id: str) -> bytes | None:
    """Returns the record id for the reference `kind/fhir_id`, or None. A Patient's id may be a
    pseudonym, whose Patient record is then looked up in the index snapshot `view`."""
    owner = to_pseudonym(fhir_id) if kind == _PATIENT else None
    if owner is None:
        return to_record(fhir_id)
    return next(iter(view.everything(owner, None, (_PATIENT,))), None)
