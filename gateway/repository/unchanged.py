"""Leaves out of a write what is stored already."""

from dataclasses import replace

from client.crypto.content import sealed_size
from gateway.index.used_keys import key_reused
from gateway.records.decrypting import Opened
from gateway.repository.attempt import Attempt, Change, written_result
from ledger.ids import restricted_category
from ledger.schema.record import RecordEntry


def compared_by_size(attempt: Attempt, update: Change, stored: RecordEntry) -> Change:
    """Sets `may_be_unchanged` if `update` may be as long as the `stored` version. A caller
    without a read scope may compare only what they wrote themselves."""
    caller = attempt.context.caller
    may_compare = caller.may("r", update.step.type) or stored.actor == caller.requester.principal
    size = attempt.context.store.chain.content_size(stored)
    is_alike = not update.moves and size == sealed_size(len(update.content))
    if is_alike:
        # Most records have the same padded size, so the index is asked about the exact length.
        index = attempt.context.store.record_index
        is_alike = not index.has_other_size(update.record, stored.version, len(update.content))
    return replace(update, may_be_unchanged=may_compare and is_alike)


async def drop_unchanged(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes` without the updates that change nothing. The comparison reveals the
    stored content, so it is a read. Records that the caller may not read count as changed."""
    updates = [change for change in changes if change.may_be_unchanged]
    if not updates:
        return changes
    outcomes = await attempt.context.read_stored([(update.record, None) for update in updates])
    unchanged = set()
    for update, stored in zip(updates, outcomes, strict=True):
        if not isinstance(stored, Opened):
            continue
        is_previous_version = stored.entry.version == update.version - 1
        if is_previous_version and stored.content == update.content:
            note_unchanged(attempt, update, stored)
            unchanged.add(update.record)
    return [change for change in changes if change.record not in unchanged]


def note_unchanged(attempt: Attempt, update: Change, stored: Opened) -> None:
    as_stored = replace(update, version=stored.entry.version)
    result = written_result(as_stored, stored.entry.timestamp_ms)
    attempt.results[update.step.entry.index] = result
    if stored.name.category == restricted_category(stored.name.owner):
        attempt.restricted_again.append(update)


async def drop_repeated(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes`, or none if the write is stored already, because its updates and
    deletes could undo later changes. Raises `FhirProblem` (422) if such a repeat would create
    anything now."""
    if not attempt.is_stored:
        return changes
    if attempt.requests or any(change.step.action == "create" for change in changes):
        raise key_reused()
    return []
