"""Transaction and batch bundles (FHIR R4 §3.1.0.11).

A FHIR transaction becomes exactly one ledger transaction; if it does not fit, all of it is rejected
(413). Each write in a batch succeeds or fails alone, but independent creates share transactions.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from chain.errors import MedlockError
from chain.exact_json import canonical, verbatim
from gateway.core.on_demand import Rebuilding
from gateway.fhir.bundles import (
    BundleRequest,
    Entry,
    EntryResponse,
    location,
    read_bundle,
    response_bundle,
)
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, Issue, outcome, problem
from gateway.fhir.planning import EntryNames, Lookup
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.supported import Interaction, check_interaction, known_type
from gateway.http.fhir.batch_groups import independent_creates
from gateway.http.fhir.context import RequestContext, as_resource
from gateway.http.fhir.negotiation import check_conditions, version_in
from gateway.http.fhir.read_interactions import READ_INTERACTIONS, ReadInteraction
from gateway.http.fhir.writes import check_query, representation
from gateway.repository import errors
from gateway.repository.attempt import StepResult
from gateway.repository.client_ids import is_client_id
from gateway.repository.conditions import with_ids
from gateway.repository.resources import FoundVersion
from gateway.repository.writes import EntryWrites
from node.api.server.response_memory import CallerLeft, NoRoom

_LEDGER_LIMITS: Final = (
    "transaction.too_heavy",
    "transaction.too_large",
    "transaction.too_many_actions",
    "transaction.too_many_attachments",
)
_IMPORT_FIX: Final = (
    "load the Bundle with `medlock fhir import FILE --source NAME`, which divides it, or send "
    "fewer entries in each Bundle"
)
_SPLIT_FIX: Final = (
    f"{_IMPORT_FIX}, and above all fewer new patients, whose keys and shares for key custodians "
    "also count"
)
_SIZE_FIXES: Final = {
    **dict.fromkeys(_LEDGER_LIMITS, _SPLIT_FIX),
    "bundle.too_many": _IMPORT_FIX,
    "bundle.too_many_conditions": _IMPORT_FIX,
    "json.too_many_values": _IMPORT_FIX,
    "http.body_too_large": f"{_IMPORT_FIX}; upload a large document by itself with POST Binary",
}
"""How the data of a Bundle that is too large can still be stored, by error code."""
_NOT_RETURNED: Final = Issue(
    "too-costly",
    "response.resource_omitted",
    "the write succeeded, but the response has no room for the resource",
    ("http.prefer",),
    "read the resource at its location",
    "warning",
)
BATCH_CONCURRENCY: Final = 8
"""The number of batch entries processed concurrently."""
_LETTERS: Final = {"POST": "c", "PUT": "u", "PATCH": "ru", "DELETE": "d"}
_INTERACTIONS: Final[dict[str, Interaction]] = {
    "POST": "create",
    "PUT": "update",
    "PATCH": "patch",
    "DELETE": "delete",
}


async def bundle(context: RequestContext) -> Resource:
    """Handles `POST` to the FHIR base URL by executing a transaction or batch bundle."""
    check_query(context)
    check_conditions(context.request)
    try:
        return await _execute(context)
    except MedlockError as error:
        if error.code not in _SIZE_FIXES:
            raise
        failure = errors.to_problem(error)
        issues = (replace(issue, fix=_SIZE_FIXES[error.code]) for issue in failure.issues)
        raise FhirProblem(failure.status, *issues, headers=failure.headers) from error


async def _execute(context: RequestContext) -> Resource:
    parsed = await context.body(lambda body: read_bundle(as_resource(body, "Bundle")))
    if parsed.kind == "transaction":
        responses = await _transaction(context, parsed)
    else:
        repository = await context.repository.for_batch(parsed.entries)
        batch = _Batch(replace(context, repository=repository))
        # An idempotency key is used up entry by entry, so that a retry can complete the batch.
        if context.caller.idempotency_key is None:
            await batch.create_together(parsed.entries)
        responses = await batch.run(parsed.entries)
    return await context.in_thread(lambda: response_bundle(parsed.kind, responses))


async def _transaction(context: RequestContext, parsed: BundleRequest) -> list[EntryResponse]:
    """Executes the FHIR transaction `parsed`: commits its writes, then runs its reads. A failed
    read cannot undo the commit, so it fails the whole request only if there are no writes."""
    read_entries = [entry for entry in parsed.entries if entry.request and entry.request.is_read]
    writes = [entry for entry in parsed.entries if entry.request and not entry.request.is_read]
    if not writes:
        await context.in_thread(lambda: _check_allowed(context, read_entries))
        return await _Batch(context, is_atomic=True).run(read_entries)
    try:
        done = await _write(context, writes)
    except FhirProblem:
        raise
    except Exception as error:
        raise _for_bundle(errors.to_problem(error)) from error
    responses = {result.step.entry.index: _response(context, result) for result in done}
    targets = {result.step.entry.index: f"{result.step.type}/{result.fhir_id}" for result in done}
    names = EntryNames(writes)

    def bound(entry: Entry) -> Entry:
        def target(name: str) -> str | None:
            found = names.find(name, entry)
            return None if found is None else targets[found.index]

        if entry.request is None or entry.request.query is None:
            return entry
        try:
            search = with_ids(Lookup(entry.request.type, entry.request.query), names, target)
        except SearchProblem as error:
            return replace(entry, problem=errors.to_problem(error))
        return replace(entry, request=replace(entry.request, query=search.query))

    bound_entries = await context.in_thread(lambda: list(map(bound, read_entries)))
    read = await _Batch(context).run(bound_entries)
    responses |= {entry.index: response for entry, response in zip(read_entries, read, strict=True)}
    return [responses[entry.index] for entry in parsed.entries]


async def _write(context: RequestContext, entries: Sequence[Entry]) -> list[StepResult]:
    def allowed() -> EntryWrites:
        _check_allowed(context, entries)
        return EntryWrites(entries)

    return await context.repository.transact(await context.in_thread(allowed))


def _for_bundle(error: FhirProblem) -> FhirProblem:
    """Returns a copy of `error` in which every issue has `Bundle` as its error location."""
    issues = (replace(issue, expression=("Bundle",)) for issue in error.issues)
    return FhirProblem(error.status, *issues, headers=error.headers)


def _check_allowed(context: RequestContext, entries: Sequence[Entry]) -> None:
    for entry in entries:
        request = entry.request
        assert request is not None, "a validated bundle entry must have a request"
        if request.is_read:
            _interaction(context, entry)
        else:
            _check_type(entry)
            context.caller.require(
                _LETTERS[request.method], request.type, entry.request_expression("url")
            )


def _check_type(entry: Entry) -> None:
    assert entry.request is not None
    place = entry.request_expression("url")
    known_type(entry.request.type, place)
    request, interaction = entry.request, _INTERACTIONS[entry.request.method]
    if (request.type, request.method) == ("Binary", "PUT") and is_client_id(request.id or ""):
        interaction = "create"  # An import must be able to send an attachment again.
    check_interaction(request.type, interaction, place)


class _Batch:
    """Executes entries concurrently, so that their writes and accesses take fewer blocks.

    A failure becomes its entry's response. With `is_atomic`, it is raised instead.
    """

    def __init__(self, context: RequestContext, *, is_atomic: bool = False) -> None:
        self._context = context
        self._is_atomic = is_atomic
        self._responses: dict[int, EntryResponse] = {}
        self._failure: FhirProblem | None = None
        self._refusal: FhirProblem | None = None
        """Set when a read finds no room in the response. Later reads then do not start."""

    async def create_together(self, entries: Sequence[Entry]) -> None:
        """Stores those of `entries` that can share a transaction, and leaves the rest to `run`."""
        groups = await self._context.in_thread(partial(independent_creates, entries))
        while groups:
            group = groups.pop(0)
            if len(group) == 1:
                continue
            try:
                self._context.call.held_response.check_wanted()
                results = await _write(self._context, group)
            except Exception as error:  # noqa: BLE001 - every failure becomes a response
                failure = errors.to_problem(self._context.call.doubted(error))
                is_refused = failure.status < HTTPStatus.INTERNAL_SERVER_ERROR
                if not is_refused and not isinstance(error, Rebuilding):
                    # The group may still be committed, so it must not be written again.
                    self._responses |= {entry.index: _failed(failure) for entry in group}
                    return
                middle = len(group) // 2
                groups[:0] = group[:middle], group[middle:]
                continue
            for done in results:
                self._responses[done.step.entry.index] = await _written(self._context, done)

    async def run(self, entries: Sequence[Entry]) -> list[EntryResponse]:
        queue = (entry for entry in entries if entry.index not in self._responses)
        await asyncio.gather(*(self._work(queue) for _ in entries[:BATCH_CONCURRENCY]))

        # Reads in progress reserve more than they return, so the rest may fit one at a time.
        self._refusal = None
        await self._work(entry for entry in entries if entry.index not in self._responses)
        return self._finish(entries)

    async def _work(self, queue: Iterator[Entry]) -> None:
        for entry in queue:
            is_read = entry.request is not None and entry.request.is_read
            if self._failure or (self._refusal and is_read):
                continue
            try:
                self._responses[entry.index] = await _execute_entry(self._context, entry)
            except Exception as error:  # noqa: BLE001 - every failure becomes a response
                self._context.call.held_response.record(0, entry.index)
                failure = errors.to_problem(self._context.call.doubted(error))
                if isinstance(error, NoRoom):
                    self._refusal = failure
                elif self._is_atomic:
                    self._failure = self._failure or failure
                else:
                    self._responses[entry.index] = _failed(failure)

    def _finish(self, entries: Sequence[Entry]) -> list[EntryResponse]:
        if self._is_atomic and (failure := self._failure or self._refusal):
            raise failure
        if self._refusal is not None:
            indexes = (entry.index for entry in entries)
            self._responses = dict.fromkeys(indexes, _failed(self._refusal)) | self._responses
        return [self._responses[entry.index] for entry in entries]


def _failed(failure: FhirProblem) -> EntryResponse:
    return EntryResponse(failure.status, outcome=failure.document())


async def _execute_entry(context: RequestContext, entry: Entry) -> EntryResponse:
    """Executes one entry, and counts the resource that it returns toward the response's size."""
    held = context.call.held_response
    held.check_wanted()
    if entry.problem is not None:
        raise entry.problem
    assert entry.request is not None, "a valid bundle entry must have a request"
    if entry.request.is_read:
        response, size = await _serialized(context, await _read(context, entry))
        held.record(size, entry.index)
        return response
    (done,) = await _write(context, [entry])
    return await _written(context, done)


