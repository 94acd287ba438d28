"""Keeps the displays that the writer of an update could not see."""

from dataclasses import replace
from functools import partial

from client.displays import has_unidentified
from gateway.core.errors import Unavailable
from gateway.fhir.names import Resource
from gateway.fhir.search.extract import referenced_records
from gateway.records.decrypting import Opened
from gateway.repository.attempt import Attempt, Change
from gateway.repository.context import Context
from gateway.repository.resources import with_hidden_displays
from ledger.ids import owner_of
from ledger.state import DecodedState


def may_hide(context: Context, state: DecodedState, record: bytes, update: Resource) -> bool:
    """Returns whether the `update` of `record` has a reference whose display is hidden."""
    permissions = context.permissions(state)
    referenced = map(bytes.fromhex, referenced_records(update))
    if any(map(permissions.hides_display, referenced)):
        return True
    if not has_unidentified(update):
        return False
    return permissions.hides_unidentified(owner_of(record), context.store.chain.owner)


async def keep_hidden_displays(attempt: Attempt, changes: list[Change]) -> list[Change]:
    """Returns `changes` with those displays. Such an update always writes a version, or the
    response would confirm a guessed display."""
    adjusted = list(changes)
    for index, change in enumerate(changes):
        if change.record in attempt.partly_hidden:
            adjusted[index] = await _with_displays(attempt.context, change)
    return adjusted


async def _with_displays(context: Context, change: Change) -> Change:
    (stored,) = await context.read_stored([(change.record, None)])
    if isinstance(stored, Unavailable):
        raise stored
    if not isinstance(stored, Opened):
        return change
    content = await context.in_thread(partial(with_hidden_displays, stored, change.content))
    return replace(change, content=content, may_be_unchanged=False)
