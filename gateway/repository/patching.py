"""Converts FHIR PATCH requests to updates.

Whether a patch succeeds can reveal the resource's content, so it needs read permission, and the
read is checked and logged like any other. The resulting update passes all the checks of a PUT, and
commits only if the version that was read is still the current one.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from chain.exact_json import canonical
from gateway.fhir.bundles import Entry, Request
from gateway.fhir.fhirpath_patch import too_costly
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.patches import patch_in, patched
from gateway.fhir.planning import Lookup, lookups
from gateway.fhir.validation import validate
from gateway.records.decrypting import Opened
from gateway.repository.conditions import match_entries
from gateway.repository.context import Context
from gateway.repository.errors import unknown
from gateway.repository.limits import DOCUMENT_BYTES_MAX
from gateway.repository.patient_entries import PatientEntries
from gateway.repository.resolving import resolve_record
from gateway.repository.resources import resource_of


async def as_updates(
    context: Context, entries: Sequence[Entry], *, is_applied: bool
) -> Sequence[Entry]:
    """Replaces each PATCH entry with a PUT of the patched resource. Raises `ReadError` if the
    stored resource cannot be read, or `FhirProblem` if the patch fails. If an earlier attempt
    `is_applied` already, each PUT has the stored resource, because a patch can fail a second time.
    """
    patches = [
        (entry, entry.request)
        for entry in entries
        if entry.request and entry.request.method == "PATCH"
    ]
    found: Mapping[Lookup, Sequence[str]] = {}
    if any(request.query is not None for _, request in patches):
        conditions, people = await context.in_thread(
            lambda: (lookups(entries), PatientEntries(context, entries, context.random_for))
        )
        found = await match_entries(context, entries, conditions, people)
    records = [
        await resolve_record(context, request.type, _target(entry, request, found), own=True)
        for entry, request in patches
    ]
    opened = await context.store.reader.open(context.requester, records)

    def apply() -> list[Entry]:
        updates, bytes_left = {}, DOCUMENT_BYTES_MAX
        for (entry, request), current in zip(patches, opened, strict=True):
            updates[entry.index] = update = _update(entry, request, current, is_applied=is_applied)
            bytes_left -= max(len(current.content), len(canonical(update.resource)))
            if bytes_left < 0:
                raise too_costly(f"one request may patch at most {DOCUMENT_BYTES_MAX} bytes")
        return [updates.get(entry.index, entry) for entry in entries]

    return await context.in_thread(apply)


def _target(entry: Entry, request: Request, found: Mapping[Lookup, Sequence[str]]) -> str:
    if request.id is not None:
        return request.id
    assert request.query is not None, "a patch must have an id or a condition"
    ids, place = found[Lookup(request.type, request.query)], entry.request_expression("url")
    if not ids:
        raise problem(404, "condition.none", "no resource matches the condition", place)
    if len(ids) > 1:
        text = "several resources match the condition"
        raise problem(412, "condition.several", text, place, code="multiple-matches")
    return ids[0]


def _update(entry: Entry, request: Request, current: Opened, *, is_applied: bool) -> Entry:
    before = resource_of(current)
    if before["resourceType"] != request.type:
        raise unknown(entry.request_expression("url"))
    try:
        patch = entry.patch if entry.resource is None else patch_in(entry.resource)
        after = {**before, "id": request.own_id or before["id"]}
        if not is_applied:
            after = patched(after, patch)
    except FhirProblem as error:
        raise error.inside(entry.resource_expression) from None
    if (invalid := validate(after)) is not None:
        raise invalid.inside(entry.resource_expression)
    update = replace(
        request, method="PUT", id=str(before["id"]), query=None, based_on=current.entry.version
    )
    return replace(entry, resource=after, request=replace(update, matched=request.id is None))