async def _written(context: RequestContext, done: StepResult) -> EntryResponse:
    """Returns the response to a stored write, and counts it toward the response's size."""
    response, size = await _serialized(context, _response(context, done))
    try:
        context.call.held_response.reserve(size, done.step.entry.index)
    except NoRoom, CallerLeft:  # The write is stored, so it must not be reported as failed.
        return replace(response, resource=None, outcome=outcome([_NOT_RETURNED]))
    return response


async def _serialized(
    context: RequestContext, response: EntryResponse
) -> tuple[EntryResponse, int]:
    """Returns `response` with its resource serialized to save memory, and that resource's size."""
    if response.resource is None:
        return response, 0
    raw = await context.in_thread(partial(canonical, response.resource))
    return replace(response, resource=verbatim(raw)), len(raw)


async def _read(context: RequestContext, entry: Entry) -> EntryResponse:
    request = entry.request
    assert request is not None, "a validated bundle entry must have a request"
    interaction, arguments = _interaction(context, entry)
    found = await interaction.work(context.for_entry(entry, arguments).for_read())
    if isinstance(found, FoundVersion):
        response = EntryResponse(200, None, found.version, found.updated_ms, found.resource)
        known, place = request.if_none_match, entry.request_expression("ifNoneMatch")
        if known is not None and version_in(known, place) == found.version:
            return replace(response, status=304, resource=None)
    else:
        response = EntryResponse(200, resource=found)
    return replace(response, resource=None) if request.method == "HEAD" else response


