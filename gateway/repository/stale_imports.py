"""Keeps an import from undoing what a feed, a person or a newer export has written.

An import may replace its own work, unless it is undated or that work came from a newer export.
Anyone else's change stays, unless the resource's own `meta.lastUpdated` is later. An export's time
is not enough for that, because it does not say when the source last changed the resource.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Literal

from chain.exact_json import canonical, parse
from client.bundle import objects_at
from gateway.core.errors import TooLarge
from gateway.fhir.bundles import Entry
from gateway.fhir.meta import last_updated_ms, source_time_ms, without_source_time
from gateway.fhir.names import SENDER_TAG
from gateway.fhir.outcome import Issue, problem_for
from gateway.index.outside_names import ClientId
from gateway.records.decrypting import Opened
from gateway.repository.attempt import Attempt, Change, StepResult
from gateway.repository.context import Context
from gateway.repository.integrity import check_deletions
from gateway.repository.naming import IMPORTED_ID
from gateway.repository.resources import resource_of
from gateway.repository.unchanged import note_unchanged
from ledger import queries

Verdict = Literal["write", "repeat", "stale", "undated"]


async def drop_stale_imports(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes` without the imported ones that change nothing, or that could undo a
    later change. The status of the latter is 304. Reading the stored versions is logged."""
    imports = [
        change
        for change in changes
        if change.version > 1 and _is_import(attempt.context, change.step.entry)
    ]
    if not imports:
        return changes
    remaining = {change.record: change for change in changes}
    undated = []
    has_stale = False
    for change, stored, verdict in await _judged(attempt, imports):
        step = change.step
        if verdict == "undated":
            undated.append(step.entry)
        elif verdict == "stale" or stored is None:
            attempt.results[step.entry.index] = StepResult(step, 304, step.id)
            del remaining[change.record]
            has_stale = True
        elif verdict == "write":
            remaining[change.record] = replace(change, may_be_unchanged=False)
        elif change.moves:  # The repeat keeps its stored date.
            remaining[change.record] = replace(change, content=stored.content)
        else:
            note_unchanged(attempt, change, stored)
            del remaining[change.record]
    _reject_undated(undated)
    changes = list(remaining.values())
    if has_stale:  # What stays may refer to what is still deleted.
        await attempt.context.in_thread(partial(check_deletions, attempt, changes))
    return changes


async def _judged(
    attempt: Attempt, imports: list[Change]
) -> list[tuple[Change, Opened | None, Verdict]]:
    """Returns each of `imports` with the version that it replaces, and whether it may do so.
    A version that cannot be read stays."""
    context = attempt.context
    versions = [(change.record, change.version - 1) for change in imports]
    outcomes = list(await context.read_stored(versions))
    for index, outcome in enumerate(outcomes):
        if isinstance(outcome, TooLarge):  # It may fit if it is read alone.
            (outcomes[index],) = await context.read_stored([versions[index]])

    def judged(change: Change, stored: object) -> tuple[Change, Opened | None, Verdict]:
        if not isinstance(stored, Opened):
            return change, None, "stale"
        step = change.step
        may_compare = (
            context.caller.may("r", step.type) and change.record not in attempt.partly_hidden
        )
        verdict = _judge(context, step.entry, change.content, stored, may_compare=may_compare)
        return change, stored, verdict

    return await context.in_thread(lambda: list(map(judged, imports, outcomes, strict=True)))


def _is_import(context: Context, entry: Entry) -> bool:
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    # A write with If-Match, like a patch, takes the stored version into account.
    is_blind = request.if_match is None and request.based_on is None
    has_imported_id = IMPORTED_ID.fullmatch(request.own_id or "") is not None
    return context.caller.is_service and is_blind and has_imported_id


