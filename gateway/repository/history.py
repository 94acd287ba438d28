"""Lists the versions of one resource, one type or all types (FHIR R4 §3.1.0.12).

Access to every returned version is checked and logged. The history of a type, or of all types,
reveals which resources exist, so it is restricted like a search.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from chain.exact_json import Number, Value, canonical, verbatim
from gateway.core.errors import ReadError, TooLarge, Unavailable, Unreadable
from gateway.fhir.identity import etag, instant, record_id
from gateway.fhir.names import Resource
from gateway.fhir.outcome import Issue
from gateway.fhir.outcome import outcome as operation_outcome
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.fhir.search.index import Position, Version
from gateway.fhir.search.ranges import OPEN_HIGH_MS, OPEN_LOW_MS, DateRange
from gateway.index.record_index import PAST_VERSIONS_MAX
from gateway.records.decrypting import Opened
from gateway.repository import errors, patient_searches
from gateway.repository.context import Context
from gateway.repository.inputs import Inputs
from gateway.repository.limits import HISTORY_VERSIONS_MAX
from gateway.repository.resolving import opened_resource, resolve_record
from gateway.repository.resources import to_response_resource
from gateway.repository.unfetched import note_unfetched
from ledger import queries
from ledger.state import StateReader

PARAMETERS: Final = ("_at", "_count", "_since", "_page")


@dataclass(frozen=True, slots=True)
class _Selection:
    """The filters of a history request: the page size (`_count`), the earliest change (`_since`, in
    Unix ms), and a period during which a version must have been current (`_at`)."""

    count: int
    since_ms: int | None
    at: DateRange

    @staticmethod
    def of(inputs: Inputs) -> _Selection:
        return _Selection(
            inputs.count(HISTORY_VERSIONS_MAX) or HISTORY_VERSIONS_MAX,
            inputs.instant("_since"),
            inputs.date("_at") or DateRange(OPEN_LOW_MS, OPEN_HIGH_MS),
        )

    def numbers(self, state: StateReader, record: bytes) -> range:
        """Returns the record's version numbers that match `_since` and `_at`, oldest first."""
        current = queries.record(state, record)
        every = range(1, 1 if current is None else current.version + 1)

        def before(at_ms: int) -> int:
            return bisect_left(every, at_ms, key=lambda version: _time(state, record, version))

        first = max(before(self.since_ms or 0), before(self.at.low + 1) - 1)
        return every[first : before(self.at.high)]


async def of_resource(
    context: Context, resource_type: str, fhir_id: str, inputs: Inputs
) -> Resource:
    """Returns a page of the versions of one resource."""
    wanted, position = _Selection.of(inputs), inputs.position()
    record = await resolve_record(context, resource_type, fhir_id)
    reader = context.store.reader

    def fetch() -> tuple[range, int]:
        with context.store.chain.snapshot() as state:
            current = queries.record(state, record)
            if current is None:
                raise errors.unknown()
            last_readable = current.version - 1 if current.retracted else current.version
            return wanted.numbers(state, record), last_readable

    numbers, last_readable = await context.in_thread(fetch)
    rest = range(numbers.start, numbers.stop if position is None else position.offset)[::-1]
    page = [
        Version(record, number, resource_type, number > last_readable)
        for number in rest[: wanted.count]
    ]
    outcomes = await _opened(context, page)
    parsed = partial(opened_resource, context, resource_type)
    if not outcomes:
        # Only a caller who may read a version may learn that the history exists.
        await reader.open_with(context.requester, record, last_readable, parsed)
    for outcome in outcomes.values():
        if isinstance(outcome, ReadError):
            raise outcome
        await context.in_thread(partial(parsed, outcome))
    following = Position(0, page[-1].version, record) if len(rest) > len(page) else None
    bundle = await context.in_thread(lambda: _bundle(context, inputs.path, page, outcomes))
    return {**bundle, "total": Number(str(len(numbers))), "link": inputs.links(following)}