def _interaction(
    context: RequestContext, entry: Entry
) -> tuple[ReadInteraction, Mapping[str, str]]:
    """Returns the read-only FHIR interaction and path parameters for an entry's URL. Raises
    `FhirProblem` if there is no such interaction, or the token's scopes do not allow it."""
    assert entry.request is not None, "a validated bundle entry must have a request"
    place, path = entry.request_expression("url"), entry.request.path
    method = "POST" if entry.request.method == "POST" else "GET"
    for interaction in READ_INTERACTIONS:
        arguments = interaction.arguments(path) if interaction.method == method else None
        if arguments is None:
            continue
        if interaction.permissions:
            resource_type = interaction.resource_type or known_type(arguments["type"], place)
            context.caller.require(interaction.permissions, resource_type, place)
        return interaction, arguments
    raise problem(
        400,
        "bundle.unsupported_read",
        "expected the relative URL of a read, search, history or operation",
        place,
        code="not-supported",
    )


def _response(context: RequestContext, done: StepResult) -> EntryResponse:
    written = done.version is not None and done.fhir_id is not None
    place = None
    if done.fhir_id is not None and done.version is not None:
        place = location(done.step.type, done.fhir_id, done.version)
    elif done.fhir_id is not None and done.status in {200, 304}:
        place = f"{done.step.type}/{done.fhir_id}"
    with_body = context.prefer.returns == "representation" and written and done.resource is not None
    report = outcome(()) if context.prefer.returns == "OperationOutcome" else None
    return EntryResponse(
        done.status,
        place,
        done.version,
        done.updated_ms,
        representation(context, done) if with_body else None,
        report,
    )
