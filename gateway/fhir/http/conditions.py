"""The conditions of writes and references: searches, under the same rules as every other."""

from collections.abc import Sequence
from dataclasses import replace

from gateway.fhir.http import patient_searches
from gateway.fhir.http.context import RequestContext
from gateway.fhir.http.finding import check_scopes
from gateway.fhir.http.own_ids import parse_search
from gateway.fhir.model.identity import record_id
from gateway.fhir.model.outcome import problem
from gateway.fhir.model.planning import Lookup
from gateway.fhir.model.search.query import Query, decode_pairs
from gateway.records.record_index_view import View
from ledger.identity.persons import survivor
from ledger.ids import owner_of
from ledger.schema.person import LINKS_MAX


async def matching(
    context: RequestContext, conditions: Sequence[Lookup]
) -> dict[Lookup, tuple[str, ...]]:
    """Returns the ids of up to two visible matches for each condition, under the usual search
    rules. A Patient who was merged into another counts only if nothing else matches."""

    def look() -> dict[Lookup, tuple[str, ...]]:
        queries = {each: _query(context, each) for each in conditions}
        with context.gateway.record_index.view(context.requester) as view:
            return {each: _matches(context, view, query) for each, query in queries.items()}

    # Other conditional writes are waiting, so do not queue behind the caller's own searches.
    turn = b"conditions " + context.requester.principal
    return await context.gateway.search_executor.run(turn, look, share=1) if conditions else {}


def _query(context: RequestContext, lookup: Lookup) -> Query:
    query = parse_search(context, lookup.type, decode_pairs(lookup.query))
    if not query.criteria:
        raise problem(
            412,
            "condition.empty",
            "the condition has no criteria and would match every resource",
            "http.condition",
        )
    check_scopes(context, query)
    return replace(query, count=1 + LINKS_MAX, page=None, summary="false", total="none")


def _matches(context: RequestContext, view: View, query: Query) -> tuple[str, ...]:
    found = patient_searches.find(context, view, query).matches
    if query.type == "Patient":
        used = [each for each in found if survivor(view.state, owner_of(each)) == owner_of(each)]
        found = tuple(used) or found
    patient_searches.log_search(context, query, len(found[:2]))
    return tuple(record_id(each) for each in found[:2])
