"""Keeps an import from undoing what a feed, a person or a newer export has written.

An import may replace its own work, unless that came from a newer export. Anyone else's change
stays, unless the source's is dated later.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from client.bundle import objects_at
from gateway.fhir.bundles import Entry
from gateway.fhir.meta import last_updated_ms, source_time_ms
from gateway.fhir.names import SENDER_TAG
from gateway.fhir.outcome import Issue, problem_for
from gateway.index.outside_names import ClientId
from gateway.records.reading import Opened
from gateway.repository.context import Context
from gateway.repository.naming import IMPORTED_ID
from gateway.repository.resources import resource_of
from ledger import queries


async def is_stale(context: Context, entry: Entry, record: bytes, current: int) -> bool:
    """Returns whether `entry` is an import that must not replace or delete version `current` of
    `record`. Reading that version is logged, and the answer is True if it cannot be read."""
    if current < 1 or not _is_import(context, entry):
        return False
    updated_ms = last_updated_ms(entry.resource)
    if current == 1 and updated_ms is None:
        return False
    (opened,) = await context.read_stored([(record, current)])
    if not isinstance(opened, Opened):
        return True
    stored = await context.in_thread(partial(resource_of, opened))
    # A time in the future comes from a wrong clock, and must not hold back later exports.
    source_ms, now_ms = source_time_ms(stored), context.store.chain.clock.wall_ms()
    if updated_ms is not None and source_ms is not None and updated_ms < source_ms <= now_ms:
        return True
    if current == 1:
        return False
    # A feed writes as the gateway's service, which may also run the import.
    systems = [tag.get("system") for _, tag in objects_at(stored, ("meta.tag",))]
    is_own = opened.entry.actor == context.requester.principal and SENDER_TAG not in systems
    return not is_own and not _is_newer(context, entry, opened.entry.timestamp_ms)


def check_not_deleted(
    context: Context, created: Mapping[ClientId, Entry], earlier: Mapping[ClientId, Sequence[bytes]]
) -> None:
    """Raises `FhirProblem` (410) for each `created` entry that imports a resource which was
    deleted later. `earlier` has the deleted records that once had each id. Blocking."""
    text = "the resource was deleted after it was imported"
    fix = "leave it out, or set its meta.lastUpdated to the current time to create it again"
    issues = []
    for name, records in earlier.items():
        entry = created[name]
        deletions = filter(
            None, (queries.record(context.store.chain.state, record) for record in records)
        )
        last = max(deletions, key=lambda deletion: deletion.timestamp_ms, default=None)
        if last is None:
            continue
        if last.actor == context.requester.principal and last_updated_ms(entry.resource) is None:
            continue
        if _is_import(context, entry) and not _is_newer(context, entry, last.timestamp_ms):
            where = (entry.request_expression("url"),)
            issues.append(Issue("deleted", "record.retracted", text, where, fix))
    if (error := problem_for(410, issues)) is not None:
        raise error


def _is_import(context: Context, entry: Entry) -> bool:
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    # A write with If-Match, like a patch, takes the stored version into account.
    is_blind = request.if_match is None and request.based_on is None
    has_imported_id = IMPORTED_ID.fullmatch(request.own_id or "") is not None
    return context.caller.is_service and is_blind and has_imported_id


def _is_newer(context: Context, entry: Entry, stored_ms: int) -> bool:
    """Returns whether the source updated the resource between `stored_ms` and now."""
    updated_ms = last_updated_ms(entry.resource)
    return updated_ms is not None and stored_ms < updated_ms <= context.store.chain.clock.wall_ms()
