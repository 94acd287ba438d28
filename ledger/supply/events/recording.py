"""The rule for `supply.capture`, which records who said what and never reads the goods.

The supply view judges whether a *binding* event adds up. A *recording* moves nothing, but counts
for recalls. A sender can ask for one, and an event becomes one if it fails a check of rights but a
recall may need it, or it may only repeat another member's commissioning.

Both get a sequential event number.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.records.scopes import check_fresh
from ledger.request import Request
from ledger.schema.goods import (
    EVENT,
    EVENT_COUNT,
    EVENT_NUMBER,
    EventEntry,
    NumberEntry,
    SupplyCapture,
)
from ledger.schema.record import CATEGORY
from ledger.supply.events import declarations, intakes, rights
from ledger.supply.events.facts import facts_of, whole_of
from ledger.supply.events.form import check_form
from ledger.supply.events.numbers import count_events, indexed_event, own_key
from ledger.supply.events.steps import is_count, is_export, is_given, names_patient, rule_of
from ledger.supply.quality.conditions import verdict_of

_VERSION: Final = 2
_OF_ANOTHER: Final = ("supply.not_manufacturer", "supply.foreign_prefix")


def capture(request: Request, action: SupplyCapture) -> None:
    """Checks an EPCIS event or an error declaration, and stores it under the next number."""
    _check_content(request, action)
    _check_new(request, action)
    number = count_events(request.state) + 1
    entry = _entry_of(request, action, number)
    if entry.from_device and (action.declares_error or is_count(action)):
        # Neither reports a problem, and both can take held goods off the books.
        raise Rejected("sender.wrong_kind", "step")
    if action.declares_error:
        error = declarations.link_to_event(request, action, entry, number)
    else:
        if action.binding:
            entry = _admit(request, action, entry)
        error = declarations.link_to_declaration(request, entry, number)
    _store(request, replace(entry, error=error), number)


def _admit(request: Request, action: SupplyCapture, entry: EventEntry) -> EventEntry:
    """Checks a binding event. Returns its `entry`, or a recording's if it only lacks a right."""
    try:
        rights.check_rights(request, action, entry.facts)
    except Rejected as rejection:
        recorded = EVENT_NUMBER.get(request.state, action.event, request.author, False)
        is_repeat = rejection.code in _OF_ANOTHER and rights.may_repeat_history(action)
        if recorded is not None or not (is_repeat or _counts_for_recalls(action)):
            raise
        return replace(entry, binding=False, failed_right=rejection.code)
    check_form(request, action)
    if action.vouched and rule_of(action).effect == "commission":
        intakes.register_products(request.state, action)
    return replace(entry, replaces=_replaced_key(request, action, entry.facts))


def _counts_for_recalls(action: SupplyCapture) -> bool:
    """Returns True for a dose, an export or a transformation. It has happened even if it was not
    allowed, so a recall must still find the patient, the customer or the outputs."""
    is_dose = is_given(action) or names_patient(action)
    return is_dose or is_export(action) or action.kind == "transformation"


def _check_content(request: Request, action: SupplyCapture) -> None:
    """Rejects an event unless its document is encrypted with the organization's current key for
    the document's category."""
    content, author = action.content, request.author
    category = CATEGORY.get(request.state, author, content.category, author)
    if category is None:
        raise Rejected("category.not_open", "content.category")
    if category.epoch != content.epoch:
        raise Rejected("category.epoch_not_current", "content.epoch")
    now_ms = request.block.timestamp_ms
    try:
        check_fresh(request.state, author, content.category, author, content.epoch, now_ms)
    except Rejected as rejection:
        raise Rejected(rejection.code, f"content.{rejection.field}") from None


def _check_new(request: Request, action: SupplyCapture) -> None:
    if EVENT_NUMBER.get(request.state, own_key(action), request.author, action.binding) is None:
        return
    if action.declares_error:
        raise Rejected("supply.event_exists", "declaration")
    raise Rejected("supply.event_exists", "event")


def _replaced_key(request: Request, action: SupplyCapture, facts: bytes) -> bytes | None:
    """Returns the key of the recording that a binding event replaces, if the two have the same
    `facts` and no other event has replaced it."""
    if action.replaces is None:
        return None
    recorded = EVENT_NUMBER.get(request.state, action.replaces, request.author, False)
    accepted = EVENT_NUMBER.get(request.state, action.replaces, request.author, True)
    if recorded is None or accepted is not None:
        return None
    if indexed_event(request.state, recorded.number).facts != facts:
        return None
    return action.replaces


def _entry_of(request: Request, action: SupplyCapture, number: int) -> EventEntry:
    return EventEntry(
        transaction=request.transaction_id,
        action_index=request.action_index,
        organization=request.member,
        recorded_ms=request.block.timestamp_ms,
        event=own_key(action),
        kind=action.kind,
        action=action.action,
        step=action.step,
        disposition=action.disposition,
        conditions=action.conditions,
        binding=action.binding,
        event_time_ms=action.event_time_ms,
        parent=action.parent,
        receiver=action.receiver,
        shipment=_shipment_of(action, number),
        min_mc=min((reading.min_mc for reading in action.readings), default=None),
        max_mc=max((reading.max_mc for reading in action.readings), default=None),
        tag=action.tag,
        declares_error=action.declares_error,
        error=None,
        facts=facts_of(action),
        before=None,
        content=action.content,
        despite_hold=action.despite_hold,
        vouched=action.vouched,
        only_devices=action.only_devices,
        reports_problem=verdict_of(action) == "hold",
        stands_for=action.stands_for,
        whole=whole_of(action, request.member),
        from_device=action.from_device or request.principal.kind == "device",
        version=_VERSION,
        has_foreign_parent=rights.has_foreign_parent(request, action),
        has_unsigned_readings=rights.has_unsigned_readings(request, action),
    )


def _shipment_of(action: SupplyCapture, number: int) -> int | None:
    """Returns the event's own `number` if it begins a shipment to a member."""
    if not action.binding or action.declares_error or action.receiver is None:
        return None
    if rule_of(action).effect != "ship":
        return None
    return number


def _store(request: Request, entry: EventEntry, number: int) -> None:
    state, stored_number = request.state, NumberEntry(number)
    EVENT.put(state, number, entry=entry)
    EVENT_NUMBER.put(state, entry.event, request.author, entry.binding, entry=stored_number)
    if entry.replaces is not None:
        EVENT_NUMBER.put(state, entry.replaces, request.author, True, entry=stored_number)
    EVENT_COUNT.put(state, entry=stored_number)