async def of_types(context: Context, types: Sequence[str], inputs: Inputs) -> Resource:
    """Returns a page of the versions of all resources of `types`."""
    patient_searches.check_history(context, types)
    wanted, position = _Selection.of(inputs), inputs.position()
    await context.store.index_status.wait_until_resumed()
    if context.searchable is None:
        await context.confirm_consents()

    def fetch() -> tuple[list[Version], Position | None, list[Issue]]:
        if not ADMINISTRATIVE_TYPES.issuperset(types):
            note_unfetched(context, wanted.since_ms or 0)
        with context.view() as view:
            found = view.history(types, wanted.since_ms, wanted.count, position)
        context.omitted.changed = found.changed
        with context.store.chain.snapshot() as state:
            page = [
                listed
                for listed in found.versions
                if listed.version in wanted.numbers(state, listed.record)
            ]
            cut = [
                _cut_warning(listed)
                for listed in found.versions
                if _is_cut_after(state, wanted, listed)
            ]
        return page, found.next, cut

    page, following, cut = await context.in_search_thread(fetch)
    outcomes = await _opened(context, page)
    bundle = await context.in_thread(lambda: _bundle(context, inputs.path, page, outcomes, cut))
    return {**bundle, "link": inputs.links(following)}


def _is_cut_after(state: StateReader, wanted: _Selection, listed: Version) -> bool:
    """Returns whether `listed` is a record's oldest indexed version, and older ones are wanted."""
    current = queries.record(state, listed.record)
    if current is None:
        return False
    last_past = current.version if current.retracted else current.version - 1
    if listed.version != last_past - PAST_VERSIONS_MAX + 1:
        return False
    return any(number < listed.version for number in wanted.numbers(state, listed.record)[:1])


def _cut_warning(oldest: Version) -> Issue:
    text = f"this list has only the latest {PAST_VERSIONS_MAX} past versions of each resource"
    fix = f"read {oldest.type}/{record_id(oldest.record)}/_history for the others"
    return Issue("incomplete", "search.truncated", text, ("http.url",), fix, "warning")


async def _opened(context: Context, page: Sequence[Version]) -> dict[Version, Opened | ReadError]:
    readable = [listed for listed in page if not listed.deleted]
    versions = [(listed.record, listed.version) for listed in readable]
    return dict(
        zip(
            readable,
            await context.store.reader.versions(context.requester, versions),
            strict=True,
        )
    )


def _time(state: StateReader, record: bytes, version: int) -> int:
    entry = queries.record_version(state, record, version)
    assert entry is not None, "a version of the record is missing from the ledger"
    return entry.timestamp_ms


def _bundle(
    context: Context,
    path: str,
    page: Sequence[Version],
    outcomes: Mapping[Version, Opened | ReadError],
    cut: Sequence[Issue] = (),
) -> Resource:
    entries: list[Value] = [
        entry for listed in page if (entry := _entry(context, listed, outcomes.get(listed)))
    ]
    if warnings := [*context.warnings(), *cut]:
        # Every history entry needs a request and a response (bdl-3, bdl-4).
        request: Resource = {"method": "GET", "url": path[1:]}
        entries.append(
            {
                "request": request,
                "response": {"status": "200", "outcome": operation_outcome(warnings)},
            }
        )
    bundle: Resource = {"resourceType": "Bundle", "type": "history"}
    return {**bundle, "entry": entries} if entries else bundle


def _entry(
    context: Context, version: Version, outcome: Opened | ReadError | None
) -> Resource | None:
    """Returns the Bundle entry for a record `version`, or None if the caller may not see it.
    `outcome` is the result of reading it. An unreadable version is listed with its error."""
    url = f"{version.type}/{record_id(version.record)}"
    method, status = ("POST", "201") if version.version == 1 else ("PUT", "200")
    if version.deleted:
        method, status = "DELETE", "204"
    at_ms = _time(context.store.chain.state, version.record, version.version)
    response: Resource = {
        "status": status,
        "etag": etag(version.version),
        "lastModified": instant(at_ms),
    }
    entry: Resource = {
        "fullUrl": f"{context.caller.base}/{url}",
        "request": {"method": method, "url": version.type if method == "POST" else url},
        "response": response,
    }
    if isinstance(outcome, Opened):
        try:
            resource = to_response_resource(context.store, outcome)
        except Unreadable as error:
            outcome = error
        else:
            # An earlier version may have a different type, which the token might not cover.
            return (
                {**entry, "resource": verbatim(canonical(resource))}
                if resource["resourceType"] == version.type
                else None
            )
    if isinstance(outcome, Unavailable | Unreadable | TooLarge):
        response["outcome"] = errors.to_problem(outcome).document()
        return entry
    return entry if version.deleted else None
