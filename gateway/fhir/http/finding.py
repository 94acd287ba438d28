"""Answers a query: opens records that are not in the catalogue yet, searches, logs, then reads.

A request is decided on one state. If a consent changes before the log entry is committed, the
request starts again, so that a page never reveals what its reader may no longer see.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from gateway.errors import Denied, Erased, Retracted, TooLarge, Unavailable, Unknown
from gateway.fhir.http import patient_searches
from gateway.fhir.http.context import RequestContext
from gateway.fhir.model.identity import to_pseudonym, to_record
from gateway.fhir.model.search.criteria import (
    Criterion,
    Filter,
    ReferenceOperand,
    TokenOperand,
    parameters,
)
from gateway.fhir.model.search.index import Position, SearchResult
from gateway.fhir.model.search.parameters import ID
from gateway.fhir.model.search.query import Query
from gateway.records.reading import Opened
from gateway.records.record_index import BATCH_RECORDS_MAX, index_item
from ledger.access.decision import Decision
from ledger.identity.persons import same_person
from ledger.ids import owner_of
from ledger.state import decoded

TRIES_MAX: Final = 3
"""How often a request starts again because its basis has changed."""


@dataclass(frozen=True, slots=True)
class Scope:
    """The owners and records that a query names. Other records in the catalogue are searched too,
    but only the records of these are opened for a search."""

    owners: tuple[bytes, ...]
    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, repr=False)
class Page:
    """The opened results. `denials` are for patients of whom the requester may see nothing."""

    found: SearchResult
    opened: Mapping[bytes, Opened]
    denials: tuple[Decision, ...]


def scope_of(query: Query) -> Scope:
    """The owners and records that `query` names by id."""
    owners: dict[bytes, None] = {}
    records: dict[bytes, None] = {}
    for each in query.criteria:
        for resource_type, name in _ids(each):
            record, owner = to_record(name), to_pseudonym(name)
            if owner is not None and resource_type in {"", "Patient"}:
                owners[owner] = None
            elif record is not None and resource_type == "":
                records[record] = None
            elif record is not None:
                owners[owner_of(record)] = None
    if "Patient" in (query.type, *query.types):
        # A search for a Patient by id has to find the Patient even if only other records are known.
        owners |= dict.fromkeys(owner_of(each) for each in records)
    return Scope(tuple(owners), tuple(records))


def _ids(criterion: Criterion) -> Iterable[tuple[str, str]]:
    """(type, id): the type is "" for the resource itself, unless it is a Patient."""
    if not isinstance(criterion, Filter) or criterion.modifier:
        return
    for operand in criterion.operands:
        match operand:
            case TokenOperand(code=str(code)) if criterion.parameter is ID:
                yield "", code
            case ReferenceOperand(type=kind, name=name) if criterion.parameter.compartment:
                if kind in {"", "Patient"}:
                    yield "Patient", name
            case _:
                pass


def check_scopes(context: RequestContext, query: Query) -> None:
    """Raises `FhirProblem` (403) if the query searches types that the token does not permit to
    search."""
    context.require("s", query.type, "http.type")
    for criterion in query.criteria:
        for resource_type, parameter in parameters(criterion, query.type):
            context.require("s", resource_type, f"http.{parameter.name}")


async def pseudonyms(context: RequestContext, owners: Sequence[bytes]) -> tuple[bytes, ...]:
    """`owners`, and the patients who were merged with them."""

    def look() -> tuple[bytes, ...]:
        state = decoded(context.call.backend.store.state)
        return tuple(dict.fromkeys(each for owner in owners for each in same_person(state, owner)))

    return await context.in_thread(look) if owners else ()


async def open_missing(context: RequestContext, owner: bytes) -> dict[bytes, Opened]:
    """Logs and opens what the requester may see of `owner` and the catalogue does not have.

    Raises `Denied` if there are records and the requester may see none of them; `Unknown`,
    `Erased`.
    """
    record_index = context.gateway.record_index

    def lacking() -> tuple[bytes, ...]:
        with record_index.view(context.requester) as view:
            return view.missing(owner)

    return await open_and_index(context, await context.in_search_thread(lacking))


async def open_and_index(context: RequestContext, records: Sequence[bytes]) -> dict[bytes, Opened]:
    """Opens `records`, as far as the requester may see them, and adds them to the catalogue.
    What does not open is noted in `context.omitted`."""
    found: dict[bytes, Opened] = {}
    while records:
        outcomes = await context.gateway.reader.outcomes(context.requester, records)
        opened = context.omitted.sift(zip(records, outcomes, strict=True))
        await index_opened(context, tuple(opened.values()))
        found |= opened
        if not opened:
            break
        # What exceeded the limit of one read is opened in the next round.
        pairs = zip(records, outcomes, strict=True)
        records = [record for record, outcome in pairs if isinstance(outcome, TooLarge)]
    return found


async def index_opened(context: RequestContext, opened: Sequence[Opened]) -> bool:
    """Adds opened records to the catalogue; False if it has all of these versions already."""
    record_index = context.gateway.record_index

    def work(part: Sequence[Opened]) -> bool:
        known = record_index.known([each.record for each in part])
        items = [
            index_item(each.record, each.entry, each.content)
            for each in part
            if each.record not in known or known[each.record].version != each.entry.version
        ]
        record_index.add(items)
        return bool(items)

    # In parts, so that writes get the database and the threads in between.
    added = False
    for start in range(0, len(opened), BATCH_RECORDS_MAX):
        added |= await context.in_thread(partial(work, opened[start : start + BATCH_RECORDS_MAX]))
    return added


async def find(context: RequestContext, query: Query, position: Position | None) -> Page:
    """The page of `query` at `position`; all of its records are logged and opened."""
    scope = scope_of(query)
    for _ in range(TRIES_MAX):
        opened, denials = await _opened_for(context, scope)
        found = await context.in_search_thread(lambda: _found(context, query, position))
        page = await read_page(context, (*found.matches, *found.included), opened)
        if page is not None:
            matches, included = (
                tuple(each for each in records if each in page)
                for records in (found.matches, found.included)
            )
            if not matches and (found.matches or not found.total):
                context.omitted.raise_if_unavailable()
            return Page(replace(found, matches=matches, included=included), page, denials)
    raise Unavailable("access.unsettled", "the consents changed while it was read")


async def _opened_for(
    context: RequestContext, scope: Scope
) -> tuple[dict[bytes, Opened], tuple[Decision, ...]]:
    opened: dict[bytes, Opened] = {}
    denials: list[Decision] = []
    for owner in await pseudonyms(context, scope.owners):
        try:
            opened |= await open_missing(context, owner)
        except Denied as denied:
            denials.append(denied.decision)
        except (Unknown, Erased):
            continue
    lacking = [record for record in scope.records if record not in opened]
    if lacking:
        known = await context.in_thread(lambda: context.gateway.record_index.known(scope.records))
        lacking = [each for each in lacking if each not in known or not known[each].searchable]
    opened |= await open_and_index(context, lacking)
    return opened, tuple(denials)


def _found(context: RequestContext, query: Query, position: Position | None) -> SearchResult:
    with context.view() as view:
        found = patient_searches.find(context, view, query, position)
        known = context.gateway.record_index.known(found.included)
    # Included resources have to be of types that the token permits to read.
    kept = tuple(each for each in found.included if context.may("r", known[each].type))
    return replace(found, included=kept)


async def read_page(
    context: RequestContext, records: Sequence[bytes], opened: Mapping[bytes, Opened]
) -> dict[bytes, Opened] | None:
    """Logs and opens `records`; None if one of them has changed since the search.

    The records in `opened` are logged already. Those in `context.omitted` are not returned.
    """
    omitted = context.omitted
    wanted = [each for each in records if each not in opened and each not in omitted]
    outcomes = await context.gateway.reader.outcomes(context.requester, wanted) if wanted else ()
    if any(isinstance(each, Denied | Erased | Retracted | Unknown) for each in outcomes):
        return None
    if any(isinstance(each, TooLarge) for each in outcomes):
        raise TooLarge  # a smaller page helps
    fresh = omitted.sift(zip(wanted, outcomes, strict=True))
    if await index_opened(context, tuple(fresh.values())):
        return None
    return {**opened, **fresh}
