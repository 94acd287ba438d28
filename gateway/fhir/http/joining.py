"""`_include` for resources that the ledger keeps: adds the records to which they refer.

Only records that the requester may see, logged before they are opened, as everywhere.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from gateway.fhir.http.context import RequestContext, Resource
from gateway.fhir.model.identity import to_pseudonym, to_record
from gateway.fhir.model.search.criteria import Include
from gateway.fhir.model.search.extract import extract
from gateway.fhir.model.search.index import INCLUDED_MAX
from gateway.fhir.model.search.query import Query
from gateway.records.reading import Opened
from gateway.records.record_index_view import View

_PATIENT: Final = "Patient"


@dataclass(frozen=True, slots=True, repr=False)
class Joined:
    """The records added by `_include`. `truncated` is true if some were left out."""

    opened: tuple[Opened, ...]
    truncated: bool


async def joined(context: RequestContext, query: Query, resources: Sequence[Resource]) -> Joined:
    """Resolves `_include` for a page of ledger resources. As in any search, only records that the
    requester may see are included, and each is logged before it is opened."""
    includes = [each for each in query.includes if each.source == query.type]
    if not includes or not resources:
        return Joined((), truncated=False)

    def look() -> list[bytes]:
        with context.view() as view:
            named = dict.fromkeys(
                record for each in resources for record in _named(context, view, includes, each)
            )
        return list(named)

    records = await context.in_search_thread(look)
    outcomes = await context.gateway.reader.outcomes(context.requester, records[:INCLUDED_MAX])
    opened = tuple(context.omitted.sift(zip(records, outcomes, strict=False)).values())
    return Joined(opened, truncated=len(records) > INCLUDED_MAX)


def _named(
    context: RequestContext, view: View, includes: Sequence[Include], resource: Resource
) -> Iterator[bytes]:
    """Yields the referenced records that are indexed, visible, and covered by the token's
    scopes."""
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
    """Returns the record with this id. A Patient may also be identified by pseudonym."""
    owner = to_pseudonym(fhir_id) if kind == _PATIENT else None
    if owner is None:
        return to_record(fhir_id)
    return next(iter(view.everything(owner, None, (_PATIENT,))), None)
