"""Links error declarations with the events that they withdraw, in either order of arrival.

A declaration is a copy of the event that is marked as erroneous (EPCIS 2.0, 7.4.1.4). It applies to
its own member's event with the same key and content. One that is not binding applies only to a
recording. Both stay on the chain, and each one's `error` is the number of the other.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.request import Request
from ledger.schema.goods import (
    DECLARATION,
    EVENT,
    EVENT_NUMBER,
    EventEntry,
    NumberEntry,
    SupplyCapture,
)
from ledger.state import Overlay
from ledger.supply.events.numbers import indexed_event
from ledger.supply.events.steps import rule_of

UNDO_MS: Final = 30 * DAY_MS
"""For how long after its commit an event can be declared an error, in block time."""


def link_to_event(
    request: Request, action: SupplyCapture, declaration: EventEntry, number: int
) -> int | None:
    """Notes the `declaration` that gets `number`. Returns the number of the event that it
    withdraws, or None if that has yet to arrive."""
    state = request.state
    declared = _declared_number(request, action, declaration.facts)
    if declared is not None:
        _check_match(request, indexed_event(state, declared), declaration)
        _set_error(state, declared, number)
    key = (action.event, request.author, declaration.facts, declaration.binding)
    if DECLARATION.get(state, *key) is not None:
        raise Rejected("supply.declared_already", "event")
    DECLARATION.put(state, *key, entry=NumberEntry(number))
    return declared


def link_to_declaration(request: Request, event: EventEntry, number: int) -> int | None:
    """Returns the number of an earlier declaration that withdraws the `event` that gets `number`,
    or None."""
    state = request.state
    found = DECLARATION.get(state, event.event, request.author, event.facts, True)
    if found is None and not event.binding:
        found = DECLARATION.get(state, event.event, request.author, event.facts, False)
    if found is None:
        return None
    _set_error(state, found.number, number)
    return found.number


def _declared_number(request: Request, action: SupplyCapture, facts: bytes) -> int | None:
    state = request.state
    found = EVENT_NUMBER.get(state, action.event, request.author, action.binding)
    if found is not None:
        return found.number
    # The event may have become a recording, but a different event can also have that key.
    recording = EVENT_NUMBER.get(state, action.event, request.author, False)
    if recording is not None and indexed_event(state, recording.number).facts == facts:
        return recording.number
    return None


def _check_match(request: Request, event: EventEntry, declaration: EventEntry) -> None:
    if event.error is not None or event.declares_error:
        raise Rejected("supply.declared_already", "event")
    moves_goods = event.binding and rule_of(event).effect != "observe"
    if moves_goods and event.whole is not None and declaration.whole is None:
        # A container's part also stands for the contents that the other parts list.
        raise Rejected("supply.only_a_part", "event")
    if event.tag is not None and declaration.tag is None:
        raise Rejected("supply.no_tag", "tag")
    if event.facts != declaration.facts:
        raise Rejected("supply.declaration_differs", "event")
    if request.block.timestamp_ms > event.recorded_ms + UNDO_MS:
        raise Rejected("supply.undo_too_late", "event")


def _set_error(state: Overlay, number: int, other: int) -> None:
    EVENT.put(state, number, entry=replace(indexed_event(state, number), error=other))