def _judge(
    context: Context, entry: Entry, content: bytes, current: Opened, *, may_compare: bool
) -> Verdict:
    """Decides whether the import `entry` may replace the version `current` with `content`, which is
    empty for a deletion. Without `may_compare`, the answer must not confirm a guess of what someone
    else has written. Blocking."""
    stored = resource_of(current)
    is_same_actor = current.entry.actor == context.requester.principal
    # A feed writes as the gateway's service, which may also run the import.
    systems = [tag.get("system") for _, tag in objects_at(stored, ("meta.tag",))]
    is_own = current.entry.version == 1 or (is_same_actor and SENDER_TAG not in systems)
    dated_ms, source_ms = _date_ms(entry), source_time_ms(stored)
    if content and (may_compare or is_same_actor) and _repeats(entry, content, current):
        # Until a version has a date, any older export could replace it.
        adds_date = source_ms is None and dated_ms is not None and content != current.content
        return "write" if is_own and adds_date else "repeat"
    # A time in the future comes from a wrong clock, and must not hold back later exports.
    now_ms = context.store.chain.clock.wall_ms()
    if dated_ms is not None and source_ms is not None and dated_ms < source_ms <= now_ms:
        return "stale"
    if is_own:
        return "undated" if dated_ms is None else "write"
    updated_ms = last_updated_ms(entry.resource)
    return "write" if _is_newer(context, updated_ms, current.entry.timestamp_ms) else "stale"


def _reject_undated(entries: Iterable[Entry]) -> None:
    """Raises `FhirProblem` (409) with an issue for each of `entries`, if there are any."""
    text = "the import has no date, so it could undo a newer change"
    fix = "pass the export's time with --as-of, or send meta.lastUpdated or If-Match"
    issues = [
        Issue("conflict", "import.undated", text, (entry.request_expression("url"),), fix)
        for entry in entries
    ]
    if (error := problem_for(409, issues)) is not None:
        raise error


def check_not_deleted(
    context: Context, created: Mapping[ClientId, Entry], earlier: Mapping[ClientId, Sequence[bytes]]
) -> None:
    """Raises `FhirProblem` for each `created` entry that imports a resource which may have been
    deleted later. `earlier` has the deleted records that once had each id. Blocking."""
    text = "the resource was deleted after it was imported"
    fix = "leave it out, or set its meta.lastUpdated to the current time to create it again"
    issues, undated = [], []
    for name, records in earlier.items():
        entry = created[name]
        deletions = filter(
            None, (queries.record(context.store.chain.state, record) for record in records)
        )
        last = max(deletions, key=lambda deletion: deletion.timestamp_ms, default=None)
        if last is None or not _is_import(context, entry):
            continue
        is_own = last.actor == context.requester.principal
        dated_ms = _date_ms(entry) if is_own else last_updated_ms(entry.resource)
        if is_own and dated_ms is None:
            undated.append(entry)
        elif not _is_newer(context, dated_ms, last.timestamp_ms):
            where = (entry.request_expression("url"),)
            issues.append(Issue("deleted", "record.retracted", text, where, fix))
    _reject_undated(undated)
    if (error := problem_for(410, issues)) is not None:
        raise error


def _repeats(entry: Entry, content: bytes, current: Opened) -> bool:
    """Returns whether `content` is stored already. Another export's time is no change, or each full
    export would add a version of every resource."""
    if content == current.content:
        return True
    if last_updated_ms(entry.resource) is not None:
        return False
    new, stored = (parse(raw, bytes_max=len(raw)) for raw in (content, current.content))
    assert isinstance(new, dict), "an update must be a resource"
    assert isinstance(stored, dict), "an indexed record must be a resource"
    return canonical(without_source_time(new)) == canonical(without_source_time(stored))


def _date_ms(entry: Entry) -> float | None:
    """Returns the resource's own date, or else the time of its export."""
    if entry.resource is None:
        return source_time_ms({"meta": {"extension": entry.extension}})
    return last_updated_ms(entry.resource) or source_time_ms(entry.resource)


def _is_newer(context: Context, dated_ms: float | None, stored_ms: int) -> bool:
    """Returns whether `dated_ms` is between `stored_ms` and now."""
    return dated_ms is not None and stored_ms < dated_ms <= context.store.chain.clock.wall_ms()
