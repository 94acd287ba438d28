"""Recognizes an import that would only undo what a feed or a person has written since."""

from datetime import datetime
from functools import partial

from client.bundle import objects_at
from client.fhir_json import Value, parse
from gateway.fhir.names import SENDER_TAG
from gateway.fhir.planning import Step
from gateway.records.reading import Opened
from gateway.repository.context import Context
from gateway.repository.naming import IMPORTED_ID
from gateway.repository.resources import with_drug_description


async def is_stale(context: Context, step: Step, record: bytes, current: int) -> bool:
    """Returns whether `step` imports content that `record` had before someone else changed it.
    `current` is the stored version's number. Reading the versions is logged, and the answer is True
    if one of them cannot be read."""
    caller, request = context.caller, step.entry.request
    assert request is not None, "a validated bundle entry must have a request"
    is_import = caller.is_service and IMPORTED_ID.fullmatch(request.own_id or "")
    if not is_import or step.action != "update" or current == 1 or request.if_match is not None:
        return False
    is_edited = False
    for version in range(current, 0, -1):
        (opened,) = await context.read_stored([(record, version)])
        if not isinstance(opened, Opened):
            return True
        if version == current and _is_newer(context, step, opened.entry.timestamp_ms):
            return False
        stored = await context.in_thread(partial(parse, opened.content))
        if not isinstance(stored, dict):
            return True
        # A feed writes as the gateway's service, which may also run the import.
        systems = [tag.get("system") for _, tag in objects_at(stored, ("meta.tag",))]
        is_own = opened.entry.actor == caller.requester.principal and SENDER_TAG not in systems
        is_edited |= not is_own
        may_compare = is_own or caller.may("r", step.type)
        if may_compare and await context.in_thread(partial(_is_same, stored, step.resource)):
            return is_edited
    return False


def _is_newer(context: Context, step: Step, stored_ms: int) -> bool:
    """Returns whether the source updated the resource between `stored_ms` and now."""
    match step.entry.resource:
        case {"meta": {"lastUpdated": str(text)}}:
            try:
                updated_ms = datetime.fromisoformat(text).timestamp() * 1_000
            except ValueError:  # FHIR allows leap seconds.
                return False
            return stored_ms < updated_ms <= context.store.chain.clock.wall_ms()
    return False


def _is_same(one: Value, other: Value) -> bool:
    """Compares content, except for references that only one of two imports could resolve."""
    if isinstance(one, dict) and isinstance(other, dict):
        if isinstance(one.get("reference"), str) != isinstance(other.get("reference"), str):
            return True
        if all(isinstance(it.get("medicationReference"), dict) for it in (one, other)):
            # The gateway adds this description, so it is not part of the export.
            one, other = with_drug_description(one, []), with_drug_description(other, [])
        return one.keys() == other.keys() and all(_is_same(one[it], other[it]) for it in one)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(_is_same, one, other))
    return one == other
